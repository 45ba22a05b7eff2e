"""A client that starts while its TLS files are being replaced, one after the other."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from kvdb.client import TLS, tls
from tests.support.identities import identity

OLD, NEW = identity("old.test"), identity("new.test")


class Time:
    """A clock that advances only in a pause, and then does the next of `writes`."""

    def __init__(self, start):
        self.start = start
        self.slept = 0
        self.writes = []

    def time(self):
        return self.start + self.slept

    def sleep(self, seconds):
        self.slept += seconds
        if seconds and self.writes:
            name, content = self.writes.pop(0)
            if content is None:
                Path(name).unlink()
            else:
                Path(name).write_bytes(content)


@pytest.fixture
def time(tmp_path, monkeypatch):
    """The client's clock, when the key has been replaced but not the certificate."""
    monkeypatch.chdir(tmp_path)
    for name, content in (("ca", OLD.cert), ("cert", OLD.cert), ("key", NEW.key)):
        Path(name).write_bytes(content)
    clock = Time(Path("key").stat().st_ctime)
    monkeypatch.setattr(tls, "time", clock)
    return clock


@pytest.mark.parametrize(
    "writes",
    [
        [("cert", NEW.cert)],
        [("cert", b""), ("cert", NEW.cert[:100]), ("cert", NEW.cert)],
        [("ca", b""), ("cert", NEW.cert), ("ca", OLD.cert)],
        [("cert", None), ("cert", NEW.cert)],
    ],
    ids=["whole", "in pieces", "with the CA", "deleted first"],
)
def test_the_client_waits_for_the_rest(time, writes):
    time.writes += writes
    for name in ("ca", "cert", "key"):
        os.utime(name, (0, 0))  # as after "scp -p"
    made = TLS.from_files("ca", "cert", "key")
    assert made == TLS(cacert=OLD.cert, cert=NEW.cert, key=NEW.key)
    assert time.slept < 1


def test_one_changed_file_is_enough_to_wait(time, monkeypatch):
    # No system call can make the other files' time of change older.
    monkeypatch.setattr(tls, "_has_just_changed", lambda path: path.name == "key")
    time.writes.append(("cert", NEW.cert))
    assert TLS.from_files("ca", "cert", "key").cert == NEW.cert


def test_a_deletion_counts_as_a_change(time):
    time.writes += [("cert", None), ("cert", NEW.cert + NEW.key)]
    assert TLS.from_files(cert="cert").key == NEW.cert + NEW.key


def test_a_pipe_is_not_read_again(time):
    reader, writer = os.pipe()
    os.write(writer, NEW.key)
    os.close(writer)
    time.writes.append(("cert", NEW.cert))
    with os.fdopen(reader):
        assert TLS.from_files("ca", "cert", f"/dev/fd/{reader}").key == NEW.key


def test_a_link_may_turn_to_older_files_between_two_reads(time, monkeypatch):
    Path("next").write_bytes(NEW.cert)
    time.start += 3600
    read_pem = tls.read_pem

    def read_and_turn(path):
        content = read_pem(path)
        Path("cert").unlink()
        Path("cert").symlink_to("next")
        return content

    monkeypatch.setattr(tls, "read_pem", read_and_turn)
    assert TLS.from_files("ca", "cert", "key").cert == NEW.cert


@pytest.mark.parametrize(("age", "wait"), [(0, 3), (2, 1), (60, 0), (-3600, 3)])
def test_files_that_stay_invalid_are_refused(time, age, wait):
    time.start += age
    with pytest.raises(ValueError, match=r"its private key.*\(ca, cert, key\)"):
        TLS.from_files("ca", "cert", "key")
    assert time.slept == pytest.approx(wait, abs=0.1)
