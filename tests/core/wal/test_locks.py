"""A file system without locks."""

import errno
import fcntl

import pytest

from kvdb.core.wal.filesystem import hold_lock
from kvdb.tools.offline.files import ReadOnlyFileSystem


def test_the_error_names_the_file_and_the_remedy(tmp_path, monkeypatch):
    def flock(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", flock)
    path = str(tmp_path / "lock")
    for lock in (hold_lock, ReadOnlyFileSystem().lock):
        with pytest.raises(OSError, match="local disk") as caught:
            lock(path)
        assert caught.value.filename == path
