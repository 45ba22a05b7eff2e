"""Both kinds of part give a private, durable file, or leave the old one."""

import os

import pytest

from kvdb.common.atomic_file import atomic_file, locked_part, unique_part

pytestmark = pytest.mark.parametrize(
    "make_part",
    [lambda at: unique_part(at, "part-"), lambda at: locked_part(at / "part")],
    ids=["unique", "locked"],
)


def test_the_content_is_synced_before_the_name(make_part, tmp_path, monkeypatch):
    target, synced = tmp_path / "file", []
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.append((os.fstat(fd), target.exists()))
    )
    with atomic_file(make_part(tmp_path), lambda: target) as file:
        file.write(b"new")
    assert [(found.st_ino, is_named) for found, is_named in synced] == [
        (target.stat().st_ino, False),
        (tmp_path.stat().st_ino, True),
    ]
    assert (synced[0][0].st_size, synced[0][0].st_mode & 0o777) == (3, 0o600)


def test_an_interruption_leaves_the_old_file(make_part, tmp_path):
    def interrupt():
        raise KeyboardInterrupt

    (target := tmp_path / "file").write_bytes(b"old")
    part = make_part(tmp_path)
    with pytest.raises(KeyboardInterrupt), atomic_file(part, interrupt) as file:
        file.write(b"new")
    assert (list(tmp_path.iterdir()), target.read_bytes()) == ([target], b"old")
    assert file.closed
