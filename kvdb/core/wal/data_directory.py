"""
Recognizes directories in which no member may start: an unfinished restore, data that
is partly moved aside, or the data of etcd.

A member that started there would serve an empty store in place of the expected data.
"""

from __future__ import annotations

import os
import shlex
from typing import Final, Protocol

from kvdb.core.wal.aside import is_data, is_split

UNFINISHED: Final = ".unfinished"
"""
The name that marks a data directory that `restore` or `recover` has not completed.  If
the target directory exists, the command works in a subdirectory with this name;
otherwise it works in a directory named like the target plus this suffix.
"""


class DirectoryReader(Protocol):
    """The part of `kvdb.core.wal.filesystem.FileSystem` that looks into directories."""

    def exists(self, path: str) -> bool:
        """Whether there is a file or directory at `path`."""

    def list(self, path: str) -> list[str]:
        """Return the sorted names of the entries in the directory `path`."""


class RealDirectories:
    """
    Implements `DirectoryReader`, for checking a data directory at startup, before the
    member's `FileSystem` is created.
    """

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def list(self, path: str) -> list[str]:
        return sorted(os.listdir(path))


def has_log(filesystem: DirectoryReader, directory: str) -> bool:
    """
    Whether the data directory `directory` has a Raft log.  An empty `log` subdirectory,
    which a refused start can leave, does not count, nor does an empty volume.
    """
    log = f"{directory}/log"
    try:
        return filesystem.exists(log) and any(map(is_data, filesystem.list(log)))
    except NotADirectoryError:
        return False


def why_unusable(filesystem: DirectoryReader, directory: str) -> str | None:
    """
    Explain why `directory` neither holds a member's data nor may be used by a new
    member, and what to do.

    @return: None if the directory can be used.
    @raise OSError: the log in the directory cannot be accessed.
    """
    if is_split(filesystem, directory):
        return (
            f"the data in {directory} is partly moved aside: repeat what was"
            " interrupted, which is kvdbctl apply, kvdbctl install or a start with"
            " --rejoin"
        )
    if has_log(filesystem, directory):
        return None
    if filesystem.exists(f"{directory}/{UNFINISHED}"):
        return (
            f"{directory} holds an unfinished restore or recovery: wait for it, or run"
            " it again if it was killed"
        )
    return etcd_refusal(filesystem, directory)


def etcd_refusal(filesystem: DirectoryReader, directory: str) -> str | None:
    """
    If `directory` is etcd's data directory, or the `member` directory in one, return a
    message that explains how to migrate; otherwise None.
    """
    inside = f"{directory}/member"
    for member in (inside, directory):
        database = f"{member}/snap/db"
        # etcd makes its `member` accessible only to its own user.
        is_private = member == inside and _is_private(filesystem, member)
        if is_private or filesystem.exists(database):
            return (
                f"{directory} holds the data of etcd, which kvdb cannot open: convert"
                " it into another --data-dir with `kvdbctl snapshot restore`, which"
                " keeps revisions and leases.  To copy only the keys into a running"
                f" cluster, use: kvdbctl import {shlex.quote(database)}"
            )
    return None


def _is_private(filesystem: DirectoryReader, directory: str) -> bool:
    """Whether `directory` exists, but this process's user may not read it."""
    if filesystem.exists(directory):
        try:
            filesystem.list(directory)
        except OSError as error:
            return isinstance(error, PermissionError)
    return False
