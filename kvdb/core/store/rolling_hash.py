"""
A rolling hash of the applied state, to detect a member that has diverged.

Entries are grouped in windows of `WINDOW_ENTRIES`.  The hash of a window covers the
results of its commands: the new records, with their revisions and versions, and the
outcomes.  All members must have the same hash at the same index, however the entries
were batched.  If the memory, the disk or the release of a member has corrupted its
state, its hash differs as soon as a command touches the corrupted part.

Rules: only a complete window has a hash, so a window in which the member started or
received a snapshot is skipped; hashes are not stored on disk.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from attrs import define, field

WINDOW_ENTRIES: Final = 256
"""
The number of consecutive log entries whose results go into one hash, which members
compare to detect divergence.  Each such window of entries ends at an index that is a
multiple of this number.
"""

MAX_WINDOWS: Final = 64
"""
The number of recent hashes, each over the results of `WINDOW_ENTRIES` log entries, that
a member keeps to compare with other members and so detect divergence.
"""

HASH_BYTES: Final = 8


def _new() -> blake2b:
    return blake2b(digest_size=HASH_BYTES)


@define(slots=True, eq=False)
class RollingHash:
    """
    Hashes the results of applied entries in windows of `WINDOW_ENTRIES` consecutive log
    entries, so that members can detect that their states have diverged.

    @ivar hashes: the hashes of complete windows, by each window's last index, oldest
        first.
    """

    hashes: dict[int, int] = field(factory=dict)
    _hash: blake2b = field(factory=_new)
    _is_whole: bool = False

    def begin(self, applied_index: int) -> None:
        """Forget all hashes, and start hashing with the entry after `applied_index`."""
        self.hashes.clear()
        self._hash = _new()
        self._is_whole = applied_index % WINDOW_ENTRIES == 0

    def fold(self, data: bytes) -> None:
        """
        Add the result of a command, such as a key's new record, to the hash of the
        current group of log entries, which members compare to detect divergence.
        """
        self._hash.update(data)

    def ended(self, index: int) -> None:
        """
        Record that the log entry at `index` is applied.  After every `WINDOW_ENTRIES`
        entries, keep the hash of their results, unless some were missed, and start a
        new hash.
        """
        if index % WINDOW_ENTRIES:
            return
        if self._is_whole:
            self.hashes[index] = int.from_bytes(self._hash.digest(), "big")
            if len(self.hashes) > MAX_WINDOWS:
                del self.hashes[next(iter(self.hashes))]
        self._hash = _new()
        self._is_whole = True
