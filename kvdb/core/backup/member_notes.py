"""
The two files in which a member remembers something about backups, next to its log.

``RESTORED_FROM`` has the id of the cluster from which its own was restored or
recovered, which admits it to that cluster's backup, and has its first leader advance
the revision.  ``BACKED_UP`` has a hash of the URL at which it has last seen a backup,
so that it notices a loss after a restart too.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import Final

from attrs import field, frozen

from kvdb.core.wal.filesystem import DiskFull, FileSystem, is_pinned, replace_file

RESTORED_FROM_FILE: Final = "RESTORED_FROM"
BACKED_UP_FILE: Final = "BACKED_UP"

FROM_ETCD: Final = 0
"""The origin of a cluster that was restored from etcd.  No cluster has this id."""


@frozen(slots=True)
class NoteFiles:
    """Implements `kvdb.core.backup.place.MemberNotes` in the log's `directory`."""

    filesystem: FileSystem
    directory: str
    _was_pinned: bool = field(init=False)

    @_was_pinned.default
    def _is_pinned(self) -> bool:
        return is_pinned(self.filesystem, self.directory)

    def note_origin(self, cluster_id: int) -> None:
        """Record that this member's cluster was made from the cluster `cluster_id`."""
        self._write(RESTORED_FROM_FILE, cluster_id)

    def origin(self) -> int | None:
        return self._read(RESTORED_FROM_FILE)

    def is_restored(self) -> bool:
        """Whether an origin was recorded, even if it cannot be read any more."""
        return self.filesystem.exists(f"{self.directory}/{RESTORED_FROM_FILE}")

    def has_backed_up(self, url: str) -> bool:
        return self._read(BACKED_UP_FILE) == _digest(url)

    def note_backed_up(self, url: str) -> None:
        if self._was_pinned and not self._is_pinned():
            # A backup's thread has outlived the log, whose path may lead to other data.
            return
        if not self.has_backed_up(url):
            with suppress(OSError, DiskFull):  # a full disk must not stop the backup
                self._write(BACKED_UP_FILE, _digest(url))

    def _write(self, name: str, number: int) -> None:
        path = f"{self.directory}/{name}"
        replace_file(self.filesystem, path, f"{number:016x}\n".encode())

    def _read(self, name: str) -> int | None:
        path = f"{self.directory}/{name}"
        if not self.filesystem.exists(path):
            return None
        try:
            file = self.filesystem.open(path)
            try:
                return int(file.read(0, 16), 16)
            finally:
                file.close()
        except (OSError, ValueError):
            return None


def _digest(url: str) -> int:
    return int.from_bytes(
        hashlib.sha256(url.encode(errors="replace")).digest()[:8], "big"
    )
