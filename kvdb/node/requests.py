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

from collections.abc import Callable, Sequence
from functools import partial

from attrs import define
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime

from kvdb.database import Completion, DatabaseError, Stopping, TooLong, Unavailable
from kvdb.node.raft_state import RaftState
from kvdb.node.reads import Reads
from kvdb.node.timestamps import time_ms_of
from kvdb.node.writes.proposals import Proposals
from kvdb.node.writes.write_admission import WriteAdmission
from kvdb.node.writes.write_gate import WriteGate
from kvdb.raft.messages import EntryType
from kvdb.store.codecs.command_codec import encode_command
from kvdb.store.commands import (
    Command,
    EndLease,
    Outcome,
    Put,
    may_be_long,
    value_bytes,
)
from kvdb.store.limits import NEVER_TOO_LONG, excess_of
from kvdb.telemetry.limits import Limit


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
    _admission: WriteAdmission
    _gate: WriteGate
    _wake: Callable[[], None]
    proposals: Proposals
    reads: Reads

    def write_for(self, command: Command, caller: Completion[Outcome]) -> None:
        """
        Queue `command` as a proposal.  `caller` gets the outcome once the command is
        applied on this member, or a `DatabaseError`.
        """
        try:
            sequence = self._admission.admit(command, is_running=self._raft.running)
        except DatabaseError as error:
            caller.errback(error)
            return
        if type(command) is EndLease:
            command = self._gate.fit_to_space(command)
        time_ms = time_ms_of(self._time_of_day())
        data = encode_command(self._session, sequence, time_ms, command)
        values = 0
        if len(data) > NEVER_TOO_LONG:  # for speed, short commands skip this
            values = value_bytes(command)
            excess = excess_of(command, data)
            if excess is not None:
                caller.errback(TooLong(excess, limit=Limit.COMMAND_SIZE))
                return
        now = self._clock.seconds()
        is_long = type(command) is not Put and may_be_long(command)
        self.proposals.submit(
            now, sequence, data, caller, is_long=is_long, value_bytes=values
        )
        self._wake()

    def write(self, command: Command) -> Deferred[Outcome]:
        """Propose `command`.  The result fires once this member has applied it."""
        done: Deferred[Outcome] = Deferred()
        self.write_for(command, done)
        return done

    def write_together(self, commands: Sequence[Command]) -> Deferred[Outcome]:
        """Propose a few short `commands` in one entry; fires with the last outcome."""
        time_ms = time_ms_of(self._time_of_day())
        encoded = []
        for command in commands:
            try:
                sequence = self._admission.admit(command, is_running=self._raft.running)
            except DatabaseError as error:
                return fail(error)
            encoded.append(encode_command(self._session, sequence, time_ms, command))
        done: Deferred[Outcome] = Deferred()
        self.proposals.submit(
            self._clock.seconds(), sequence, encoded[-1], done, preceding=encoded[:-1]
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

        def renew() -> bytes:
            check()
            return data

        done: Deferred[Outcome] = Deferred()
        self.proposals.submit(self._clock.seconds(), sequence, data, done, renew=renew)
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
        renew = partial(encode, self._session, sequence, time_ms)
        try:
            data = renew()
        except DatabaseError as error:
            return fail(error)
        self.proposals.submit(
            self._clock.seconds(), sequence, data, done, EntryType.CONF_CHANGE_V2, renew
        )
        self._wake()
        return done

    def read_for(self, caller: Completion[None]) -> None:
        """Notify `caller` once a read of the local store is linearizable."""
        if not self._raft.running:
            caller.errback(Stopping())
            return
        try:
            self.reads.submit(self._clock.seconds(), caller)
        except Unavailable as error:
            caller.errback(error)
        else:
            self._wake()

    def read_barrier(self) -> Deferred[None]:
        """
        Return a Deferred that fires once a read of the local store is linearizable.
        """
        done: Deferred[None] = Deferred()
        self.read_for(done)
        return done

    def refuse_waiting(self, why: str) -> None:
        """Fail all waiting reads and writes with the reason `why`, but keep running."""
        self.proposals.refuse_all(Stopping(why))
        self.reads.refuse_all(Stopping(why))
