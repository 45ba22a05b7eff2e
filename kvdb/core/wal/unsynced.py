"""
The marker of unsynced writes: detects a power failure that may have lost writes that a
member has acknowledged.

With `--sync-interval` a member acknowledges writes before they are on disk.  If only
the process dies, nothing is lost, as the kernel has the data; a power failure or a
failed sync may lose it.  A member that may have lost acknowledged writes must no longer
take part: together with another failed member, it could undo what a majority had
committed.  So while there may be such writes, a marker next to the log has the id of
the machine's current boot::

    unsynced    the boot id, as text; empty after a failed sync

Rules: the marker is durable before any write is acknowledged early, and removed only
when everything is synced; it is emptied before a failed sync is reported; a directory
with a marker of another boot is refused.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from attrs import frozen

from kvdb.core.wal.filesystem import FileSystem, replace_file

MARK: Final = "unsynced"

MAX_BOOT_ID_BYTES: Final = 64
"""The most bytes of the id by which the kernel names the current boot."""

BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"
"""The file in which Linux provides the id of the current boot, see random(4)."""

LOST: Final = (
    "the machine or its disk failed while this member acknowledged writes before they"
    " were on disk (--sync-interval), so the last of them may be lost"
)

REMEDY: Final = (
    "replace the member (kvdbctl member replace ID); if a majority is in this state,"
    " see kvdbctl recover"
)


def this_boot() -> str:
    """The id of the machine's current boot; empty if it is not available."""
    try:
        return Path(BOOT_ID).read_text("ascii").strip()
    except OSError:
        return ""


class PowerWasLost(Exception):
    """
    The machine or its disk failed while this member had acknowledged writes that were
    not synced, so its data must not be used.
    """


@frozen(slots=True)
class UnsyncedMarker:
    """
    The file next to a log that says that acknowledged writes may not be synced yet
    (`--sync-interval`).

    @ivar boot_id: the id of the machine's current boot.
    """

    filesystem: FileSystem
    directory: str
    boot_id: str

    @property
    def path(self) -> str:
        """
        The path of the file, in the log's directory, that marks that acknowledged
        writes may not be synced yet.
        """
        return f"{self.directory}/{MARK}"

    def is_set(self) -> bool:
        """
        Whether the file that marks acknowledged writes as possibly unsynced exists, no
        matter in which boot of the machine it was written.
        """
        return self.filesystem.exists(self.path)

    def is_of_before(self) -> bool:
        """
        Whether the file that marks acknowledged writes as possibly unsynced was written
        before the machine's last reboot, or was emptied after a failed sync.  In both
        cases, acknowledged writes may be lost.
        """
        if not self.is_set():
            return False
        file = self.filesystem.open(self.path)
        try:
            found = file.read(0, MAX_BOOT_ID_BYTES)
        finally:
            file.close()
        return found != self.boot_id.encode()

    def check(self) -> None:
        """
        Check that no acknowledged write can have been lost before it was synced.

        @raise PowerWasLost: the marker file shows that the machine rebooted, or that a
            sync failed, while acknowledged writes could be unsynced.
        """
        if self.is_of_before():
            raise PowerWasLost(f"{self.path}: {LOST}.  What to do: {REMEDY}")

    def begin(self) -> None:
        """
        Write the marker file, with the id of the machine's current boot, to record that
        from now on writes may be acknowledged before they are synced.
        """
        replace_file(self.filesystem, self.path, self.boot_id.encode())

    def invalidate(self) -> None:
        """
        Erase the boot id from the marker file after a failed sync, so that later starts
        refuse the data directory even without a reboot: acknowledged writes may be
        lost.  Erasing needs neither free space nor a sync, because after a power
        failure the file is either empty or names an earlier boot, and both are refused.
        """
        if self.is_set():
            file = self.filesystem.open(self.path)
            file.truncate(0)
            file.close()

    def end(self) -> None:
        """
        Remove the file that marks acknowledged writes as possibly unsynced, because all
        of them are synced, and will be from now on.
        """
        if self.filesystem.exists(self.path):
            self.filesystem.remove(self.path)
            self.filesystem.sync_directory(self.directory)
