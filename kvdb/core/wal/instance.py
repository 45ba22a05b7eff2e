"""
The instance file: which log a store belongs to.

A data directory has two parts, which may be on separate volumes: the log, which
identifies the member and its instance, and the store.  Either part may be missing, or
belong to another data directory; a member started on such a pair would lose writes that
it has acknowledged.  So the instance id of the log is stored next to the store::

    <data directory>/store/INSTANCE    16 hexadecimal digits and a newline

Rules: the file is durable only after the log's identity is, so a crash never leaves a
store without a log; the directory of a release that did not write the file is given
one.
"""

from __future__ import annotations

import re
from typing import Final

from attrs import frozen

from kvdb.core.wal.filesystem import FileSystem, replace_file

INSTANCE_FILE: Final = "INSTANCE"

_TEXT_BYTES: Final = 17

INSTANCE_REMEDY: Final = (
    "Mount or restore the matching part.  If it is lost: in a cluster of several"
    " members, replace this one (kvdbctl member replace ID); in a cluster of one,"
    " restore a backup into an empty data directory (kvdbctl snapshot restore), or"
    " rescue what can be read (kvdbctl recover)"
)


class PartsDiffer(Exception):
    """
    The log and the store of a data directory do not belong together.

    @ivar what: the part of the error message that describes the mismatch, without the
        advice on how to fix it.
    """

    def __init__(self, what: str, remedy: str = INSTANCE_REMEDY) -> None:
        super().__init__(f"{what}.  {remedy}")
        self.what = what


@frozen(slots=True)
class InstanceFile:
    """
    The file `INSTANCE` in a store's directory, which identifies the Raft log that the
    store belongs to by the log's instance id, a random number drawn when the data
    directory was created.

    @ivar directory: the store's directory.
    """

    filesystem: FileSystem
    directory: str

    @property
    def path(self) -> str:
        """The path of the store's `INSTANCE` file."""
        return f"{self.directory}/{INSTANCE_FILE}"

    def read(self) -> str | None:
        """Return the content of the `INSTANCE` file; None if the file is missing."""
        if not self.filesystem.exists(self.path):
            return None
        file = self.filesystem.open(self.path)
        try:
            return file.read(0, _TEXT_BYTES + 1).decode("latin-1")
        finally:
            file.close()

    def instance_id(self) -> int:
        """Return the id in the `INSTANCE` file; 0 if the file is missing or damaged."""
        text = self.read() or ""
        return int(text, 16) if re.fullmatch("[0-9a-f]{16}\n", text) else 0

    def check(self, instance_id: int, log_directory: str) -> None:
        """
        Check that the store belongs to the log in `log_directory`.  A store without an
        `INSTANCE` file passes.

        @param instance_id: the random id that the log in `log_directory` was given when
            it was created.
        @raise PartsDiffer: the store belongs to another log.
        """
        found = self.read()
        if found is not None and found != _text(instance_id):
            raise PartsDiffer(
                f"the store in {self.directory} belongs to instance {found.strip()!r}"
                f" ({self.path}), but the log in {log_directory} to instance"
                f" '{instance_id:016x}': they are parts of different data directories"
            )

    def write(self, instance_id: int) -> None:
        """
        Record durably that the store belongs to the log whose id is `instance_id`.
        """
        if self.read() == _text(instance_id):
            return
        self.filesystem.make_directory(self.directory)
        replace_file(self.filesystem, self.path, _text(instance_id).encode())


def _text(instance_id: int) -> str:
    return f"{instance_id:016x}\n"
