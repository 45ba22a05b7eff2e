"""
Tracks each of this member's writes from its submission until its outcome is known.
`write_queues` says which is proposed next.

A proposal is queued until a leader accepts it.  Then it is in flight until the entry
that holds it is applied here.  This decides which error its caller gets on a timeout:
that nothing was done, or that the outcome is unknown.

A proposal that was lost with its leader is detected and queued again.  It was accepted
in one term, by the leader of that term only.  Once an entry of a later term is applied,
no further entry of the earlier term will be (paper, section 5.4: leader completeness
and log matching).  So a proposal of the earlier term that is still in flight then was
not applied, and never will be.

Rules:

* conditions that were checked before a proposal was queued are checked again when it
  leaves the queue, also for the next leader;
* a command identifies its proposal by this node's session (random for each start) and a
  sequence number, so that no command of another node or of an earlier run matches it;
* the queues are bounded in number and in bytes; beyond that, proposals are refused.
  Writes of clients can use up only half of the bounds of the others;
* there is one table of proposals, in the order of their sequence numbers; each item
  records whether it is queued, and all counts derive from that;
* a follower forwards a quota of bytes at a time.  The rest stays queued, and so can
  still be refused, or forwarded to the next leader.  A proposal's part of the quota is
  released when its outcome is known here or its time runs out; the whole quota is
  released when the connection or the term changes, or a snapshot replaces the store.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.common.lanes import time_limit
from kvdb.common.tasks import Completion
from kvdb.core.database import DatabaseError, OutcomeUnknown, Unavailable
from kvdb.core.node.writes.backlog import OVERLOAD_SECONDS
from kvdb.core.node.writes.proposal import (
    CLIENT,
    LARGE_UNLOCK,
    OWN,
    QUEUED,
    UNKNOWN,
    UNLOCK,
    Priority,
    Proposal,
    entries_of,
)
from kvdb.core.node.writes.weighing import Weighing
from kvdb.core.node.writes.write_queues import WriteQueues
from kvdb.core.node.writes.write_window import COMMAND_WORK, WriteWindow
from kvdb.core.raft.config import ProposalDropped
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.commands import Command, Outcome
from kvdb.core.telemetry.histogram import Histogram
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

FAILURE_REASONS: Final = (
    "busy",
    "no-space",
    "not-taken",
    "outcome-unknown",
    "stopping",
)
"""The labels under which failed writes are counted.  `busy`: too many writes were
waiting.  `no-space`: a disk was full.  `not-taken`: no leader accepted the write in
time, or before its caller left.  `outcome-unknown`: a leader accepted it, but this
member did not apply it in time.  `stopping`: the node was stopping."""

MAX_WAITING: Final = 65_536
"""The most proposals that one member has queued or in flight.  Further writes of
clients are refused."""

MAX_QUEUED_BYTES: Final = 64 << 20
"""A member refuses further writes of clients once the proposals that no leader has
accepted yet take this many bytes.  A leader adds what it could still take into its
log."""

MAX_PASSED_BYTES: Final = 4 << 20
"""The most bytes of proposals that a follower may have forwarded to its leader without
knowing their outcome: its forwarding quota.  A single proposal may be larger.  The
leader queues up to several times this amount for each follower
(`kvdb.core.node.writes.forwarded_proposals`)."""

SLOW_SHARE: Final = 0.25
"""The share of the timeout after which a proposal that still waits counts as slow."""

HINT: Final = (
    "It may still be applied.  Retry with the same Idempotency-Key, or read back."
)
"""The advice to a client whose write has an unknown outcome."""

_NOT_TAKEN: Final = "no leader accepted the write before its client stopped waiting"


_BOUND_FACTORS: Final = (2, 2, 1.5, 1.5, 1)
"""By priority, the multiple of `MAX_WAITING` and `MAX_QUEUED_BYTES` at which a proposal
is refused, so that writes of a lower priority leave room for those of a higher one."""


@define(slots=True)
class Proposals:
    """
    The writes that this member's clients wait for, from the time they are queued for
    the leader until they are applied.

    @ivar session: a random 64-bit number that identifies this run of this member's
        process.
    @ivar timeout: the most seconds that a caller waits.
    @ivar spare_bytes: returns the bytes that may be queued beyond `max_queued_bytes`.
    @ivar is_unlock: returns whether a client's command must not be shed, or None if
        that is not known yet.
    @ivar is_large: returns whether an unlock deletes many keys.
    @ivar may_refuse: False if no write is held back or has just been shed, so that
        `is_refused` need not be asked.
    @ivar is_slow: whether the oldest proposal had waited for `SLOW_SHARE` of its time
        at the last call of `expire`.
    @ivar queues: the proposals that no leader has accepted yet.
    @ivar passed_bytes: the size of the proposals that were forwarded to the leader and
        count towards the limit on forwarded bytes in flight (`MAX_PASSED_BYTES`).
    @ivar failed: the number of failed proposals, by the reasons in `FAILURE_REASONS`.
    @ivar durations: the time from queueing to applying, sampled for one proposal at a
        time.
    @ivar requeued: the number of proposals queued again because their leader had
        failed.
    """

    session: int
    timeout: float
    clock: IReactorTime
    max_queued_bytes: int = field(default=MAX_QUEUED_BYTES, kw_only=True)
    spare_bytes: Callable[[], int] = field(default=lambda: 0, kw_only=True)
    is_unlock: Callable[[Command], bool | None] = field(
        default=lambda _: False, kw_only=True
    )
    is_large: Callable[[Command], bool] = field(default=lambda _: False, kw_only=True)
    write_window: WriteWindow = field(factory=WriteWindow, kw_only=True)
    may_refuse: bool = field(default=False, init=False)
    is_slow: bool = field(default=False, init=False)
    requeued: int = 0
    passed_bytes: int = 0
    failed: dict[str, int] = field(factory=lambda: dict.fromkeys(FAILURE_REASONS, 0))
    durations: Histogram = field(factory=Histogram)
    _timed_sequence: int = 0
    _timed_since: float = 0.0
    _sequence: int = 0
    _pending: dict[int, Proposal] = field(factory=dict)  # queued or in flight
    queues: WriteQueues = field(init=False)
    _left: list[Proposal] = field(factory=list)  # their callers, before any wait
    _left_at: float = -math.inf  # when the caller of a write last left
    _timed_out_marks: OrderedDict[int, int] = field(factory=OrderedDict)  # by sequence
    _quota_epoch: int = 1  # counts the restarts of `passed_bytes`
    _term: int = 0  # of the last offer
    _unused_work: float = 0.0  # free in the window when the last offer ran out of time
    _overdue_sequence: int = 0  # up to here, unlocks have left the queue `CLIENT`

    def __attrs_post_init__(self) -> None:
        self.queues = WriteQueues(self.write_window)

    def __len__(self) -> int:
        return len(self._pending)

    def pool_use(self) -> PoolUse:
        """
        Return the number of waiting writes, and its limit.  While writes are being
        shed, the limit is what the member has shown that it can serve in time.
        """
        if self.queues.backlog.is_shedding(self.clock.seconds()):
            used = max(len(self._pending), 1)
            return PoolUse(used, used)
        return PoolUse(len(self._pending), MAX_WAITING)

    def next_sequence(self, priority: Priority = CLIENT) -> int:
        """
        Allocate the sequence number for a new proposal.

        @raise Unavailable: too many proposals are waiting.
        """
        if self._is_full(_BOUND_FACTORS[priority]):
            raise self.refusal()
        self._sequence += 1
        return self._sequence

    def _is_full(self, factor: float) -> bool:
        """Whether the waiting proposals have reached `factor` times their bounds."""
        excess = self.queues.queued_bytes - factor * self.max_queued_bytes
        return len(self._pending) >= factor * MAX_WAITING or (
            excess >= 0 and excess >= self.spare_bytes()
        )

    def refusal(self, seconds: float = 0.0) -> Unavailable:
        """
        Count a write that fails because too many are waiting, and return its error.

        @param seconds: the write's timeout, if it is refused because that is too short.
        """
        self.failed["busy"] += 1
        self.queues.backlog.note_shed(self.clock.seconds(), seconds)
        # If hardly any are here, the others wait in the sockets.
        count = len(self._pending) if len(self._pending) > 1 else "too many"
        return Unavailable(
            f"{count} writes are already waiting",
            "Slow down, and retry.",
            limit=Limit.WAITING_WRITES,
        )

    def is_refused(self, now: float, seconds: float) -> bool:
        """
        Whether a client's new write with a timeout of `seconds` would miss its
        deadline, or too many are waiting.
        """
        waited = self.queues.backlog_seconds(now)
        is_late = self.queues.backlog.refuses(
            now, seconds, waited, self.queues.client_work
        )
        return is_late or self._is_full(1)

    def submit(
        self,
        now: float,
        sequence: int,
        data: bytes,
        caller: Completion[Outcome],
        kind: EntryType = EntryType.NORMAL,
        reencode: Callable[[], bytes] | None = None,
        *,
        is_long: bool = False,
        value_bytes: int = 0,
        preceding: Sequence[bytes] = (),
        priority: Priority = CLIENT,
        seconds: float = math.inf,
        work: int = COMMAND_WORK,
        command: Command | None = None,
        weighing: Weighing | None = None,
    ) -> None:
        """
        Queue a proposal.

        @param data: the encoded command or membership change.  It contains the random
            id of this process (`session`) and `sequence`, by which it is recognized
            when it is applied.
        @param caller: gets the outcome once it is applied.
        @param reencode: for `data` that depends on what may change while it is queued:
            encodes the data again whenever it is proposed, or raises the
            `DatabaseError` that the caller gets instead.
        @param is_long: whether the command may take as long to apply as thousands of
            ordinary ones.
        @param value_bytes: how many bytes of `data` are values, which apply quickly.
        @param preceding: encoded short commands that must be applied right before
            `data`, in the same entry.  Their outcomes are not reported.
        @param seconds: how long the caller waits, if that is less than `timeout`.
        @param work: the command's work, apart from its bytes.
        @param command: the command in `data`, if it may be an unlock.
        @param weighing: finds the work of the stored keys that the command touches.
        """
        if reencode is not None or kind is not EntryType.NORMAL:
            priority = OWN  # only there can a proposal have a batch to itself
        elif priority is UNLOCK and command is not None and self.is_large(command):
            priority = LARGE_UNLOCK
        if not self._timed_sequence:
            self._timed_sequence, self._timed_since = sequence, now
        size = len(data)
        one = self._pending[sequence] = Proposal(
            sequence,
            caller,
            now,
            seconds,
            data,
            size,
            kind,
            reencode,
            is_long,
            value_bytes,
            preceding,
            priority,
            work + size,
            command,
            weighing,
        )
        self.queues.add(one)

    def withdraw(self, sequence: int) -> None:
        """
        Note that the caller of a client's write has left.  The write is shed if it has
        to wait, or has had to.
        """
        if sequence in self._pending:
            self._left_at = self.clock.seconds()
        one = self.queues.clients.get(sequence)
        if one is None or one.has_left:
            return
        one.has_left = True
        if sequence <= self.queues.held_back:
            self._shed([one])
        else:
            self._left.append(one)

    def are_callers_leaving(self) -> bool:
        """Whether writes have to wait, and the caller of one has just given up."""
        is_recent = self.clock.seconds() - self._left_at < OVERLOAD_SECONDS
        return self.may_refuse and is_recent

    def hold_back(self) -> None:
        """Note that the queued writes cannot be proposed now, and so have to wait."""
        self.queues.held_back = self._sequence
        if self.queues.clients:
            self.may_refuse = True
        if self._left:
            left, self._left = self._left, []
            self._shed(left)

    def _shed(self, writes: Iterable[Proposal]) -> None:
        """Fail those of `writes` that still wait, but promote any unlocks."""
        is_backlog = self.queues.backlog_seconds(self.clock.seconds()) > 0
        for one in writes:
            if one.mark or one.sequence not in self.queues.clients:
                continue
            if self._go_ahead(one):
                continue
            self._uncount(one)
            del self._pending[one.sequence]
            if one.sequence == self._timed_sequence:
                self._timed_sequence = 0
            if is_backlog:
                one.caller.errback(self.refusal(0.0 if one.has_left else one.seconds))
            else:
                self.failed["not-taken"] += 1
                one.caller.errback(Unavailable(_NOT_TAKEN, "Retry."))

    def _go_ahead(self, one: Proposal) -> bool:
        """Move a client's queued write to a queue of unlocks if it is one."""
        if one.command is None or not self.is_unlock(one.command):
            return False
        self.queues.remove(one)
        one.priority = LARGE_UNLOCK if self.is_large(one.command) else UNLOCK
        self.queues.add(one)
        return True

    def _hasten_unlocks(self, now: float) -> None:
        """
        Promote the unlocks that have waited for half of their timeout.  Behind large
        deletions the window opens so rarely that the last moment could be too late.
        """
        latest = now - self.timeout / 2
        waiting = self.queues.clients.values()
        for one in list(takewhile(lambda one: one.queued_at <= latest, waiting)):
            if one.sequence > self._overdue_sequence:
                self._overdue_sequence = one.sequence
                self._go_ahead(one)

    def offer(
        self,
        propose: Callable[[Sequence[Entry]], None],
        term: int,
        *,
        elsewhere: bool = False,
        link_room: float = math.inf,
    ) -> bool:
        """
        Propose queued proposals in batches, and hold the others back.

        @param propose: accepts a batch, or raises `ProposalDropped`; then this batch
            and all after it stay queued.
        @param term: the term of the leader that accepts the proposals.
        @param elsewhere: whether another member leads, so that no more than
            `MAX_PASSED_BYTES` may be in flight.
        @param link_room: the bytes after which no further write of a client is taken
            (`kvdb.core.node.writes.link_room`).
        @return: whether the time for weighing writes has run out, so that the caller
            must call again in the next turn.
        """
        if term != self._term:
            self.forget_in_flight()
            self._term = term
        quota_epoch = self._quota_epoch if elsewhere else 0
        now, write_window = self.clock.seconds(), self.write_window
        first = self.queues.first_for_window()
        free = 0 if first is None else write_window.free(now, first.seconds)
        # A window that is stalled or trickles grants room only once in a while, and
        # weighing a write must not forfeit that room.
        free, self._unused_work = max(free, self._unused_work), 0.0
        is_over, is_weighing = time_limit(self.clock), False

        def weigh(one: Proposal) -> bool:
            nonlocal is_weighing
            is_weighing = is_weighing or not self._weigh(one, is_over)
            return not is_weighing

        while self.queues.queued_bytes:
            room = MAX_PASSED_BYTES - self.passed_bytes if elsewhere else math.inf
            taken, late = self.queues.next_batch(
                now, room, free, self.passed_bytes > 0, link_room, weigh
            )
            if late:
                self._shed(late)
                continue  # their callers may have changed the queues
            if not taken:
                break
            if taken[0].reencode is not None and not self._reencode(taken[0]):
                continue
            try:
                propose(entries_of(taken))
            except ProposalDropped:
                break
            size, work = self.queues.hand_over(now, taken, term, quota_epoch)
            free -= work
            link_room -= size
            if elsewhere:
                self.passed_bytes += size
        if free <= 0 and self.queues.first_for_window() is not None:
            write_window.note_full(now)
        if is_weighing:
            self._unused_work = free
        self.hold_back()
        return is_weighing

    def _weigh(self, one: Proposal, is_over: Callable[[], bool]) -> bool:
        """Weigh a queued write until `is_over`, and return whether that is complete."""
        assert one.weighing is not None, "a write was weighed twice"
        if is_over():
            return False
        work = one.weighing.advance(self.write_window.size, is_over)
        if work is None:
            return False
        one.weighing = None
        self.queues.add_work(one, work)
        return True

    def forget_in_flight(self) -> None:
        """
        Stop counting the proposals in flight towards the `WriteWindow`, and towards the
        limit on forwarded bytes (`MAX_PASSED_BYTES`), because they may be lost.
        """
        self.write_window.reset()
        self._timed_out_marks.clear()
        self._quota_epoch += 1
        self.passed_bytes = 0

    def _reencode(self, one: Proposal) -> bool:
        """
        Encode a proposal's data again by calling its `reencode`.  If that refuses the
        proposal, remove it, pass the error to its caller, and return False.
        """
        sequence, reencode = one.sequence, one.reencode
        assert reencode is not None, "a proposal that cannot be encoded again"
        try:
            one.data = reencode()
        except DatabaseError as error:
            del self._pending[sequence]
            self._uncount(one)
            if sequence == self._timed_sequence:
                self._timed_sequence = 0
            one.caller.errback(error)
            return False
        self.queues.queued_bytes += len(one.data) - one.size
        one.size = len(one.data)
        return True

    def settle(self, session: int, sequence: int, outcome: Outcome) -> None:
        """
        Pass the outcome of an applied command to its caller, if this process proposed
        the command.  `session` is the random id of the proposing process, and
        `sequence` is the number that it gave the proposal.
        """
        if session == self.session:
            if sequence == self._timed_sequence:
                self._timed_sequence = 0
                self.durations.observe(self.clock.seconds() - self._timed_since)
            waiting = self._pending.pop(sequence, None)
            if waiting is None:
                mark = self._timed_out_marks.pop(sequence, 0)
            else:
                mark = waiting.mark
            self.write_window.note_done(mark)
            if waiting is not None:
                self._uncount(waiting)
                waiting.caller.callback(outcome)

    def applied(self, size: int, commands: int, seconds: float) -> None:
        """
        Take note that the store has spent `seconds` on `commands` of `size` bytes in
        all, after these were settled.
        """
        work = commands * COMMAND_WORK + size
        self.write_window.applied(self.clock.seconds(), work, seconds)

    def _uncount(self, waiting: Proposal) -> None:
        """
        Take a proposal out of its queue if no leader has accepted it yet, and otherwise
        out of the bytes forwarded to the leader (`passed_bytes`).
        """
        if waiting.term == QUEUED:
            self.queues.remove(waiting)
        elif waiting.quota_epoch == self._quota_epoch:
            self.passed_bytes -= waiting.size

    def applied_term(self, term: int) -> None:
        """
        Queue again the proposals that leaders before `term` accepted.  Call this when
        an entry of `term` was applied, which proves that they will never be applied.
        """
        before = self.requeued
        for waiting in self._pending.values():
            if QUEUED < waiting.term < term:
                self._uncount(waiting)
                waiting.term = QUEUED
                self.requeued += 1
                self.queues.add(waiting)
        if self.requeued > before:
            self.queues.restore_order()

    def forget_outcomes(self) -> None:
        """
        Mark the outcome of every proposal in flight as unknown, after a snapshot has
        replaced the store.  The snapshot may include their effects, so proposing them
        again could apply them twice.
        """
        self.forget_in_flight()
        for waiting in self._pending.values():
            if waiting.term != QUEUED:
                waiting.term = UNKNOWN

    def expire(self, now: float, why: Unavailable) -> None:
        """
        Fail the proposals whose time has run out.

        @param why: the error for proposals that no leader has accepted.  The others
            fail with `OutcomeUnknown`.
        """
        if not (self.queues.clients or self.queues.backlog.is_shedding(now)):
            self.may_refuse = False
        self._hasten_unlocks(now)
        oldest = next(iter(self._pending.values()), None)
        waited = 0.0 if oldest is None else now - oldest.queued_at
        self.is_slow = waited > SLOW_SHARE * self.timeout
        late = []
        for sequence, waiting in self._pending.items():
            # All have the same timeout, so the oldest comes first.
            if waiting.queued_at + self.timeout > now:
                break
            late.append((sequence, waiting))
        for sequence, waiting in late:
            if self._pending.pop(sequence, None) is None:
                continue  # an earlier caller's errback has caused `refuse_all`
            self._uncount(waiting)
            queued = waiting.term == QUEUED
            if not queued:
                # It is still in the log, and so stays in the window.
                self._timed_out_marks[sequence] = waiting.mark
                if len(self._timed_out_marks) > MAX_WAITING:
                    self._timed_out_marks.popitem(last=False)
            self._count_failure(sequence, "not-taken" if queued else "outcome-unknown")
            waiting.caller.errback(self._error(waiting, why))

    def refuse_all(self, why: Unavailable) -> None:
        """
        Fail the queued proposals with `why`, and those in flight with `OutcomeUnknown`.
        """
        waiting, self._pending = self._pending, {}
        self.queues.clear()
        self.passed_bytes = 0
        for sequence, one in waiting.items():
            self._count_failure(sequence, "stopping")
            one.caller.errback(self._error(one, why))

    def _count_failure(self, sequence: int, why: str) -> None:
        self.failed[why] += 1
        if sequence == self._timed_sequence:
            self._timed_sequence = 0

    def _error(self, waiting: Proposal, why: Unavailable) -> DatabaseError:
        if waiting.term != QUEUED:
            return OutcomeUnknown(
                f"the write was not confirmed within {self.timeout:g} s", HINT
            )
        return why.again()
