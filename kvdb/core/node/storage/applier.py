"""
The apply thread: applies committed entries to the store, in order and in slices.

::

    Pump --submit--> entries --apply_slices-> store --outcomes--> proposals, reads
                                               `--responses--> the core

Rules:

* applying runs in a lane (`kvdb.common.lanes`), however many events call for it in one
  turn.  A slice ends when its time is used up, also within an entry
  (`kvdb.core.store.applying.preparation`), and at the latest after `APPLY_SLICE_BYTES`
  or `APPLY_SLICE_CHANGES`: no response to an append, and no heartbeat, waits for a long
  apply;
* a store that lags gets more slices and time in a turn.  Every renewal of a lease waits
  for it, and with one slice the lanes of a flood would leave it ever further behind.
  The watches' bounds for one turn then hold for each slice.  The lag counts from when
  the core hands entries over, so a backlog of long values may not show as one;
* reads are released in a lane, since one entry can release any number of them;
* a membership change is durable before the next entry is acted upon
  (`LogWriter.remember`);
* clients get their responses once an entry is applied, those of a slice together.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.common.lanes import LANE_SECONDS, Lane, time_limit
from kvdb.core.database import BatchListener
from kvdb.core.node.reads import Reads
from kvdb.core.node.writes.proposals import Proposals
from kvdb.core.node.writes.write_window import TOLERATED_SECONDS
from kvdb.core.raft.messages import Entry, EntryType, Message
from kvdb.core.store.store import Settled, Store
from kvdb.core.telemetry.histogram import Histogram

APPLY_SLICE_BYTES: Final = 128 << 10
"""The bytes of entries after which the applier ends a slice, so that network events
are not delayed.  A slice begins at least one entry, whatever its size."""

APPLY_SLICE_CHANGES: Final = 512
"""The number of commands and of changed or compared engine records after which the
applier ends a slice.  With short values, this number determines how long a slice
takes, not the bytes."""

CATCH_UP_SECONDS: Final = 5 * LANE_SECONDS
"""How long a store that lags may apply in one turn of the reactor: as long as the five
lanes of clients together.  It gets at most half a tick, so that no heartbeat is
missed, but never less than a store that keeps up."""

MAX_CATCH_UP_SLICES: Final = 16
"""The most slices that a store that lags applies in a row, however quick they are."""


@define(slots=True, eq=False)
class Applier:
    """
    Applies committed entries to the store, and completes the requests that waited for
    them.

    @ivar apply_change: applies a membership entry.
    @ivar deliver: sends the Raft core its acknowledgements for a message in `queue`,
        once all entries in the message are applied.
    @ivar applied: receives the applied entries, and the number of commands in them.
    @ivar remember: makes the commit index durable after a membership change.
    @ivar tick: the seconds between two ticks of Raft's timer.
    @ivar listeners: notified before and after several requests are completed in a row,
        so that their responses can be sent together.
    @ivar queue: the Raft core's messages whose entries are yet to be applied.
    @ivar latency: a histogram of the time that the store took to apply each batch of
        entries.
    """

    store: Store
    proposals: Proposals
    reads: Reads
    clock: IReactorTime
    apply_change: Callable[[Entry], Settled]
    remember: Callable[[], None]
    deliver: Callable[[Sequence[Message]], None]
    applied: Callable[[Sequence[Entry], int], None]
    tick: float
    listeners: list[BatchListener] = field(factory=list)
    latency: Histogram = field(factory=Histogram)
    queue: deque[Message] = field(factory=deque)
    _queued_at: deque[float] = field(factory=deque)  # for each message of `queue`
    _term: int = 0
    _applying: Lane = field(init=False)
    _releasing: Lane = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._applying, self._releasing = Lane(self.clock), Lane(self.clock)
        # The store has no clock of its own.
        self.store.time_limit = partial(time_limit, self.clock)

    def submit(self, message: Message) -> None:
        """Queue the committed entries in a message from the Raft core to be applied."""
        self.queue.append(message)
        self._queued_at.append(self.clock.seconds())

    def apply_slices(self, can_apply: Callable[[], bool]) -> None:
        """
        Apply as many queued entries to the store as this reactor turn allows.  The
        caller must call again in a later turn while `queue` is not empty.

        @param can_apply: whether the store still takes entries after a slice.
        """
        now, seconds, slices = self.clock.seconds(), LANE_SECONDS, 1
        # The write window corrects a shorter lag by admitting fewer writes.  Catching
        # up sooner could keep it open, so that requests pile up and are not shed.
        if now - self._queued_at[0] > TOLERATED_SECONDS:
            seconds = max(seconds, min(CATCH_UP_SECONDS, self.tick / 2))
            slices = MAX_CATCH_UP_SLICES
        self._applying.seconds = seconds
        deadline = now + seconds  # the lane alone may grant its time twice
        while not self._applying.is_over():
            self._apply_slice()
            slices -= 1
            if not (slices and self.queue and can_apply()):
                break
            if self.clock.seconds() >= deadline:
                break

    def _apply_slice(self) -> None:
        message = self.queue[0]
        entries = message.entries
        # Skip entries that an installed snapshot already covers.
        start = max(0, self.store.applied_index + 1 - entries[0].index)
        end, size = start, 0
        while end < len(entries) and size < APPLY_SLICE_BYTES:
            size += entries[end].size
            end += 1
        if start < end:
            self._apply(entries[start:end])
        if self.store.applied_index >= entries[-1].index:
            self.queue.popleft()
            self._queued_at.popleft()
            self.deliver(message.responses)
        self.release_reads()

    def release_reads(self) -> None:
        """
        Complete each waiting linearizable read for which the store has now applied the
        log up to the commit index that the leader returned.
        """
        if self.reads.confirmed:
            for listener in self.listeners:
                listener.begin_batch()
            lane = self._releasing
            if not self.reads.applied_to(self.store.applied_index, lane.is_over):
                lane.wait(self)
            for listener in self.listeners:
                listener.end_batch()

    def next_turn(self) -> None:
        """Complete more of the reads for which an earlier turn had no time."""
        self.release_reads()

    def _apply(self, entries: Sequence[Entry]) -> None:
        store = self.store
        before = store.applied_index
        start = commands = 0
        for position, entry in enumerate(entries):
            if entry.type is EntryType.NORMAL:
                continue
            commands += self._apply_normal(entries[start:position])
            if store.applied_index < entry.index - 1:
                break  # the store has done enough for this turn
            settled = self.apply_change(entry)
            self.remember()
            self.proposals.settle(*settled)
            start = position + 1
        else:
            commands += self._apply_normal(entries[start:])
        if store.applied_term > self._term:
            self._term = store.applied_term
            # Proposals accepted in earlier terms can no longer commit: queue them
            # again.
            self.proposals.applied_term(self._term)
        if store.applied_index > before:
            self.applied(entries[: store.applied_index - before], commands)

    def _apply_normal(self, entries: Sequence[Entry]) -> int:
        """
        Apply entries that hold commands, and return the number of commands applied.
        """
        if not entries:
            return 0
        begun, before = self.clock.seconds(), self.store.applied_index
        settled = self.store.apply(entries, APPLY_SLICE_CHANGES)
        seconds = self.clock.seconds() - begun
        self.latency.observe(seconds)
        settle = self.proposals.settle
        for listener in self.listeners:
            listener.begin_batch()
        for session, sequence, outcome in settled:
            settle(session, sequence, outcome)
        for listener in self.listeners:
            listener.end_batch()
        size = 0
        for entry in entries[: self.store.applied_index - before]:
            size += entry.size
        self.proposals.applied(size, len(settled), seconds)
        return len(settled)
