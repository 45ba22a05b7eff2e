"""Locks of data directories, during their creation and while they are read."""

from __future__ import annotations

import itertools
import os
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from kvdb.core.wal.data_directory import why_unusable
from kvdb.core.wal.filesystem import DirectoryInUse, hold_lock
from kvdb.core.wal.segment import CorruptLog
from kvdb.tools.offline.directory import (
    UNFINISHED,
    UnusableDirectory,
    locked,
    new_directory,
    real_disk,
)
from kvdb.tools.offline.files import real_filesystem
from kvdb.tools.offline.recover import opened, recover
from tests.tools.offline.member import fingerprint, make_member, nothing, some_commands


class Meanwhile:
    """Another run acts after this one has checked the name."""

    def __init__(self, does: Any) -> None:
        self._real: Any = real_filesystem()
        self._does = does

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def make_directory(self, path: str) -> None:
        self._real.make_directory(path)
        self._does(path)


def test_a_directory_locked_by_another_run_is_kept(tmp_path: Path) -> None:
    """Even if it was locked only a moment before."""
    with new_directory(real_filesystem(), str(tmp_path / "1")) as made:
        Path(made, "log").mkdir()
        for filesystem in (real_filesystem(), Meanwhile(nothing)):
            with (
                pytest.raises(UnusableDirectory, match="in use by another process"),
                new_directory(filesystem, str(tmp_path / "1")),
            ):
                raise AssertionError("two have it")
        assert os.listdir(made) == ["log"]
    assert os.listdir(tmp_path) == ["1"]


def rename(path: str) -> None:
    os.rename(path, path.removesuffix(UNFINISHED))


@pytest.mark.parametrize("does", [os.rmdir, rename])
def test_another_run_finishes_before_the_lock(tmp_path: Path, does: Any) -> None:
    filesystem: Any = Meanwhile(does)
    with (
        pytest.raises(UnusableDirectory, match="in use by another process"),
        new_directory(filesystem, str(tmp_path / "1")),
    ):
        raise AssertionError("it was not there")
    assert not (tmp_path / f"1{UNFINISHED}").exists()


def test_a_node_creates_the_directory_in_the_meantime(tmp_path: Path) -> None:
    with (
        pytest.raises(UnusableDirectory, match="is not empty: name a new"),
        new_directory(real_filesystem(), str(tmp_path / "1")),
    ):
        (tmp_path / "1" / "log").mkdir(parents=True)
    assert os.listdir(tmp_path) == ["1"]
    assert os.listdir(tmp_path / "1") == ["log"]


def test_errors_of_the_work_propagate(tmp_path: Path) -> None:
    with (
        pytest.raises(BlockingIOError, match="of the work"),
        new_directory(real_filesystem(), str(tmp_path / "1")),
    ):
        raise BlockingIOError("of the work")
    assert os.listdir(tmp_path) == []


def test_a_symbolic_link_in_place_of_the_partial_directory(tmp_path: Path) -> None:
    """Its target is not a leftover of a restore."""
    member = make_member(tmp_path / "member", some_commands(5))
    before = fingerprint(member)
    (tmp_path / f"1{UNFINISHED}").symlink_to(member)
    with (
        pytest.raises(UnusableDirectory, match="is not a directory: remove it"),
        new_directory(real_filesystem(), str(tmp_path / "1")),
    ):
        raise AssertionError("it is another's")
    assert fingerprint(member) == before


def test_a_partial_directory_in_use(tmp_path: Path) -> None:
    """
    A member's directory may have such a name, and must not be removed while it is read.
    """
    member = make_member(tmp_path / f"1{UNFINISHED}", some_commands(5))
    before = fingerprint(member)
    target = str(tmp_path / "1")
    with (
        opened(str(member), "boot") as survivor,
        pytest.raises(DirectoryInUse, match="is in use"),
    ):
        recover(real_disk(), survivor, target, 1, "http://a:1", nothing)
    assert fingerprint(member) == before
    lock = hold_lock(str(member / "log" / "lock"))
    try:
        with (
            pytest.raises(DirectoryInUse, match="is in use"),
            new_directory(real_filesystem(), target),
        ):
            raise AssertionError("a node has it")
    finally:
        lock.release()
    assert fingerprint(member) == before


