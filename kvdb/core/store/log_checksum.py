"""
A checksum of all applied log entries, which lasts across restarts and snapshots.

Raft takes two entries with the same index and term for the same entry.  After a disk
has returned to a snapshot, a term can be used twice, and they may differ.  So does this
checksum from then on, and the members compare it (`kvdb.core.node.health.divergence`).

=======  ==================================================================
``mih``  the low 32 bits of the applied index, and the checksum up to it
=======  ==================================================================

Release 0.12.0 takes the record for one of the kind ``mi``: it keeps it without reading
or updating it, and drops it in a restore.  So it needs no new format.

Rules:

* The checksum begins at the cluster's initial state, and again at `BEGIN_CHECKSUM`.
* A record with another index is outdated, because an earlier release has applied
  entries since.  The member then has no checksum until the next `BEGIN_CHECKSUM`.
* So members that have applied the same entries never have different checksums.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

from attrs import define, field
from google_crc32c import extend as extend_crc32c

from kvdb.core.raft.messages import NO_NODE
from kvdb.core.store.commands import RegisterInstance
from kvdb.core.store.engine.base import Engine
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.layout import CHECKSUM_KEY
from kvdb.core.store.store_state import BOOTSTRAP_INDEX

BEGIN_CHECKSUM: Final = RegisterInstance(NO_NODE, 1)
"""
The command that makes every member begin the checksum again.  It registers a data
directory for the nonexistent member 0, which earlier releases ignore.
"""


MARK_ENTRIES: Final = 16
"""A member remembers its checksum at each index that is a multiple of this number."""

MAX_MARKS: Final = 1024
"""The number of earlier checksums that a member remembers; the oldest is dropped."""

_REPORTED_STEPS: Final = (1, 16, 64, 256, 1024, 4096)
_RECORD: Final = struct.Struct(">II")
_LOW_BITS: Final = (1 << 32) - 1


def decode_checksum(record: bytes) -> tuple[int, int]:
    """
    Return the low 32 bits of the index in the record ``mih``, and its checksum.

    @raise struct.error: the record is damaged.
    """
    low_index, value = _RECORD.unpack(record)
    return low_index, value


@define(slots=True, eq=False)
class LogChecksum:
    """
    The checksum of the log's entries up to `index`, and some earlier ones.

    @ivar value: None while this member has no checksum.
    """

    index: int = 0
    value: int | None = 0
    _marks: dict[int, int] = field(factory=dict)

    @classmethod
    def load(cls, engine: Engine, index: int) -> LogChecksum:
        """Read the checksum of a store whose applied index is `index`."""
        if index <= BOOTSTRAP_INDEX:
            return cls(index)
        if (record := engine.get(CHECKSUM_KEY)) is None:
            return cls(index, None)
        low_index, value = decode_checksum(record)
        return cls(index, value if low_index == index & _LOW_BITS else None)

    def fold(self, index: int, term: int, data: bytes) -> None:
        """Add the entry at `index`, which has just been applied."""
        self.index = index
        if self.value is None:
            return
        self.value = value = extend_crc32c(self.value ^ (term & _LOW_BITS), data)
        if not index % MARK_ENTRIES:
            self._marks[index] = value
            if len(self._marks) > MAX_MARKS:
                del self._marks[next(iter(self._marks))]

    def save(self, batch: WriteBatch) -> None:
        """Add the checksum to `batch`.  The initial state stays without it."""
        if self.value is not None and self.index > BOOTSTRAP_INDEX:
            record = _RECORD.pack(self.index & _LOW_BITS, self.value)
            batch.changes[CHECKSUM_KEY] = record

    def at(self, index: int) -> int | None:
        """Return the checksum up to `index`, if this member knows it."""
        return self.value if index == self.index else self._marks.get(index)

    def reported(self, wanted: Iterable[int] = ()) -> tuple[tuple[int, int], ...]:
        """
        Return the `wanted` indexes, the applied one and some rounder ones before it,
        each with its checksum, so that members have one in common at any write rate.
        """
        rounded = (self.index - self.index % step for step in _REPORTED_STEPS)
        indexes = sorted({*wanted, *rounded})
        return tuple((i, one) for i in indexes if (one := self.at(i)) is not None)
