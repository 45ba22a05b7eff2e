"""
Writes on their way through the log.

A proposal is queued until a leader accepts it.  Then it is in flight until the entry
that holds it is applied here.  This decides which error its caller gets on a timeout:
that nothing was done, or that the outcome is unknown.

A proposal that was lost with its leader is detected and queued again.  It was accepted
in one term, by the leader of that term only.  Once an entry of a later term is applied,
no further entry of the earlier term will be (paper, section 5.4: leader completeness
and log matching).  So a proposal of the earlier term that is still in flight then was
not applied, and never will be.

What is in the log must be applied, and nothing can overtake it.  So writes beyond the
cluster's capacity wait here, in one of four queues::

    RENEWAL  renewals of leases ------------------------------------.
    OWN      the member's own commands, and what must not be shed ---+--> batches
    RELEASE  releases that were not shed --.                         |
    CLIENT   all other writes -------------+--> within the window --'

A write in the last queue is *shed*, which fails it without any effect, if its caller
has left or if it cannot finish in time.

Rules:

* only a write that was held back is shed, or one that arrives behind a backlog
  (`kvdb.node.writes.backlog`);
* a release (`kvdb.node.writes.write_kinds`) is not shed but moves to the queue
  `RELEASE`, and a write that has been in flight is never shed;
* each queue keeps its order, and the writes of clients get half of every batch;
* conditions that were checked before a proposal was queued are checked again when it
  leaves the queue, also for the next leader;
* a command identifies its proposal by this node's session (random for each start) and a
  sequence number, so that no command of another node or of an earlier run matches it;
* proposals made together share as few entries as possible: an entry is expensive for
  the core, the log and the network, a command in it is cheap; but one that may concern
  many keys has an entry to itself, since only then can it be prepared in slices;
* the queues are bounded in number and in bytes; beyond that, proposals are refused.
  Writes of clients can use up only half of the bounds of the others;
* there is one table of proposals, in the order of their sequence numbers; each item
  records whether it is queued, and all counts derive from that;
* a follower forwards a window of bytes at a time.  The rest stays queued, and so can
  still be refused, or forwarded to the next leader.  A proposal's part of the window is
  released when its outcome is known here or its time runs out; the whole window is
  released when the connection or the term changes, or a snapshot replaces the store.
"""

from __future__ import annotations

import enum
import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.database import Completion, DatabaseError, OutcomeUnknown, Unavailable
from kvdb.node.writes.backlog import OVERLOAD_SECONDS, Backlog
from kvdb.node.writes.write_window import COMMAND_WORK, WriteWindow
from kvdb.raft.config import ProposalDropped
from kvdb.raft.messages import Entry, EntryType
from kvdb.store.codecs.command_codec import join_commands
from kvdb.store.commands import Command, Outcome
from kvdb.telemetry.histogram import Histogram
from kvdb.telemetry.limits import Limit
from kvdb.telemetry.pools import PoolUse