def test_a_node_that_starts_in_the_meantime_is_detected(tmp_path: Path) -> None:
    """When there is no lock to prevent it: the directory was copied without."""
    member = make_member(tmp_path / "member", some_commands(5))
    lock = member / "log" / "lock"
    lock.unlink()
    before = fingerprint(member)
    with locked(str(member)):
        pass
    assert fingerprint(member) == before
    with pytest.raises(DirectoryInUse, match="was started"), locked(str(member)):
        hold_lock(str(lock)).release()
    lock.unlink()

    def start(done: float) -> None:
        hold_lock(str(lock)).release()

    target = str(tmp_path / "1")
    with (
        pytest.raises(DirectoryInUse, match="was started"),
        opened(str(member), "boot") as survivor,
    ):
        recover(real_disk(), survivor, target, 1, "http://a:1", start)
    assert os.listdir(tmp_path) == ["member"]


def test_a_started_node_is_reported_before_other_errors(tmp_path: Path) -> None:
    """Its writes look like a corrupt log, which has another remedy."""
    member = make_member(tmp_path / "member", some_commands(5))
    lock = member / "log" / "lock"
    lock.unlink()
    wrong = CorruptLog("path", 0, "as a node changes it")
    with pytest.raises(CorruptLog), locked(str(member)):
        raise wrong
    with pytest.raises(DirectoryInUse, match="was started") as met, locked(str(member)):
        hold_lock(str(lock)).release()
        raise wrong
    assert met.value.__context__ is wrong


class BeforeEachStep:
    """A file system that calls a function before each rename and directory sync."""

    def __init__(self, does):
        self._real = real_filesystem()
        self._does = does

    def __getattr__(self, name):
        if name in ("rename", "sync_directory"):
            self._does()
        return getattr(self._real, name)


def fill(filesystem, volume):
    with new_directory(filesystem, str(volume)) as made:
        for part in ("store", "log"):
            Path(made, part).mkdir()
            Path(made, part, "data").touch()


def names_in(volume):
    return sorted(str(one.relative_to(volume)) for one in volume.rglob("*"))


FILLED = ["log", "log/data", "lost+found", "store", "store/data"]


def test_a_volume_is_complete_or_refused_after_a_kill_at_any_step(tmp_path):
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(parents=True)
    copies = []

    def copy():
        copies.append(shutil.copytree(volume, tmp_path / str(len(copies))))

    fill(BeforeEachStep(copy), volume)
    unfinished = [one for one in copies if names_in(one) != FILLED]
    assert any((one / "store").exists() for one in unfinished)
    for one in unfinished:
        (one / "log").mkdir()  # as the checks before a member's start do
        assert "unfinished restore" in why_unusable(real_filesystem(), str(one))
        fill(real_filesystem(), one)
        assert names_in(one) == FILLED
        assert why_unusable(real_filesystem(), str(one)) is None


@pytest.mark.parametrize("step", range(6))
def test_an_error_at_any_step_leaves_a_volume_empty(tmp_path, step):
    (tmp_path / "lost+found").mkdir()
    steps = itertools.count()

    def fail():
        if next(steps) == step:
            raise OSError("the disk failed")

    with pytest.raises(OSError, match="the disk failed"):
        fill(BeforeEachStep(fail), tmp_path)
    assert names_in(tmp_path) == ["lost+found"]


def test_a_member_next_to_an_unfinished_restore_is_kept(tmp_path):
    member = make_member(tmp_path / "member", some_commands(5))
    (member / UNFINISHED / "log").mkdir(parents=True)
    before = fingerprint(member)
    with pytest.raises(UnusableDirectory, match="is not empty"):
        fill(real_filesystem(), member)
    assert fingerprint(member) == before


@pytest.mark.parametrize("named", ["", "member"])
def test_the_directory_of_etcd_is_refused_with_the_way_to_migrate(tmp_path, named):
    database = tmp_path / "member" / "snap" / "db"
    database.parent.mkdir(parents=True)
    database.touch()
    advice = re.escape(f"kvdbctl import {database}")
    with pytest.raises(UnusableDirectory, match=advice), locked(str(tmp_path / named)):
        pass
    with pytest.raises(UnusableDirectory, match=advice):
        fill(real_filesystem(), tmp_path / named)
    assert names_in(tmp_path) == ["member", "member/snap", "member/snap/db"]


def test_a_member_that_already_runs_next_to_the_data_of_etcd_still_opens(tmp_path):
    member = make_member(tmp_path / "data", some_commands(5))
    (member / "member" / "snap").mkdir(parents=True)
    (member / "member" / "snap" / "db").touch()
    assert why_unusable(real_filesystem(), str(member)) is None
