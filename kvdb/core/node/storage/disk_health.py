"""
Disk health: the free space under the log and the store, and whether the disk responds.

Each of the two may have a disk of its own.  As free space shrinks::

    below                                          then
    --low-space                                    an alarm
    unflushed data + spare + what compactions need `full`: no data is proposed
    unflushed data + spare                         no `room`: the log takes no data
    unflushed data                                 no `has_reserve`: nor deletions

Rules: this module decides nothing; `kvdb.core.node.storage.write_gate` refuses
proposals, the log writer refuses entries, and `kvdb.core.node.health.health_monitor`
turns the findings into conditions.  Findings are logged when they begin and when they
end.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from attrs import define, field
from twisted.logger import Logger

from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.log_and_store import LogAndStore
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.codecs.command_codec import decode_command, split_commands
from kvdb.core.store.commands import adds_data
from kvdb.core.store.engine.base import MAX_RESERVE_BYTES
from kvdb.core.wal.filesystem import DiskFull, Space

log = Logger(namespace="kvdb.node")

SPARE_SEGMENTS: Final = 2
"""How much free space is kept for the Raft log, counted in log files (segments), in
addition to the space kept for the store's unflushed data.  The log may allocate two
files at once: one to write to, and the next one in advance."""

UNDER_WAY: Final = 8
"""As a disk fills up, a member refuses new writes somewhat before its Raft log refuses
entries, so that the writes in flight still fit.  The margin is the free space kept for
new log files, divided by this number."""

TREND_TICKS: Final = 10
"""The number of ticks of the member's timer over which it measures how fast its disk is
filling up."""

SPACE_POLL_SECONDS: Final = 10.0
"""Seconds between the checks that log a warning when free disk space is low."""

HUNG_PATIENCE: Final = 5
"""The number of election timeouts after which a sync that has not returned counts as
hung instead of slow."""

SLOW_MEMORY: Final = 30
"""For this many election timeouts after a slow sync, the disk still counts as slow.
Otherwise leadership would move between members that are all slow from time to time."""


@define(slots=True, eq=False)
class DiskHealth:
    """
    Measures the free space on the disks of the Raft log and the store, and notices a
    slow or hung disk.

    @ivar stalled_for: the seconds for which the disk has not responded, once that is
        longer than an election timeout; otherwise 0.
    @ivar full: an error that says which disk has too little free space for new data, or
        None.
    @ivar usable_bytes: the free space on the store's disk, less what is kept for
        flushes, compactions and new log files; None if it is unknown.  The methods
        `room` and `check` update this and `full`.
    """

    _data: LogAndStore
    _settings: NodeSettings
    stalled_for: float = 0.0
    full: DiskFull | None = None
    usable_bytes: int | None = None
    _slow_ticks_left: int = field(default=0, init=False)
    _next_low_space_check: float = 0.0
    _is_low: bool = False
    _free: int = sys.maxsize  # under the store
    # By directory, as last measured, so that a status or a scrape touches no disk.
    _measured: dict[str, Space] = field(factory=dict, init=False)
    _recent_free: deque[int] = field(factory=lambda: deque(maxlen=TREND_TICKS))

    @property
    def is_slow(self) -> bool:
        """Whether a sync has recently taken longer than an election timeout."""
        return self._slow_ticks_left > 0

    @property
    def is_hung(self) -> bool:
        """Whether a sync has not returned for `HUNG_PATIENCE` election timeouts."""
        return self.stalled_for >= HUNG_PATIENCE * self._settings.election_timeout

    def room(self) -> int:
        """
        Measure the free space, and return how many bytes of new entries fit after
        setting aside space for the store's unflushed data and for the next files of the
        Raft log.

        @raise DiskFull: no entries fit.
        """
        room = sys.maxsize
        spare = SPARE_SEGMENTS * self._settings.segment_bytes
        store = self._data.store
        self.full = None
        self._measured = dict(self._spaces())
        for directory, space in self._measured.items():
            has_store = directory == store.engines.directory
            if has_store:
                self._free = space.free
            needed = spare + has_store * store.unflushed_bytes
            reserved = needed + spare // UNDER_WAY
            if has_store and space.free < reserved + MAX_RESERVE_BYTES:
                # Replaced files that a view holds count towards the reserve: their
                # space comes back when it is closed, and compactions can wait for that.
                engine = store.engine
                reserved += max(0, engine.compaction_bytes - engine.held_bytes)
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

    def scratch_room(self) -> int:
        """
        Measure the free space, and return how many bytes temporary files beside the
        store may take without spending a reserve.

        @raise DiskFull: not even entries fit.
        """
        room = self.room()
        return room if self.usable_bytes is None else self.usable_bytes

    def headroom(self) -> int | None:
        """
        The bytes by which the store can grow before writes are refused, if the Raft log
        grows to its bound too.  It is negative if the store would have to shrink, and
        None if the file system does not report its free space.
        """
        store, wal = self._data.store, self._data.log
        space = wal.space(store.engines.directory)
        if space is None:
            return None
        spare = SPARE_SEGMENTS * self._settings.segment_bytes
        log_growth = max(0, self._settings.max_log_bytes + spare - wal.file_bytes)
        free = space.free - spare - spare // UNDER_WAY - log_growth
        free -= store.unflushed_bytes + store.engine.compaction_bytes
        # The reserve for compactions grows with a small store, byte for byte.
        return free // 2 if store.size_bytes < MAX_RESERVE_BYTES else free

    def _spaces(self) -> Iterator[tuple[str, Space]]:
        data = self._data
        for directory in (data.log.directory, data.store.engines.directory):
            space = data.log.space(directory)
            if space is not None:
                yield directory, space

    @property
    def free_bytes(self) -> int | None:
        """The free space under the store when it was last measured; None if unknown."""
        return None if self._free == sys.maxsize else self._free

    def fullest(self) -> tuple[str, Space] | None:
        """
        The directory, of the log or the store, whose disk has the least free space,
        together with that disk's free and total bytes, as last measured.  None if the
        file system does not report them.
        """
        return min(self._measured.items(), key=lambda one: one[1].free, default=None)

    def has_reserve(self, times: int = 1) -> bool:
        """
        Whether the free space is at least `times` the size of the store's unflushed
        data.
        """
        store = self._data.store
        space = self._data.log.space(store.engines.directory)
        return space is None or space.free >= times * store.unflushed_bytes

    def flush_room(self) -> int:
        """
        The bytes by which the store's unflushed data can grow until a flush may no
        longer fit on the disk, as of the last measurement of the free space.
        """
        return self._free - self._data.store.unflushed_bytes

    def is_safe_to_flush(self) -> bool:
        """
        Whether a flush of the store is likely to find enough free space.

        A flush that runs out of space ends the process, and another program may be
        filling the disk.  So the unflushed data must fit even if the free space shrinks
        by twice as much as it did in the last `TREND_TICKS` ticks of the timer.
        """
        lost = max([self._free, *self._recent_free]) - self._free
        return self._free - 2 * lost >= self._data.store.unflushed_bytes

    def needs_flush(self) -> bool:
        """
        Whether the store's unflushed data is large and would take over half of the free
        space.  Deletions on a full disk cause this, because the deleted values are
        copied to the history.
        """
        is_much = self._data.store.unflushed_bytes > self._settings.segment_bytes // 4
        return is_much and not self.has_reserve(2)

    def takes_from_reserve(self, entries: Sequence[Entry]) -> bool:
        """
        Whether `entries` may be written to the log of a full disk.  They may if they
        add no data (deletions, for example) and the store's unflushed data still fits.
        """
        return self.has_reserve() and not any(
            adds_data(decode_command(data)[1])
            for entry in entries
            if entry.type is EntryType.NORMAL
            for data in split_commands(entry.data)
        )

    def check(self) -> None:
        """
        Measure the free space and how long the pending sync of the log has taken, and
        store the findings in `full` and `stalled_for`.  Log when the disk hangs or
        recovers.
        """
        with suppress(DiskFull):
            self.room()
        self._recent_free.append(self._free)
        waited = self._data.log.pending_sync_seconds()
        was_hung, directory = self.is_hung, self._data.log.directory
        self.stalled_for = waited if waited >= self._settings.election_timeout else 0.0
        if self.stalled_for:
            self._slow_ticks_left = SLOW_MEMORY * self._settings.election_ticks
        elif self._slow_ticks_left:
            self._slow_ticks_left -= 1
        if self.is_hung and not was_hung:
            log.error(
                "the disk under {path} has not responded for {seconds:.1f} s: this"
                " member does not campaign until it does",
                path=directory,
                seconds=waited,
            )
        elif was_hung and not self.is_hung:
            log.info("the disk under {path} responds again", path=directory)

    def low_space(self) -> str | None:
        """The text of an alarm if free space is below `--low-space`, otherwise None."""
        bound, fullest = self._settings.low_space_bytes, self.fullest()
        if fullest is None or not bound:
            return None
        directory, space = fullest
        # A large store reserves space for compactions, and may refuse writes while more
        # than `bound` is free.  The alarm must come before that.
        store = self._data.store
        of_store = self._measured.get(store.engines.directory)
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
        """Log when free disk space becomes low, and when there is enough again."""
        if now < self._next_low_space_check:
            return
        self._next_low_space_check = now + SPACE_POLL_SECONDS
        alarm = self.low_space()
        if alarm is not None and not self._is_low:
            log.warn("{alarm}", alarm=alarm)
        elif alarm is None and self._is_low:
            log.info("there is enough space on the disk again")
        self._is_low = alarm is not None
