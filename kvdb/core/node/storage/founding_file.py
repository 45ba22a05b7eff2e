"""
The founding file: the state in which a cluster began, if it began empty.

A cluster's initial state does not come through the log, and the log of a restored
cluster begins exactly like that of an empty one.  So the founders of an empty cluster
keep a copy of their initial store beside the log.  With that copy, a rescue can rebuild
a damaged store from the log alone (`kvdb.tools.offline.remains`)::

    <data directory>/log/FOUNDING    a checksum, and a line for each engine record

The file has the records themselves, because a later release may found a cluster in
another store format, in which the same entries have other results.

Rules: only a member that has bootstrapped an empty cluster writes the file; the file
is valid only beside the log for which it was written; a member reads it only to follow
corrected options (`kvdb.server.held_back`).
"""

from __future__ import annotations

import hashlib
from contextlib import closing
from typing import Final

from attrs import frozen

from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import FileSystem, replace_file
from kvdb.core.wal.log import WalIdentity

FOUNDING_FILE: Final = "FOUNDING"

MAX_FOUNDING_BYTES: Final = 1 << 20
"""The most bytes that are read of a founding file, which has a few for each member."""


@frozen(slots=True)
class FoundingFile:
    """The file `FOUNDING` in the `directory` of the log that has `identity`."""

    filesystem: FileSystem
    directory: str
    identity: WalIdentity

    @property
    def _path(self) -> str:
        return f"{self.directory}/{FOUNDING_FILE}"

    def write(self, store: Store) -> None:
        """Record durably the state of `store`, which has only been bootstrapped."""
        assert store.has_no_data(0), "the founding of a cluster that is not empty"
        lines = "".join(
            f"{key.hex()} {value.hex()}\n"
            for key, value in store.engine.scan(b"", b"\xff")
        ).encode()
        replace_file(self.filesystem, self._path, self._checksum(lines) + b"\n" + lines)

    def read(self) -> dict[bytes, bytes] | None:
        """
        Return the engine records with which the cluster began; None if the file is
        missing, is damaged, or belongs to another log.
        """
        if not self.filesystem.exists(self._path):
            return None
        with closing(self.filesystem.open(self._path)) as file:
            checksum, _, lines = file.read(0, MAX_FOUNDING_BYTES).partition(b"\n")
        if checksum != self._checksum(lines):
            return None
        records = (line.split(" ") for line in lines.decode().splitlines())
        return {bytes.fromhex(key): bytes.fromhex(value) for key, value in records}

    def _checksum(self, lines: bytes) -> bytes:
        ids = b"%016x %016x\n" % (self.identity.instance_id, self.identity.cluster_id)
        return hashlib.sha256(ids + lines).hexdigest().encode()
