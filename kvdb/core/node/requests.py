"""
Where writes and linearizable reads enter a node.

::

    write --admit--> encode --> Proposals --.
                                             +-- the pump, at the end of the turn
    read_barrier -------------> Reads ------'

Rule: a request is only queued here.  Those of one turn of the reactor then share an
entry, or a request to the leader.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime

from kvdb.common.tasks import Completion
from kvdb.core.database import (
    DatabaseError,
    Stopping,
    TooLong,
    Unavailable,
    Withdraw,
    nothing_to_withdraw,
)
from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.reads import ReaderKind, Reads
from kvdb.core.node.storage.write_gate import WriteGate
from kvdb.core.node.timestamps import time_ms_of
from kvdb.core.node.write_admission import WriteAdmission
from kvdb.core.node.writes.proposal import CLIENT, LEASE_RENEWAL, OWN, UNLOCK, Priority
from kvdb.core.node.writes.proposals import Proposals
from kvdb.core.node.writes.weighing import Weighing
from kvdb.core.node.writes.write_kinds import ended_lease, needs_weighing, work_of
from kvdb.core.node.writes.write_window import COMMAND_WORK
from kvdb.core.raft.messages import EntryType
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.codecs.command_codec import encode_command, with_permit
from kvdb.core.store.commands import (
    Command,
    EndLease,
    Outcome,
    Put,
    RenewLease,
    RenewLeases,
    may_be_long,
    value_bytes,
)
from kvdb.core.store.limits import NEVER_TOO_LONG, excess_of
from kvdb.core.store.store import Store
from kvdb.core.telemetry.limits import Limit

_RENEWALS: Final = (RenewLease, RenewLeases)


@define(slots=True, eq=False, kw_only=True)
class Requests:
    """
    Queues this member's writes and read barriers for the pump.

    @param time_of_day: returns the seconds since the epoch, which each write records.
    @param session: a random number that identifies this run of this member's process.
    @param wake: has the pump process the queues at the end of this turn of the reactor.
    """

    _clock: IReactorTime
    _time_of_day: Callable[[], float]
    _session: int
    _raft: RaftState
    _store: Store
    _admission: WriteAdmission
    _gate: WriteGate
    _wake: Callable[[], None]
    proposals: Proposals
    reads: Reads

    def write_for(
        self,
        command: Command,
        caller: Completion[Outcome],
        deadline: float | None,
        permit: Permit | None = None,
    ) -> Withdraw:
        """Queue a client's `command`, as `Database.write_for` describes."""
        now, proposals = self._clock.seconds(), self.proposals
        seconds, priority = proposals.timeout, CLIENT
        if deadline is not None and deadline - now < seconds:
            seconds = deadline - now
        if type(command) in _RENEWALS:
            priority = LEASE_RENEWAL
        elif proposals.may_refuse and proposals.is_refused(now, seconds):
            is_unlock = proposals.is_unlock(command)
            if is_unlock is False:
                caller.errback(proposals.refusal(seconds))
                return nothing_to_withdraw
            # In doubt it waits, and is judged again before it would be shed.
            priority = UNLOCK if is_unlock else CLIENT
        sequence = self._submit(command, caller, priority, now, seconds, permit)
        return partial(proposals.withdraw, sequence)

    def needs_current_store(self, command: Command) -> bool:
        """Whether `command` should pass a barrier, as `Database` describes."""
        if type(command) is Put:
            return False
        if (lease := ended_lease(command)) and lease not in self._store.leases.by_id:
            return True
        return self.holds_writes_back() and needs_weighing(command)

    def early_refusal(self, deadline: float | None) -> Unavailable | None:
        """Refuse a write before it is read, as `Database.early_refusal` describes."""
        now, proposals = self._clock.seconds(), self.proposals
        seconds = proposals.timeout
        if deadline is not None:
            seconds = min(seconds, deadline - now)
        return (
            proposals.refusal(seconds) if proposals.is_refused(now, seconds) else None
        )

    def write(self, command: Command) -> Deferred[Outcome]:
        """
        Propose a `command` that is never shed, ahead of the writes of clients.  The
        result fires once this member has applied it.
        """
        done: Deferred[Outcome] = Deferred()
        priority = LEASE_RENEWAL if type(command) in _RENEWALS else OWN
        self._submit(command, done, priority, self._clock.seconds(), math.inf)
        return done

    def write_follow_up(self, command: Command) -> Deferred[Outcome]:
        """
        Like `write`, for a `command` that finishes or undoes the work of a client.  The
        end of a lease waits among the unlocks, because any number of clients may each
        end a lease with many keys.
        """
        if type(command) is not EndLease:
            return self.write(command)
        done: Deferred[Outcome] = Deferred()
        self._submit(command, done, UNLOCK, self._clock.seconds(), math.inf)
        return done

    def _submit(
        self,
        command: Command,
        caller: Completion[Outcome],
        priority: Priority,
        now: float,
        seconds: float,
        permit: Permit | None = None,
    ) -> int:
        """Queue `command`, and return its sequence number, or 0 if it was refused."""
        try:
            sequence = self._admission.admit(
                command, priority, is_running=self._raft.running
            )
        except DatabaseError as error:
            caller.errback(error)
            return 0
        if type(command) is EndLease:
            command = self._gate.fit_to_space(command)
        time_ms = time_ms_of(self._time_of_day())
        data = encode_command(self._session, sequence, time_ms, command)
        if permit is not None:
            data = with_permit(data, permit)
        values = 0
        if len(data) > NEVER_TOO_LONG:  # for speed, short commands skip this
            values = value_bytes(command)
            excess = excess_of(command, data)
            if excess is not None:
                caller.errback(TooLong(excess, limit=Limit.COMMAND_SIZE))
                return 0
        is_put = type(command) is Put  # for speed, puts skip the calls below
        weighing = None
        if not is_put and priority >= UNLOCK and needs_weighing(command):
            weighing = Weighing(self._store, self._clock, command)
        self.proposals.submit(
            now,
            sequence,
            data,
            caller,
            is_long=not is_put and may_be_long(command),
            value_bytes=values,
            priority=priority,
            seconds=seconds,
            work=COMMAND_WORK if is_put else work_of(command),
            command=None if is_put else command,
            weighing=weighing,
        )
        self._wake()
        return sequence

    def write_together(self, commands: Sequence[Command]) -> Deferred[Outcome]:
        """Propose short `commands` in one entry; fires with the last outcome."""
        time_ms = time_ms_of(self._time_of_day())
        encoded = []
        for command in commands:
            try:
                sequence = self._admission.admit(command, is_running=self._raft.running)
            except DatabaseError as error:
                return fail(error)
            fitted = (
                self._gate.fit_to_space(command)
                if type(command) is EndLease
                else command
            )
            encoded.append(encode_command(self._session, sequence, time_ms, fitted))
        done: Deferred[Outcome] = Deferred()
        self.proposals.submit(
            self._clock.seconds(),
            sequence,
            encoded[-1],
            done,
            is_long=any(map(may_be_long, commands)),
            preceding=encoded[:-1],
            priority=OWN,
            work=sum(map(work_of, commands)),
        )
        self._wake()
        return done

    def write_if(
        self, command: Command, check: Callable[[], None]
    ) -> Deferred[Outcome]:
        """
        Propose a short `command` that may enter the log only while a condition holds.

        @param check: called each time the command is about to be handed to a leader;
            raises `DatabaseError` to withdraw it.
        """
        try:
            sequence = self._admission.admit(command, is_running=self._raft.running)
        except DatabaseError as error:
            return fail(error)
        time_ms = time_ms_of(self._time_of_day())
        data = encode_command(self._session, sequence, time_ms, command)

        def reencode() -> bytes:
            check()
            return data

        done: Deferred[Outcome] = Deferred()
        self.proposals.submit(
            self._clock.seconds(), sequence, data, done, reencode=reencode
        )
        self._wake()
        return done

    def propose_change(
        self, encode: Callable[[int, int, int], bytes]
    ) -> Deferred[Outcome]:
        """
        Propose a membership change.

        @param encode: returns the entry's data given the random id of this process, the
            proposal's sequence number, and a time in milliseconds.  It is called again
            just before the change is handed to a leader, and raises `DatabaseError` to
            refuse the change.
        """
        done: Deferred[Outcome] = Deferred()
        try:
            sequence = self._admission.admit(None, is_running=self._raft.running)
        except DatabaseError as error:
            return fail(error)
        time_ms = time_ms_of(self._time_of_day())
        reencode = partial(encode, self._session, sequence, time_ms)
        try:
            data = reencode()
        except DatabaseError as error:
            return fail(error)
        self.proposals.submit(
            self._clock.seconds(),
            sequence,
            data,
            done,
            EntryType.CONF_CHANGE_V2,
            reencode,
        )
        self._wake()
        return done

    def holds_writes_back(self) -> bool:
        """Whether writes have to wait or are shed, or requests pile up unread."""
        proposals, now = self.proposals, self._clock.seconds()
        return proposals.may_refuse or proposals.write_window.is_trickling(now)

    def note_pile_up(self, is_piling_up: bool) -> None:
        """Hold most writes back while requests pile up unread, or let them go on."""
        self.proposals.write_window.note_pile_up(self._clock.seconds(), is_piling_up)
        if not is_piling_up:
            self._wake()

    def read_for(
        self, caller: Completion[None], kind: ReaderKind = ReaderKind.ORDINARY
    ) -> None:
        """Notify `caller` once a read of the local store is linearizable."""
        if not self._raft.running:
            caller.errback(Stopping())
            return
        try:
            self.reads.submit(self._clock.seconds(), caller, kind)
        except Unavailable as error:
            caller.errback(error)
        else:
            self._wake()

    def read_barrier(self) -> Deferred[None]:
        """
        Return a Deferred that fires once a read of the local store is linearizable.
        It is for the member's own reads, which overtake those of clients.
        """
        done: Deferred[None] = Deferred()
        self.read_for(done, ReaderKind.OWN)
        return done

    def refuse_waiting(self, why: str) -> None:
        """Fail all waiting reads and writes with the reason `why`, but keep running."""
        self.proposals.refuse_all(Stopping(why))
        self.reads.refuse_all(Stopping(why))
