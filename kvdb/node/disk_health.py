"""
Disk health: the free space under the log and the store, and whether the disk responds.

Each of the two may have a disk of its own.  As free space shrinks::

    below                                          then
    --low-space                                    an alarm
    unflushed data + spare + what compactions need `full`: no data is proposed
    unflushed data + spare                         no `room`: the log takes no data
    unflushed data                                 no `has_reserve`: nor deletions

Rules: this module decides nothing; `kvdb.node.write_gate` refuses proposals, the log
writer refuses entries, and `kvdb.node.health_monitor` turns the findings into
conditions.  Findings are logged when they begin and when they end.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from attrs import define, field
from twisted.logger import Logger

from kvdb.node.replica import Replica
from kvdb.node.settings import NodeSettings
from kvdb.raft.messages import Entry, EntryType
from kvdb.store.command_codec import decode_command, split_commands
from kvdb.store.commands import adds_data
from kvdb.store.engine.base import MAX_RESERVE_BYTES
from kvdb.wal.filesystem import DiskFull, Space

log = Logger(namespace="kvdb.node")

SPARE_SEGMENTS: Final = 2
"""Space kept free in addition to what the store has yet to write, in segments: the log
may take as much in one step, a segment and the one prepared after it."""

UNDER_WAY: Final = 8
"""One part in this many of that is kept again, for writes that are under way."""

TREND_TICKS: Final = 10
"""Ticks over which the loss of free space is measured."""

SPACE_POLL_SECONDS: Final = 10.0
"""Seconds between checks for low space."""


@define(slots=True, eq=False)
class DiskHealth:
    """
    @ivar stalled_for: seconds for which the disk has not responded, once that is longer
        than an election timeout; otherwise 0.
    @ivar full: why no data is to be added, as of the last `room` or `check`.
    @ivar usable_bytes: free under the store and not reserved, likewise, if known.
    """

    _replica: Replica
    _settings: NodeSettings
    stalled_for: float = 0.0
    full: DiskFull | None = None
    usable_bytes: int | None = None
    _next_look: float = 0.0
    _is_low: bool = False
    _free: int = sys.maxsize  # under the store
    _was_free: deque[int] = field(factory=lambda: deque(maxlen=TREND_TICKS))

    def room(self) -> int:
        """
        The bytes of entries for which there is space, in addition to what the store has
        yet to write.

        @raise DiskFull: there is none.
        """
        room = sys.maxsize
        spare = SPARE_SEGMENTS * self._settings.segment_bytes
        store = self._replica.store
        self.full = None
        for directory, space in self._spaces():
            has_store = directory == store.engines.directory
            if has_store:
                self._free = space.free
            needed = spare + has_store * store.unflushed_bytes
            reserved = needed + spare // UNDER_WAY
            if has_store and space.free < reserved + MAX_RESERVE_BYTES:
                reserved += store.engine.compaction_bytes
            if has_store:
                self.usable_bytes = max(0, space.free - reserved)
            if space.free < reserved:
                self.full = self.full or DiskFull(
                    f"no space on the disk for {directory}: {space.free >> 20} MiB are"
                    f" free, and {-(-reserved >> 20)} are reserved for what the store"
                    " has yet to write"
                )
            room = min(room, space.free - needed)
        if room < 0:
            raise DiskFull(str(self.full))
        return room

    def _spaces(self) -> Iterator[tuple[str, Space]]:
        replica = self._replica
        for directory in (replica.log.directory, replica.store.engines.directory):
            space = replica.log.space(directory)
            if space is not None:
                yield directory, space

    def fullest(self) -> tuple[str, Space] | None:
        """The directory with the least free space; None if that is unknown."""
        return min(self._spaces(), key=lambda found: found[1].free, default=None)

    def has_reserve(self, times: int = 1) -> bool:
        """Whether there is space for the store's unflushed data, so many times."""
        store = self._replica.store
        space = self._replica.log.space(store.engines.directory)
        return space is None or space.free >= times * store.unflushed_bytes

    def keeps_reserve(self) -> bool:
        """
        Whether that space is still there if twice as much goes as has just gone.  While
        another program fills the disk, a flush would fail, which ends the process.
        """
        lost = max([self._free, *self._was_free]) - self._free
        return self._free - 2 * lost >= self._replica.store.unflushed_bytes

    def needs_flush(self) -> bool:
        """Whether deletions, whose values go to the history, have used up half of the
        reserve."""
        is_much = (
            self._replica.store.unflushed_bytes > self._settings.segment_bytes // 4
        )
        return is_much and not self.has_reserve(2)

    def takes_from_reserve(self, entries: Sequence[Entry]) -> bool:
        """Whether entries may be written although there is no `room`."""
        return self.has_reserve() and not any(
            adds_data(decode_command(data)[1])
            for entry in entries
            if entry.type is EntryType.NORMAL
            for data in split_commands(entry.data)
        )

    def check(self) -> None:
        """Check the free space, and whether the disk responds."""
        with suppress(DiskFull):
            self.room()
        self._was_free.append(self._free)
        waited = self._replica.log.pending_sync_seconds()
        stalled = waited >= self._settings.election_timeout
        has_begun = stalled and not self.stalled_for
        directory = self._replica.log.directory
        if has_begun:
            log.error(
                "the disk under {path} has not responded for {seconds:.1f} s: this"
                " member stepped down and does not campaign until it does",
                path=directory,
                seconds=waited,
            )
        elif self.stalled_for and not stalled:
            log.info("the disk under {path} responds again", path=directory)
        self.stalled_for = waited if stalled else 0.0

    def low_space(self) -> str | None:
        """An alarm if free space is below the limit, otherwise None."""
        bound, fullest = self._settings.low_space_bytes, self.fullest()
        if fullest is None or not bound:
            return None
        directory, space = fullest
        # A large store refuses writes with more than that free.
        store = self._replica.store
        of_store = self._replica.log.space(store.engines.directory)
        kept = ""
        if space.free >= bound:
            if of_store is None or of_store.free >= bound + MAX_RESERVE_BYTES:
                return None
            reserved = store.engine.compaction_bytes
            if of_store.free >= bound + reserved:
                return None
            directory, space = store.engines.directory, of_store
            kept = f", and the store reserves {reserved >> 20}"
        return (
            f"{space.free >> 20} MiB are left on the disk under {directory}, of"
            f" {space.total >> 20}{kept}: free some space before writes are refused"
            f" (--low-space {bound >> 20})"
        )

    def log_low_space(self, now: float) -> None:
        """Log when space becomes low, and when there is enough again."""
        if now < self._next_look:
            return
        self._next_look = now + SPACE_POLL_SECONDS
        alarm = self.low_space()
        if alarm is not None and not self._is_low:
            log.warn("{alarm}", alarm=alarm)
        elif alarm is None and self._is_low:
            log.info("there is enough space on the disk again")
        self._is_low = alarm is not None
