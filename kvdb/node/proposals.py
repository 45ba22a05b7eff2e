"""
Writes on their way through the log.

A proposal is queued until a leader accepts it.  Then it is under way until the entry
that holds it is applied here.  This decides which error its caller gets on a timeout:
that nothing was done, or that the outcome is unknown.

A proposal that was lost with its leader is detected and queued again.  It was accepted
in one term, by the leader of that term only.  Once an entry of a later term is applied,
no further entry of the earlier term will be (paper, section 5.4: leader completeness
and log matching).  So a proposal of the earlier term that is still under way then was
not carried out, and never will be.

Rules:

* a caller that gives up changes nothing;
* conditions that were checked before a proposal was queued are checked again when it
  leaves the queue, also for the next leader;
* a command identifies its proposal by this node's session (random for each start) and a
  sequence number, so that no command of another node or of an earlier run matches it;
* proposals made together share as few entries as possible: an entry is expensive for
  the core, the log and the network, a command in it is cheap; but one that may concern
  many keys has an entry to itself, as an entry is applied in one turn;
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
from kvdb.store.command_codec import join_commands
from kvdb.store.commands import Outcome
from kvdb.telemetry.histogram import Histogram
from kvdb.telemetry.limits import Limit

_QUEUED: Final = 0
_UNKNOWN: Final = 2**64

FAILURE_REASONS: Final = (
    "busy",
    "no-space",
    "not-taken",
    "outcome-unknown",
    "stopping",
)
"""Why writes fail: too many are waiting; the disk is full; no leader accepted it in
time; one did, but it was not seen to be carried out in time; the node is stopping."""

MAX_WAITING: Final = 65_536
"""Proposals queued and under way."""

MAX_QUEUED_BYTES: Final = 64 << 20
"""Bytes of data in queued proposals."""

MAX_PASSED_BYTES: Final = 4 << 20
"""Bytes of data that a follower has forwarded to its leader and that are under way, or
one proposal of any size.  A leader holds several times that for each member, see
`kvdb.node.forwarded_proposals`."""

MAX_BATCH_BYTES: Final = 1 << 20
"""Bytes of entries proposed together, or one entry of any size."""

GATHERED_ENTRY_BYTES: Final = 8 << 10
"""Bytes of commands that share an entry, or one command of any size: enough to make the
cost of the entry small, and few enough to keep its turn short."""

HINT: Final = (
    "It may yet be carried out.  Retry with the same Idempotency-Key, or read back."
)


@define(slots=True, eq=False)
class _Waiting:
    """
    @ivar data: the command, or the membership change.
    @ivar renew: makes `data` again when it is proposed.
    @ivar is_long: whether it has an entry to itself.
    @ivar term: the term in which it is under way; `_QUEUED`, or `_UNKNOWN` if its
        outcome can no longer be determined.
    @ivar window: the window that it counts towards; 0 for none.
    """

    caller: Completion[Outcome]
    deadline: float
    data: bytes
    kind: EntryType
    renew: Callable[[], bytes] | None
    is_long: bool = False
    term: int = _QUEUED
    window: int = 0


@define(slots=True)
class Proposals:
    """
    @ivar session: this run of this node, a random unsigned 64-bit integer.
    @ivar timeout: seconds that a caller waits at most.
    @ivar queued_bytes: size of the proposals that no leader has accepted yet.
    @ivar passed_bytes: size of the proposals forwarded to the leader and under way, as
        counted by the window.
    @ivar failed: number of proposals not carried out, as far as is known here, by
        reason.
    @ivar durations: times until a proposal was carried out; measured for one at a time.
    @ivar requeued: number of proposals queued again because their leader had
        failed.
    """

    session: int
    timeout: float
    clock: IReactorTime
    requeued: int = 0
    queued_bytes: int = 0
    passed_bytes: int = 0
    failed: dict[str, int] = field(factory=lambda: dict.fromkeys(FAILURE_REASONS, 0))
    durations: Histogram = field(factory=Histogram)
    _measured: int = 0
    _measured_from: float = 0.0
    _sequence: int = 0
    _queue: dict[int, _Waiting] = field(factory=dict)
    _next: int = 1  # no lower number is queued
    _window: int = 1
    _window_term: int = 0

    def __len__(self) -> int:
        return len(self._queue)

    def next_sequence(self) -> int:
        """
        The sequence number of the next proposal.

        @raise Unavailable: too many are waiting.
        """
        if len(self._queue) >= MAX_WAITING or self.queued_bytes >= MAX_QUEUED_BYTES:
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
    ) -> None:
        """
        Queue a proposal.

        @param data: the command, or the membership change, which contains the session
            and `sequence`.
        @param caller: gets the outcome once it is applied.
        @param renew: for `data` that depends on what may change while it is queued:
            makes it again whenever it is proposed, or raises the `DatabaseError` that
            the caller gets instead.
        @param is_long: whether it may take as long as thousands of others.
        """
        if not self._measured:
            self._measured, self._measured_from = sequence, now
        self._queue[sequence] = _Waiting(
            caller, now + self.timeout, data, kind, renew, is_long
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
        @param term: the term whose leader accepts them.
        @param elsewhere: another member leads: forward no more than the window.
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
    ) -> tuple[list[Entry], list[_Waiting], int, int]:
        """
        The next entries to be proposed together, the proposals in them, the size of
        these in bytes, and the sequence number after them.

        @param room: bytes left in the window; None if there is no window.
        """
        entries: list[Entry] = []
        taken: list[_Waiting] = []
        following = self._next
        commands: list[bytes] = []
        total = size = 0
        most = MAX_BATCH_BYTES if room is None else min(MAX_BATCH_BYTES, room)
        for sequence in range(self._next, self._sequence + 1):
            # Look it up each time: a caller that is notified may have all proposals
            # refused.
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
                    if not self._is_renewed(sequence, one, one.renew):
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
            if one.is_long:
                length = max(length, GATHERED_ENTRY_BYTES)
            if commands and size + length > GATHERED_ENTRY_BYTES:
                entries.append(Entry(0, 0, data=join_commands(commands)))
                commands, size = [], 0
            commands.append(one.data)
            size += length
        if commands:
            entries.append(Entry(0, 0, data=join_commands(commands)))
        return entries, taken, total, following

    def open_window(self) -> None:
        """Release the window: what was forwarded so far no longer counts."""
        self._window += 1
        self.passed_bytes = 0

    def _is_renewed(
        self, sequence: int, one: _Waiting, renew: Callable[[], bytes]
    ) -> bool:
        """
        Make a proposal's data again.  If it is no longer valid, its caller gets the
        error.
        """
        before = len(one.data)
        try:
            one.data = renew()
        except DatabaseError as error:
            del self._queue[sequence]
            self._uncount(one)
            if sequence == self._measured:
                self._measured = 0
            one.caller.errback(error)
            return False
        self.queued_bytes += len(one.data) - before
        return True

    def settle(self, session: int, sequence: int, outcome: Outcome) -> None:
        """
        A command was carried out here: notify its caller, if it is one of this node's.
        """
        if session == self.session:
            if sequence == self._measured:
                self._measured = 0
                self.durations.observe(self.clock.seconds() - self._measured_from)
            waiting = self._queue.pop(sequence, None)
            if waiting is not None:
                self._uncount(waiting)
                waiting.caller.callback(outcome)

    def _uncount(self, waiting: _Waiting) -> None:
        """Subtract a proposal from the bytes queued or under way."""
        if waiting.term == _QUEUED:
            self.queued_bytes -= len(waiting.data)
        elif waiting.window == self._window:
            self.passed_bytes -= len(waiting.data)

    def applied_term(self, term: int) -> None:
        """
        An entry of `term` was applied: queue again what earlier leaders accepted and
        will never be carried out.
        """
        for sequence, waiting in self._queue.items():
            if _QUEUED < waiting.term < term:
                self._uncount(waiting)
                waiting.term = _QUEUED
                self.requeued += 1
                self._next = min(self._next, sequence)
                self.queued_bytes += len(waiting.data)

    def forget_outcomes(self) -> None:
        """
        A snapshot replaced the store: the outcome of the proposals under way can no
        longer be determined.
        """
        self.open_window()
        for waiting in self._queue.values():
            if waiting.term != _QUEUED:
                waiting.term = _UNKNOWN

    def expire(self, now: float, why: Unavailable) -> None:
        """
        Fail the proposals whose time has run out.

        @param why: why they may not have been accepted.
        """
        late = []
        for sequence, waiting in self._queue.items():
            # All have the same timeout, so the oldest comes first.
            if waiting.deadline > now:
                break
            late.append((sequence, waiting))
        for sequence, waiting in late:
            if self._queue.pop(sequence, None) is None:
                continue  # a notified caller had all refused
            self._uncount(waiting)
            self._next = max(self._next, sequence + 1)
            queued = waiting.term == _QUEUED
            self._note_failed(sequence, "not-taken" if queued else "outcome-unknown")
            waiting.caller.errback(self._error(waiting, why))

    def refuse_all(self, why: Unavailable) -> None:
        """Fail all proposals."""
        waiting, self._queue = self._queue, {}
        self.queued_bytes = self.passed_bytes = 0
        for sequence, one in waiting.items():
            self._note_failed(sequence, "stopping")
            one.caller.errback(self._error(one, why))

    def _note_failed(self, sequence: int, why: str) -> None:
        self.failed[why] += 1
        if sequence == self._measured:
            self._measured = 0

    def _error(self, waiting: _Waiting, why: Unavailable) -> DatabaseError:
        if waiting.term != _QUEUED:
            return OutcomeUnknown(
                f"the write was not confirmed within {self.timeout:g} s", HINT
            )
        return why.again()
