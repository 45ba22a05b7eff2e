"""
A congestion window for writes: how much a member may have proposed and not yet applied.

Whatever is in the log must be applied, and nothing can overtake it.  So a member keeps
only a short time of work there, and its other writes wait where they can still be
dropped, refused or overtaken (`kvdb.core.node.writes.proposals`).

One batch at a time is timed from its proposal until it is applied, and the window is
scaled so that this latency meets a target::

    window = work in flight * target / latency
    target = max(tolerated latency, BASE_LATENCIES * base latency + QUEUE_SECONDS)

The base latency is what disks and links add to a write that meets no queue, like the
minimum round-trip time of a delay-based TCP.  Under load it is hard to tell from the
queueing delay at a link of low bandwidth.  An estimate that is too low refuses a light
load, and one that is too high lets the queue grow without bound.  So a latency that
endangers no lease is tolerated whatever its cause, and only a high base latency raises
the target beyond that.

Rules:

* The base latency is at least this member's own sync.  It is more only if a write has
  waited while the cluster applied little, or was the member's first.  A member that
  mistook the others' load for base latency would enlarge its window, and so would they,
  in a feedback loop.
* The base latency is at most the latency of the last write, so a pause is forgotten.
* The rate is assumed to be high until a measurement shows otherwise, so that a burst
  on slow disks needs no more commits than it would without a window.  It is never
  higher than the rate at which this member's store applies, which shows much sooner.
* A member may always have `QUEUE_SECONDS` of what the whole cluster is applying.
  Otherwise the load of others would starve a member whose commits take a little longer.
* Proposals are applied in the order in which they were sent.  So one that is applied
  takes all earlier ones out of the window, which are applied or lost.
* The window only decides when a write is proposed.  Whether a write that has left the
  window was applied stays unknown.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import define

COMMAND_WORK: Final = 8 << 10
"""The work of one short command.  Work is measured in bytes, and so many bytes of a
value cost a cluster about as much as a command does."""

QUEUE_SECONDS: Final = 0.1
"""The seconds of work that a member may always have in the log, beyond what fills the
pipeline."""

BASE_LATENCIES: Final = 2.5
"""The base latencies that fill the pipeline.  A write that has just missed a sync waits
for two, and syncs vary."""

TOLERATED_SECONDS: Final = 0.75
TOLERATED_SHARE: Final = 0.25
"""The tolerated latency is this share of the writes' timeout, but at most
`TOLERATED_SECONDS`.  In an overload, a lease renewal may wait so long in the log."""

CPU_PER_APPLY: Final = 4
"""A write costs a member about this many times the CPU time of applying it.  That time
is neither base latency nor tolerated, because a wait for the CPU is a queue."""

ASSUMED_RATE: Final = 5000 * COMMAND_WORK
"""The work per second that a member expects of its cluster when a load begins."""

SMALLEST_WINDOW: Final = 16 * COMMAND_WORK
"""The work that a member may have in flight, however slow its disks and links are."""

TRICKLE_SECONDS: Final = 0.1
"""While requests wait unread in the sockets' buffers, writes are throttled to one
`SMALLEST_WINDOW` in this time.  The throttle also ends after it, unless renewed."""

LIGHT_WORK: Final = 2 * SMALLEST_WINDOW
LIGHT_BATCH_WORK: Final = 256 * COMMAND_WORK
"""A batch with at most this work in flight is a sample of the base latency if it has
met no queue: at most `LIGHT_WORK`, of all members together, was applied before it.
Unless the window was full, half of the cluster's usual throughput counts as none."""

MAX_GROWTH: Final = 4
"""One measurement enlarges the window to at most this many times the work in flight."""

REMEMBERED_SECONDS: Final = 10.0
"""For how long after its window was full a member keeps to a rate that it has measured.
The next load may be of another kind, so it then assumes `ASSUMED_RATE` again."""

MAX_BASE_SECONDS: Final = 2.0
"""The longest base latency that enlarges the window.  A disk that hangs once must not
admit many seconds of work."""

SHORTEST_STALL_SECONDS: Final = 0.5
LONGEST_STALL_SECONDS: Final = 5.0
"""Proposals are stalled if none is applied for twice their recent latency, but at least
for `SHORTEST_STALL_SECONDS` and at most for this many seconds."""