_QUEUED: Final = 0
"""The value of a proposal's `term` while no leader has accepted the proposal."""
_UNKNOWN: Final = 2**64
"""The value of a proposal's `term` if a snapshot replaced the store while the proposal
was in flight, so that it is unknown whether it was applied.  Only proposals of earlier
terms are retried, and this value exceeds every real term, so the proposal is never
applied twice."""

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
knowing their outcome: its flow-control window.  A single proposal may be larger.  The
leader queues up to several times this amount for each follower
(`kvdb.node.writes.forwarded_proposals`)."""

MAX_BATCH_BYTES: Final = 1 << 20
"""The most bytes of entries proposed in one batch.  A single entry may be larger."""

GATHERED_ENTRY_BYTES: Final = 8 << 10
"""The most bytes of commands that share one log entry; a single command may be larger.
This is enough to make the overhead of an entry small, and little enough that applying
the entry blocks the reactor only briefly.  Bytes of values count less; see
`VALUE_DISCOUNT`."""

VALUE_DISCOUNT: Final = 8
"""How many bytes of a value count as one towards `GATHERED_ENTRY_BYTES`.  Applying a
command only copies its values, whereas its other bytes stand for operations."""

HINT: Final = (
    "It may still be applied.  Retry with the same Idempotency-Key, or read back."
)
"""The advice to a client whose write has an unknown outcome."""

_NOT_TAKEN: Final = "no leader accepted the write before its client stopped waiting"


class Priority(enum.IntEnum):
    """The queue in which a proposal waits.  Lower numbers go first."""

    RENEWAL = 0
    OWN = 1
    RELEASE = 2
    CLIENT = 3


RENEWAL: Final = Priority.RENEWAL
OWN: Final = Priority.OWN
RELEASE: Final = Priority.RELEASE
CLIENT: Final = Priority.CLIENT

_BOUND_FACTORS: Final = (2, 2, 1.5, 1)
"""By priority, the multiple of `MAX_WAITING` and `MAX_QUEUED_BYTES` at which a proposal
is refused, so that no flood takes the room of what goes before it."""


@define(slots=True, eq=False)
class _Proposal:
    """
    A write or membership change whose caller waits for its outcome.

    @ivar queued_at: when it was submitted, from which the member's timeout counts.
    @ivar seconds: the time from then until its caller or the member gives up.
    @ivar data, size: the encoded command or membership change, and its length.
    @ivar renew: if not None, a function that validates the proposal and encodes `data`
        again each time it is about to be handed to a leader.
    @ivar is_long: whether the command may be slow to apply, and so gets its own entry.
    @ivar value_bytes: how many bytes of `data` count less towards the size of an entry.
    @ivar preceding: encoded short commands that go before `data` in the same entry.
    @ivar work: what it takes of the `WriteWindow`.
    @ivar command: the command, if it may be a release.
    @ivar has_left: whether its caller has left.
    @ivar mark: its position in the `WriteWindow`; 0 if it has never been in flight.
    @ivar term: the term whose leader accepted the proposal; `_QUEUED` if none has yet;
        or `_UNKNOWN` if the outcome can no longer be determined.
    @ivar window: 0 unless the proposal was forwarded to the leader.  A follower limits
        the bytes that it has forwarded and restarts that count at times, such as after
        reconnecting; this number says which count includes the proposal.
    """

    sequence: int
    caller: Completion[Outcome]
    queued_at: float
    seconds: float
    data: bytes
    size: int
    kind: EntryType
    renew: Callable[[], bytes] | None
    is_long: bool
    value_bytes: int
    preceding: Sequence[bytes]
    priority: Priority
    work: int
    command: Command | None
    has_left: bool = False
    mark: int = 0
    term: int = _QUEUED
    window: int = 0


@define(slots=True)
class Proposals:
    """
    The writes that this member's clients wait for, from the time they are queued for
    the leader until they are applied.

    @ivar session: a random 64-bit number that identifies this run of this member's
        process.
    @ivar timeout: the most seconds that a caller waits.
    @ivar spare_bytes: returns the bytes that may be queued beyond `max_queued_bytes`.
    @ivar is_release: returns whether a client's command must not be shed, or None if
        that is not known yet.
    @ivar may_refuse: False if no write is held back or has just been shed, so that
        `is_refused` need not be asked.
    @ivar queued_bytes: the size of the proposals that no leader has accepted yet.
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
    is_release: Callable[[Command], bool | None] = field(
        default=lambda _: False, kw_only=True
    )
    write_window: WriteWindow = field(factory=WriteWindow, kw_only=True)
    may_refuse: bool = field(default=False, init=False)
    requeued: int = 0
    queued_bytes: int = 0
    passed_bytes: int = 0
    failed: dict[str, int] = field(factory=lambda: dict.fromkeys(FAILURE_REASONS, 0))
    durations: Histogram = field(factory=Histogram)
    _timed_sequence: int = 0
    _timed_since: float = 0.0
    _sequence: int = 0
    _queue: dict[int, _Proposal] = field(factory=dict)
    _queues: tuple[OrderedDict[int, _Proposal], ...] = field(init=False)  # by priority
    _clients: OrderedDict[int, _Proposal] = field(factory=OrderedDict)
    _client_work: int = 0  # in `_clients`
    _held_back: int = 0  # the writes up to this sequence number have had to wait
    _left: list[_Proposal] = field(factory=list)  # their callers, before any wait
    _left_at: float = -math.inf  # when the caller of a write last left
    _timed_out_marks: OrderedDict[int, int] = field(factory=OrderedDict)  # by sequence
    _backlog: Backlog = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._queues = OrderedDict(), OrderedDict(), OrderedDict(), self._clients
        self._backlog = Backlog(self.write_window)

    _window: int = 1
    _window_term: int = 0

    def __len__(self) -> int:
        return len(self._queue)

    def pool_use(self) -> PoolUse:
        """
        Return the number of waiting writes, and its limit.  While writes are being
        shed, the limit is what the member has shown that it can serve in time.
        """
        if self._backlog.is_overloaded(self.clock.seconds()):
            used = max(len(self._queue), 1)
            return PoolUse(used, used)
        return PoolUse(len(self._queue), MAX_WAITING)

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
        excess = self.queued_bytes - factor * self.max_queued_bytes
        return len(self._queue) >= factor * MAX_WAITING or (
            excess >= 0 and excess >= self.spare_bytes()
        )

    def refusal(self, seconds: float = 0.0) -> Unavailable:
        """
        Count a write that fails because too many are waiting, and return its error.

        @param seconds: the time that the write had in all, if that was too little.
        """
        self.failed["busy"] += 1
        self._backlog.note_shed(self.clock.seconds(), seconds)
        # If hardly any are here, the others wait in the sockets.
        count = len(self._queue) if len(self._queue) > 1 else "too many"
        return Unavailable(
            f"{count} writes are already waiting",
            "Slow down, and retry.",
            limit=Limit.WAITING_WRITES,
        )

    def is_refused(self, now: float, seconds: float) -> bool:
        """
        Whether a new write of a client that has `seconds` cannot finish in time, or too
        many are waiting.
        """
        waited = self._backlog_seconds(now)
        is_late = self._backlog.refuses(now, seconds, waited, self._client_work)
        return is_late or self._is_full(1)

    def _backlog_seconds(self, now: float) -> float:
        """
        Return for how long the first write of a client has been held back while this
        member was committing.
        """
        first = next(iter(self._clients.values()), None)
        if first is None or first.sequence > self._held_back:
            return 0.0
        return self.write_window.seconds_committing(now, first.queued_at)

    def submit(
        self,
        now: float,
        sequence: int,
        data: bytes,
        caller: Completion[Outcome],
        kind: EntryType = EntryType.NORMAL,
        renew: Callable[[], bytes] | None = None,
        *,
        is_long: bool = False,
        value_bytes: int = 0,
        preceding: Sequence[bytes] = (),
        priority: Priority = CLIENT,
        seconds: float = math.inf,
        work: int = COMMAND_WORK,
        command: Command | None = None,
    ) -> None:
        """
        Queue a proposal.

        @param data: the encoded command or membership change.  It contains the random
            id of this process (`session`) and `sequence`, by which it is recognized
            when it is applied.
        @param caller: gets the outcome once it is applied.
        @param renew: for `data` that depends on what may change while it is queued:
            encodes the data again whenever it is proposed, or raises the
            `DatabaseError` that the caller gets instead.
        @param is_long: whether the command may take as long to apply as thousands of
            ordinary ones.
        @param value_bytes: how many bytes of `data` are values, which apply quickly.
        @param preceding: encoded short commands that must be applied right before
            `data`, in the same entry.  Their outcomes are not reported.
        @param seconds: how long the caller waits, if that is less than `timeout`.
        @param work: the command's work, apart from its bytes.
        @param command: the command in `data`, if it may be a release.
        """
        if renew is not None or kind is not EntryType.NORMAL:
            priority = OWN  # only there can a proposal have a batch to itself
        if not self._timed_sequence:
            self._timed_sequence, self._timed_since = sequence, now
        size = len(data)
        one = self._queue[sequence] = _Proposal(
            sequence,
            caller,
            now,
            seconds,
            data,
            size,
            kind,
            renew,
            is_long,
            value_bytes,
            preceding,
            priority,
            work + size,
            command,
        )
        self._enqueue(one)

    def _enqueue(self, one: _Proposal) -> None:
        self.queued_bytes += one.size
        self._queues[one.priority][one.sequence] = one
        if one.priority is CLIENT:
            self._client_work += one.work

    def withdraw(self, sequence: int) -> None:
        """
        Note that the caller of a client's write has left.  The write is shed if it has
        to wait, or has had to.
        """
        if sequence in self._queue:
            self._left_at = self.clock.seconds()
        one = self._clients.get(sequence)
        if one is None or one.has_left:
            return
        one.has_left = True
        if sequence <= self._held_back:
            self._shed([one])
        else:
            self._left.append(one)

    def are_callers_leaving(self) -> bool:
        """Whether writes have to wait, and the caller of one has just given up."""
        is_recent = self.clock.seconds() - self._left_at < OVERLOAD_SECONDS
        return self.may_refuse and is_recent

    def hold_back(self) -> None:
        """Note that the queued writes cannot be proposed now, and so have to wait."""
        self._held_back = self._sequence
        if self._clients:
            self.may_refuse = True
        if self._left:
            left, self._left = self._left, []
            self._shed(left)

    def _shed(self, writes: Iterable[_Proposal]) -> None:
        """Fail those of `writes` that still wait, or let a release go ahead instead."""
        is_backlog = self._backlog_seconds(self.clock.seconds()) > 0
        for one in writes:
            if one.mark or one.sequence not in self._clients:
                continue
            self._uncount(one)
            if one.command is not None and self.is_release(one.command):
                one.priority = RELEASE
                self._enqueue(one)
                continue
            del self._queue[one.sequence]
            if one.sequence == self._timed_sequence:
                self._timed_sequence = 0
            if is_backlog:
                one.caller.errback(self.refusal(0.0 if one.has_left else one.seconds))
            else:
                self.failed["not-taken"] += 1
                one.caller.errback(Unavailable(_NOT_TAKEN, "Retry."))

    def offer(
        self,
        propose: Callable[[Sequence[Entry]], None],
        term: int,
        *,
        elsewhere: bool = False,
    ) -> None:
        """
        Propose queued proposals in batches, and hold the others back.

        @param propose: accepts a batch, or raises `ProposalDropped`; then this batch
            and all after it stay queued.
        @param term: the term of the leader that accepts the proposals.
        @param elsewhere: whether another member leads, so that no more than
            `MAX_PASSED_BYTES` may be in flight.
        """
        if term != self._window_term:
            self.open_window()
            self._window_term = term
        window = self._window if elsewhere else 0
        now, write_window = self.clock.seconds(), self.write_window
        releases = self._queues[RELEASE]
        first = next(iter((self._clients or releases).values()), None)
        free = 0 if first is None else write_window.free(now, first.seconds)
        while self.queued_bytes:
            room = MAX_PASSED_BYTES - self.passed_bytes if elsewhere else math.inf
            taken, late = self._next_batch(now, room, free)
            if late:
                self._shed(late)
                continue  # their callers may have changed the queues
            if not taken:
                break
            if taken[0].renew is not None and not self._reencode(taken[0]):
                continue
            try:
                propose(_entries_of(taken))
            except ProposalDropped:
                break
            mark = write_window.sent
            size = 0
            for one in taken:
                del self._queues[one.priority][one.sequence]
                size += one.size
                if one.priority is CLIENT:
                    free -= one.work
                    mark += one.work
                    self._client_work -= one.work
                elif one.priority is RELEASE:
                    free -= one.work
                    mark += one.work
                else:
                    # If these filled the window, they could starve the clients' writes.
                    mark += 1
                one.term, one.window, one.mark = term, window, mark
            self.queued_bytes -= size
            if elsewhere:
                self.passed_bytes += size
            write_window.proposed(now, mark - write_window.sent)
        if free <= 0 and (self._clients or releases):
            write_window.note_full(now)
        self.hold_back()

    def _next_batch(
        self, now: float, room: float, free: float
    ) -> tuple[list[_Proposal], list[_Proposal]]:
        """
        Choose the proposals of the next batch.

        @param room: the bytes that a follower may still forward to the leader before it
            reaches its limit on bytes in flight, which a leader does not have.
        @param free: the work that the writes of clients may have together.
        @return: those proposals, and the writes among them that are too late.
        """
        taken: list[_Proposal] = []
        late: list[_Proposal] = []
        most = min(MAX_BATCH_BYTES, room)
        has_clients = free > 0 and bool(self._clients)
        share = most / 2 if has_clients else most
        total = 0
        reserved = free / 2 if has_clients else 0  # releases leave it to other writes
        for one in chain.from_iterable(map(OrderedDict.values, self._queues[:CLIENT])):
            # It is checked again by itself, or is a membership change.
            is_alone = one.renew is not None or one.kind is not EntryType.NORMAL
            length = one.size
            if taken and (is_alone or total + length > share):
                break
            if total + length > room and self.passed_bytes:
                return taken, late  # shorter writes would keep taking its room
            if one.priority is RELEASE:
                if free <= reserved:
                    break
                free = max(free - one.work, reserved)
            taken.append(one)
            total += length
            if is_alone:
                return taken, late
        if not has_clients:
            return taken, late
        is_backlog = self._backlog_seconds(now) > 0
        others, held_back = len(taken), self._held_back
        for one in self._clients.values():
            if one.sequence <= held_back and not one.mark:
                longest = one.seconds
                if is_backlog:
                    longest = self._backlog.longest_wait(now, longest)
                if now - one.queued_at >= longest:
                    late.append(one)
                    continue
            length = one.size
            if free <= 0 or (len(taken) > others and total + length > most):
                break
            if total + length > room and (taken or self.passed_bytes):
                break
            taken.append(one)
            total += length
            free -= one.work
        return taken, late

    def open_window(self) -> None:
        """
        Stop counting the proposals in flight towards the `WriteWindow`, and towards the
        limit on forwarded bytes (`MAX_PASSED_BYTES`), because they may be lost.
        """
        self.write_window.reset()
        self._timed_out_marks.clear()
        self._window += 1
        self.passed_bytes = 0

    def _reencode(self, one: _Proposal) -> bool:
        """
        Encode a proposal's data again by calling its `renew`.  If that refuses the
        proposal, remove it, pass the error to its caller, and return False.
        """
        sequence, renew = one.sequence, one.renew
        assert renew is not None, "a proposal that cannot be encoded again"
        try:
            one.data = renew()
        except DatabaseError as error:
            del self._queue[sequence]
            self._uncount(one)
            if sequence == self._timed_sequence:
                self._timed_sequence = 0
            one.caller.errback(error)
            return False
        self.queued_bytes += len(one.data) - one.size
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
            waiting = self._queue.pop(sequence, None)
            if waiting is None:
                mark = self._timed_out_marks.pop(sequence, 0)
            else:
                mark = waiting.mark
            self.write_window.done = max(self.write_window.done, mark)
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

    def _uncount(self, waiting: _Proposal) -> None:
        """
        Take a proposal out of its queue if no leader has accepted it yet, and otherwise
        out of the bytes forwarded to the leader (`passed_bytes`).
        """
        if waiting.term == _QUEUED:
            del self._queues[waiting.priority][waiting.sequence]
            self.queued_bytes -= waiting.size
            if waiting.priority is CLIENT:
                self._client_work -= waiting.work
        elif waiting.window == self._window:
            self.passed_bytes -= waiting.size

    def applied_term(self, term: int) -> None:
        """
        Queue again the proposals that leaders before `term` accepted.  Call this when
        an entry of `term` was applied, which proves that they will never be applied.
        """
        before = self.requeued
        for waiting in self._queue.values():
            if _QUEUED < waiting.term < term:
                self._uncount(waiting)
                waiting.term = _QUEUED
                self.requeued += 1
                self._enqueue(waiting)
        if self.requeued > before:
            for queue in self._queues:
                for sequence in sorted(queue):
                    queue.move_to_end(sequence)

    def forget_outcomes(self) -> None:
        """
        Mark the outcome of every proposal in flight as unknown, after a snapshot has
        replaced the store.  The snapshot may include their effects, so proposing them
        again could apply them twice.
        """
        self.open_window()
        for waiting in self._queue.values():
            if waiting.term != _QUEUED:
                waiting.term = _UNKNOWN

    def expire(self, now: float, why: Unavailable) -> None:
        """
        Fail the proposals whose time has run out.

        @param why: the error for proposals that no leader has accepted.  The others
            fail with `OutcomeUnknown`.
        """
        if not (self._clients or self._backlog.is_overloaded(now)):
            self.may_refuse = False
        late = []
        for sequence, waiting in self._queue.items():
            # All have the same timeout, so the oldest comes first.
            if waiting.queued_at + self.timeout > now:
                break
            late.append((sequence, waiting))
        for sequence, waiting in late:
            if self._queue.pop(sequence, None) is None:
                continue  # an earlier caller's errback has caused `refuse_all`
            self._uncount(waiting)
            queued = waiting.term == _QUEUED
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
        waiting, self._queue = self._queue, {}
        for queue in self._queues:
            queue.clear()
        self.queued_bytes = self.passed_bytes = self._client_work = 0
        for sequence, one in waiting.items():
            self._count_failure(sequence, "stopping")
            one.caller.errback(self._error(one, why))

    def _count_failure(self, sequence: int, why: str) -> None:
        self.failed[why] += 1
        if sequence == self._timed_sequence:
            self._timed_sequence = 0

    def _error(self, waiting: _Proposal, why: Unavailable) -> DatabaseError:
        if waiting.term != _QUEUED:
            return OutcomeUnknown(
                f"the write was not confirmed within {self.timeout:g} s", HINT
            )
        return why.again()


def _entries_of(batch: Sequence[_Proposal]) -> list[Entry]:
    """Put the proposals of a batch into as few entries as possible, in order."""
    if batch[0].kind is not EntryType.NORMAL:
        return [Entry(0, 0, batch[0].kind, batch[0].data)]
    entries: list[Entry] = []
    commands: list[bytes] = []
    size = 0
    for one in batch:
        length = one.size - one.value_bytes + one.value_bytes // VALUE_DISCOUNT
        if one.is_long:
            length = max(length, GATHERED_ENTRY_BYTES)
        if commands and size + length > GATHERED_ENTRY_BYTES:
            entries.append(Entry(0, 0, data=join_commands(commands)))
            commands, size = [], 0
        commands += one.preceding
        commands.append(one.data)
        size += length
    entries.append(Entry(0, 0, data=join_commands(commands)))
    return entries
