"""
Keeps the files of an open log or store in the directory that was opened.

A directory may be renamed or replaced, or get a volume mounted over it, while a member
runs.  Its path then leads to other data, which a write by that path would destroy.  So
an open directory is reached through a descriptor::

    path    /var/lib/kvdb/data/log/moves    in the code and in messages
    route   /proc/self/fd/7/moves           in system calls, also those of RocksDB

Rules:

* Whoever uses a route holds a reference to its `Pin` meanwhile.  The descriptor is
  closed with the last reference, since its number may then go to another directory.
* Where `/proc` does not serve, as on macOS, the route is the path itself, and is
  refused once the path leads elsewhere.
"""

from __future__ import annotations

import errno
import os
import re
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary, finalize

from attrs import frozen

_DESCRIPTORS: Final = "/proc/self/fd"
_ROUTE: Final = re.compile(rf"{_DESCRIPTORS}/\d+")

CACHED_PATHS: Final = 256
"""The most paths whose absolute form is kept.  Each tick asks for the same few."""


def _absolute(path: str) -> str:
    return _joined("" if os.fspath(path).startswith("/") else os.getcwd(), path)


@lru_cache(CACHED_PATHS)
def _joined(directory: str, path: str) -> str:
    return str(Path(directory, path))


class _Descriptor:
    """
    The descriptor of a directory, which is closed when this object is freed.

    @ivar route: a path that always leads to the directory; None if there is none.
    """

    def __init__(self, number: int) -> None:
        # Not at the exit, when a database may still use the number.
        finalize(self, os.close, number).atexit = False
        self.status = os.fstat(number)
        self.route: str | None = None
        with suppress(OSError):
            route = f"{_DESCRIPTORS}/{number}"
            if os.path.samestat(os.stat(f"{route}/."), self.status):
                self.route = route


_open: Final[WeakValueDictionary[tuple[int, int], _Descriptor]] = WeakValueDictionary()
"""
The open directories of this process, by device and inode.  Each has a single route,
because only by its path does RocksDB notice that a process opens a database twice.
"""


@frozen(eq=False)
class Pin:
    """
    A hold on the directory that `path` named when it was opened.

    @ivar _parents: the directories that were above it then, nearest first.
    """

    path: str
    _descriptor: _Descriptor
    _parents: tuple[tuple[str, os.stat_result], ...]

    @classmethod
    def open(cls, path: str, within: Pin | None = None) -> Pin:
        """
        Pin the directory at `path`, which may be below the pinned directory `within`.

        @raise OSError: the directory cannot be opened.
        """
        path = str(Path(path).absolute())
        route = path if within is None else within.route(path)
        new = _Descriptor(os.open(route, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
        descriptor = _open.setdefault((new.status.st_dev, new.status.st_ino), new)
        above = filter(os.path.exists, map(str, Path(path).parents))
        return cls(path, descriptor, tuple((one, os.stat(one)) for one in above))

    def covers(self, path: str) -> bool:
        """Whether `path` is the pinned directory's path, or below it."""
        return f"{_absolute(path)}/".startswith(f"{self.path}/")

    def is_moved(self) -> bool:
        """Whether the directory's path now leads to another directory, or nowhere."""
        for path, status in ((self.path, self._descriptor.status), *self._parents):
            try:
                return not os.path.samestat(os.stat(path), status)
            except (FileNotFoundError, NotADirectoryError):
                return True
            except PermissionError:
                # A parent bars the way.  It is either another user's directory in the
                # place of ours, or ours with new permissions, which is no move.
                continue
        return False

    def is_unreachable(self) -> bool:
        """Whether the directory has moved on a system that has no route to it."""
        return self._descriptor.route is None and self.is_moved()

    def route(self, path: str) -> str:
        """
        Return what to give the system in place of `path`, which this pin covers.

        @raise FileNotFoundError: the directory is unreachable.
        """
        if self.is_unreachable():
            raise FileNotFoundError(errno.ENOENT, "its directory was moved", path)
        below = _absolute(path).removeprefix(self.path)
        return (self._descriptor.route or self.path) + below


def with_real_path(text: str, directory: str) -> str:
    """Return `text` with the path `directory` in place of that directory's route."""
    return _ROUTE.sub(lambda _: directory, text)