@define(slots=True)
class _Timed:
    """
    The batch whose latency is being measured.

    @ivar start, end: the values of `WriteWindow.sent` before and after it.
    @ivar in_flight: the work that this member had in flight with it.
    @ivar is_limited: whether the window had just been full at its proposal.
    @ivar work_ahead: the work of all members that has been applied since its proposal.
    @ivar apply_seconds: the time that the store has been busy since then.
    """

    start: int
    end: int
    proposed_at: float
    in_flight: int
    is_limited: bool
    work_ahead: int = 0
    apply_seconds: float = 0.0


@define(slots=True, eq=False)
class WriteWindow:
    """
    Measures how quickly this member's proposals are applied, and says how much more it
    may propose.  Only its own methods change its attributes.

    @ivar sync_seconds: returns how long a sync of this member's log takes at present.
    @ivar sent: the work of all proposals so far.  A proposal's *mark* is the value that
        includes it.
    @ivar done: the highest mark of a proposal that was applied, or no longer counts.
    @ivar latency: the recent seconds from a proposal until it is applied.
    @ivar throughput: the recent work per second of this member's proposals.
    """

    sync_seconds: Callable[[], float] = lambda: 0.0
    sent: int = 0
    done: int = 0
    latency: float = 0.0
    throughput: float = ASSUMED_RATE
    _rate: float = ASSUMED_RATE
    _apply_rate: float = math.inf
    _apply_work: int = 0  # since `_apply_rate` was last measured
    _apply_seconds: float = 0.0
    _cluster_rate: float = 0.0  # the recent work per second of all members
    _base: float = 0.0
    _patience: float = 0.0  # the most time of a write since the last measurement
    _timed: _Timed | None = None
    _full_at: float = -math.inf
    _noted_done: int = 0
    _applied_at: float = -math.inf  # a proposal of this member
    _quiet_since: float = 0.0  # nothing was applied since, although some is in flight
    _extra_batch_at: float = -math.inf
    _long_entry_at: float = -math.inf
    _committing_since: float = math.inf
    _trickles_until: float = -math.inf
    _trickled_at: float = -math.inf

    def note_pile_up(self, now: float, is_piling_up: bool) -> None:
        """Throttle the writes while requests wait unread in the sockets' buffers."""
        self._trickles_until = now + TRICKLE_SECONDS if is_piling_up else -math.inf

    def is_trickling(self, now: float) -> bool:
        """Whether writes are throttled, so that unread requests get the CPU."""
        return now < self._trickles_until

    @property
    def _stall_seconds(self) -> float:
        return min(max(SHORTEST_STALL_SECONDS, 2 * self.latency), LONGEST_STALL_SECONDS)

    @property
    def _pipeline_seconds(self) -> float:
        return BASE_LATENCIES * self._base + QUEUE_SECONDS

    @property
    def size(self) -> float:
        """The work that this member may have in flight."""
        size = min(self._rate, self._apply_rate) * self._pipeline_seconds
        # Even a few commands are a long queue if each deletes many keys.
        least = min(SMALLEST_WINDOW, 2 * self._apply_rate * QUEUE_SECONDS)
        return max(size, self._cluster_rate * QUEUE_SECONDS, least)

    @property
    def in_flight(self) -> int:
        """The work that this member has proposed, and has not yet applied."""
        return self.sent - self.done

    def free(self, now: float, seconds: float) -> float:
        """
        Return the work that may be proposed now.  The last write may exceed it.

        @param seconds: the timeout of the next write.
        """
        self._patience = max(self._patience, seconds)
        size = self.size
        free = size - self.in_flight
        if free <= 0:
            stall = self._stall_seconds
            if self._long_entry_at > self._quiet_since:
                stall = LONGEST_STALL_SECONDS  # that entry explains the silence
            if now - max(self._quiet_since, self._extra_batch_at) < stall:
                return 0
            # What is in flight may be lost, and only a later proposal can show that.
            self._extra_batch_at, free = now, size
        if self.is_trickling(now):
            if now - self._trickled_at < TRICKLE_SECONDS:
                return 0
            self._trickled_at, free = now, SMALLEST_WINDOW
        return free

    def note_full(self, now: float) -> None:
        """Record that the window is holding writes back."""
        self._full_at = now

    def proposed(self, now: float, work: int) -> None:
        """Count a batch of so much `work`."""
        if self.sent == self.done:
            self._quiet_since = now
        start, self.sent = self.sent, self.sent + work
        if self._timed is None:
            is_limited = now - self._full_at <= self._stall_seconds
            self._timed = _Timed(start, self.sent, now, self.in_flight, is_limited)

    def note_done(self, mark: int) -> None:
        """Take the proposal with this `mark` and all earlier ones out of the window."""
        self.done = max(self.done, mark)

    def applied(self, now: float, work: int, apply_seconds: float) -> None:
        """
        Take note of applied entries, after `note_done` for their proposals.

        @param work: the work in those entries, whichever member proposed it.
        @param apply_seconds: the time that the store has taken for them.
        """
        before, self._noted_done = self._noted_done, self.done
        # Only the proposer knows the operations in a transaction, which `work` omits.
        self._measure_store(max(work, self.done - before), apply_seconds)
        if not work:  # the store has paused in the middle of an entry
            self._long_entry_at = now
        if self.done > before:
            if now - self._quiet_since > self._stall_seconds:
                self._committing_since = now  # the gap may have been an outage
            else:
                self._committing_since = min(self._committing_since, now)
            self._applied_at = self._quiet_since = now
        if (timed := self._timed) is None:
            return
        seconds = max(now - timed.proposed_at, 1e-6)
        timed.apply_seconds += apply_seconds
        if self.done <= timed.start:
            timed.work_ahead += work
        elif before <= timed.start:
            self._measure_base(timed, seconds)
        if self.done >= timed.end:
            self._timed = None
            self._measure_rate(timed, seconds, now)

    def _measure_store(self, work: int, seconds: float) -> None:
        """Take note that the store has applied `work` in `seconds`."""
        self._apply_work += work
        self._apply_seconds += seconds
        if self._apply_seconds < QUEUE_SECONDS:
            at_least = self._apply_work / QUEUE_SECONDS
            self._apply_rate = max(self._apply_rate, at_least)
        elif work:  # otherwise the store is in the middle of an entry
            self._apply_rate = self._apply_work / self._apply_seconds
            self._apply_work, self._apply_seconds = 0, 0.0

    def _measure_base(self, timed: _Timed, seconds: float) -> None:
        """Take note that the first write of a batch took `seconds` to commit."""
        before = self._pipeline_seconds
        if timed.is_limited:
            # A flood's throughput varies, and its batches take long to cross a link.
            is_idle = max(timed.work_ahead, timed.in_flight) <= LIGHT_WORK
        else:
            usual_work = self._cluster_rate * seconds
            is_idle = timed.work_ahead <= max(LIGHT_WORK, usual_work / 2)
        is_first = not self.latency  # a member that starts under load has no better one
        if (is_idle or is_first) and timed.in_flight <= LIGHT_BATCH_WORK:
            self._base = seconds - CPU_PER_APPLY * timed.apply_seconds
        base = max(self._base, self.sync_seconds())
        self._base = min(base, seconds, MAX_BASE_SECONDS)
        if timed.is_limited:
            # Otherwise one slow sync would let many seconds of a flood into the log.
            self._rate *= min(1.0, before / self._pipeline_seconds)

    def _measure_rate(self, timed: _Timed, seconds: float, now: float) -> None:
        """Adapt the window to a batch whose last write was applied after `seconds`."""
        self.latency += (seconds - self.latency) / 2
        self.throughput += (timed.in_flight / seconds - self.throughput) / 2
        weight = min(1.0, seconds / QUEUE_SECONDS)
        self._cluster_rate += weight * (timed.work_ahead / seconds - self._cluster_rate)
        patience, self._patience = self._patience or math.inf, 0.0
        tolerated = min(TOLERATED_SECONDS, TOLERATED_SHARE * patience)
        tolerated -= CPU_PER_APPLY * timed.apply_seconds
        target = max(tolerated, self._pipeline_seconds)
        size = timed.in_flight * min(target / seconds, MAX_GROWTH)
        rate = size / self._pipeline_seconds
        if seconds > self._pipeline_seconds:
            self._rate = rate
        elif now - self._full_at > REMEMBERED_SECONDS:
            self._rate = max(self._rate, rate, ASSUMED_RATE)
        else:
            self._rate = max(self._rate, rate)

    def reset(self) -> None:
        """
        Stop counting what is in flight, because it may have been lost with a leader, a
        connection or the store that a snapshot has replaced.
        """
        self.done = self._noted_done = self.sent
        self._timed, self._committing_since = None, math.inf

    def is_committing(self, now: float) -> bool:
        """Whether this member's proposals are being applied, with the same leader."""
        is_recent = now - self._applied_at <= self._stall_seconds
        return is_recent and self._committing_since <= now

    def seconds_committing(self, now: float, since: float) -> float:
        """
        Return for how much of the time after `since` this member's proposals were
        applied without a stall.  It is 0 during and after an election or an outage.
        """
        if not self.is_committing(now):
            return 0.0
        return max(0.0, self._applied_at - max(since, self._committing_since))
