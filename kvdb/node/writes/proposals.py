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

Rules:

* a caller that gives up changes nothing;
* conditions that were checked before a proposal was queued are checked again when it
  leaves the queue, also for the next leader;
* a command identifies its proposal by this node's session (random for each start) and a
  sequence number, so that no command of another node or of an earlier run matches it;
* proposals made together share as few entries as possible: an entry is expensive for
  the core, the log and the network, a command in it is cheap; but one that may concern
  many keys has an entry to itself, since only then can it be prepared in slices;
* the queue is bounded in number and in bytes; beyond that, proposals are refused;
* there is one table of proposals, in the order of their sequence numbers; each item
  records whether it is queued, and all counts derive from that;
* a follower forwards a window of bytes at a time.  The rest stays queued, and so can
  still be refused, or forwarded to the next leader.  A proposal's part of the window is
  released when its outcome is known here or its time runs out; the whole window is
  released when the connection or the term changes, or a snapshot replaces the store.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.database import Completion, DatabaseError, OutcomeUnknown, Unavailable
from kvdb.raft.config import ProposalDropped
from kvdb.raft.messages import Entry, EntryType
from kvdb.store.codecs.command_codec import join_commands
from kvdb.store.commands import Outcome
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
time.  `outcome-unknown`: a leader accepted it, but this member did not apply it in
time.  `stopping`: the node was stopping."""

MAX_WAITING: Final = 65_536
"""The most proposals that one member has queued or in flight.  Further writes are
refused."""

MAX_QUEUED_BYTES: Final = 64 << 20
"""A member refuses further writes once the proposals that no leader has accepted yet
take this many bytes."""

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


@define(slots=True, eq=False)
class _Proposal:
    """
    A write or membership change whose caller waits for its outcome.

    @ivar data: the encoded command or membership change.
    @ivar renew: if not None, a function that validates the proposal and encodes `data`
        again each time it is about to be handed to a leader.
    @ivar is_long: whether the command may be slow to apply, and so gets its own entry.
    @ivar value_bytes: how many bytes of `data` count less towards the size of an entry.
    @ivar preceding: encoded short commands that go before `data` in the same entry.
    @ivar term: the term whose leader accepted the proposal; `_QUEUED` if none has yet;
        or `_UNKNOWN` if the outcome can no longer be determined.
    @ivar window: 0 unless the proposal was forwarded to the leader.  A follower limits
        the bytes that it has forwarded and restarts that count at times, such as after
        reconnecting; this number says which count includes the proposal.
    """

    caller: Completion[Outcome]
    deadline: float
    data: bytes
    kind: EntryType
    renew: Callable[[], bytes] | None
    is_long: bool = False
    value_bytes: int = 0
    preceding: Sequence[bytes] = ()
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
    requeued: int = 0
    queued_bytes: int = 0
    passed_bytes: int = 0
    failed: dict[str, int] = field(factory=lambda: dict.fromkeys(FAILURE_REASONS, 0))
    durations: Histogram = field(factory=Histogram)
    _timed_sequence: int = 0
    _timed_since: float = 0.0
    _sequence: int = 0
    _queue: dict[int, _Proposal] = field(factory=dict)
    _next: int = 1  # no lower number is queued
    _window: int = 1
    _window_term: int = 0

    def __len__(self) -> int:
        return len(self._queue)

    def pool_use(self) -> PoolUse:
        """Return the number of waiting writes, and its limit."""
        return PoolUse(len(self._queue), MAX_WAITING)

    def next_sequence(self) -> int:
        """
        Allocate the sequence number for a new proposal.

        @raise Unavailable: too many proposals are waiting.
        """
        if (
            len(self._queue) >= MAX_WAITING
            or self.queued_bytes >= self.max_queued_bytes
        ):
            self.failed["busy"] += 1
            raise Unavailable(
                f"{len(self._queue)} writes are already waiting",
                "Slow down, and retry.",
                limit=Limit.WAITING_WRITES,
            )
        self._sequence += 1
        return self._sequence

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
        """
        if not self._timed_sequence:
            self._timed_sequence, self._timed_since = sequence, now
        self._queue[sequence] = _Proposal(
            caller,
            now + self.timeout,
            data,
            kind,
            renew,
            is_long,
            value_bytes,
            preceding,
        )
        self.queued_bytes += len(data)

    def offer(
        self,
        propose: Callable[[Sequence[Entry]], None],
        term: int,
        *,
        elsewhere: bool = False,
    ) -> None:
        """
        Propose the queued proposals, in order, in batches.

        @param propose: accepts a batch, or raises `ProposalDropped`; then this batch
            and all after it stay queued.
        @param term: the term of the leader that accepts the proposals.
        @param elsewhere: whether another member leads, so that no more than
            `MAX_PASSED_BYTES` may be in flight.
        """
        if elsewhere and term != self._window_term:
            self.open_window()
            self._window_term = term
        window = self._window if elsewhere else 0
        while self.queued_bytes:
            room = MAX_PASSED_BYTES - self.passed_bytes if elsewhere else None
            entries, taken, size, following = self._next_batch(room)
            if not taken:
                return
            try:
                propose(entries)
            except ProposalDropped:
                return
            for one in taken:
                one.term, one.window = term, window
            self._next = following
            self.queued_bytes -= size
            if elsewhere:
                self.passed_bytes += size

    def _next_batch(
        self, room: int | None
    ) -> tuple[list[Entry], list[_Proposal], int, int]:
        """
        Collect the next queued proposals into one batch of entries.

        @param room: the bytes that a follower may still forward to the leader before it
            reaches its limit on bytes in flight, or None on the leader.
        @return: the entries, the proposals in them, the size of those proposals in
            bytes, and the sequence number after the last of them.
        """
        entries: list[Entry] = []
        taken: list[_Proposal] = []
        following = self._next
        commands: list[bytes] = []
        total = size = 0
        most = MAX_BATCH_BYTES if room is None else min(MAX_BATCH_BYTES, room)
        for sequence in range(self._next, self._sequence + 1):
            # Look the proposal up each time: a caller that gets an error in this loop
            # may cause `refuse_all` to replace the table.
            one = self._queue.get(sequence)
            if one is None or one.term != _QUEUED:
                continue
            length = len(one.data)
            alone = one.kind is not EntryType.NORMAL
            if taken:
                if alone or total + length > most:
                    break
            else:
                self._next = sequence
                if one.renew is not None:
                    if not self._reencode(sequence, one, one.renew):
                        continue
                    length = len(one.data)
                if room is not None and self.passed_bytes and length > room:
                    break
            taken.append(one)
            following = sequence + 1
            total += length
            if alone:  # a membership change
                entries.append(Entry(0, 0, one.kind, one.data))
                break
            length -= one.value_bytes - one.value_bytes // VALUE_DISCOUNT
            if one.is_long:
                length = max(length, GATHERED_ENTRY_BYTES)
            if commands and size + length > GATHERED_ENTRY_BYTES:
                entries.append(Entry(0, 0, data=join_commands(commands)))
                commands, size = [], 0
            commands += one.preceding
            commands.append(one.data)
            size += length
        if commands:
            entries.append(Entry(0, 0, data=join_commands(commands)))
        return entries, taken, total, following

    def open_window(self) -> None:
        """
        Restart the count of the bytes that this follower has forwarded to its leader,
        so that the proposals forwarded so far no longer count towards the limit on
        bytes in flight (`MAX_PASSED_BYTES`).
        """
        self._window += 1
        self.passed_bytes = 0

    def _reencode(
        self, sequence: int, one: _Proposal, renew: Callable[[], bytes]
    ) -> bool:
        """
        Encode a proposal's data again by calling `renew`.  If `renew` refuses the
        proposal, remove it, pass the error to its caller, and return False.
        """
        before = len(one.data)
        try:
            one.data = renew()
        except DatabaseError as error:
            del self._queue[sequence]
            self._subtract_bytes(one)
            if sequence == self._timed_sequence:
                self._timed_sequence = 0
            one.caller.errback(error)
            return False
        self.queued_bytes += len(one.data) - before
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
            if waiting is not None:
                self._subtract_bytes(waiting)
                waiting.caller.callback(outcome)

    def _subtract_bytes(self, waiting: _Proposal) -> None:
        """
        Subtract a proposal's size from the total that includes it: the bytes that no
        leader has accepted yet (`queued_bytes`), or the bytes forwarded to the leader
        (`passed_bytes`).
        """
        if waiting.term == _QUEUED:
            self.queued_bytes -= len(waiting.data)
        elif waiting.window == self._window:
            self.passed_bytes -= len(waiting.data)

    def applied_term(self, term: int) -> None:
        """
        Queue again the proposals that leaders before `term` accepted.  Call this when
        an entry of `term` was applied, which proves that they will never be applied.
        """
        for sequence, waiting in self._queue.items():
            if _QUEUED < waiting.term < term:
                self._subtract_bytes(waiting)
                waiting.term = _QUEUED
                self.requeued += 1
                self._next = min(self._next, sequence)
                self.queued_bytes += len(waiting.data)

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
        late = []
        for sequence, waiting in self._queue.items():
            # All have the same timeout, so the oldest comes first.
            if waiting.deadline > now:
                break
            late.append((sequence, waiting))
        for sequence, waiting in late:
            if self._queue.pop(sequence, None) is None:
                continue  # an earlier caller's errback has caused `refuse_all`
            self._subtract_bytes(waiting)
            self._next = max(self._next, sequence + 1)
            queued = waiting.term == _QUEUED
            self._count_failure(sequence, "not-taken" if queued else "outcome-unknown")
            waiting.caller.errback(self._error(waiting, why))

    def refuse_all(self, why: Unavailable) -> None:
        """
        Fail the queued proposals with `why`, and those in flight with `OutcomeUnknown`.
        """
        waiting, self._queue = self._queue, {}
        self.queued_bytes = self.passed_bytes = 0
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
