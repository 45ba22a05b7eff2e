"""
`v3electionpb.Election`: elections among clients.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.python.failure import Failure

from kvdb.access.rights import Need, reads, writes
from kvdb.database import Change, DatabaseError, Watch
from kvdb.etcd.backend import Backend, unsigned
from kvdb.etcd.calls import Caller, Responses, Services
from kvdb.etcd.errors import Code, EtcdError, empty_key, error_of
from kvdb.etcd.kv import check_outcome, key_value
from kvdb.etcd.messages import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ProclaimResponse,
    ResignRequest,
    ResignResponse,
)
from kvdb.etcd.queue import Queue, created_at
from kvdb.http.turns import Steps
from kvdb.key_range import one_key
from kvdb.store.commands import Outcome
from kvdb.store.transaction import PutKey, Transaction


def _not_leader() -> EtcdError:
    return EtcdError(Code.UNKNOWN, "election: not leader")


def _check_leader(request: ProclaimRequest | ResignRequest) -> LeaderKey:
    if not request.HasField("leader"):
        raise EtcdError(Code.UNKNOWN, '"leader" field must be provided')
    if not request.leader.key:
        raise empty_key()
    return request.leader


def _needs(queue: Queue) -> list[Need]:
    return [reads(queue.keys), writes(queue.keys)]


@define(slots=True, eq=False)
class Elections:
    """See the head of this module."""

    backend: Backend

    def services(self) -> Services:
        """Its methods."""
        prefix = "v3electionpb.Election/"
        return {
            prefix + "Campaign": self.campaign,
            prefix + "Proclaim": self.proclaim,
            prefix + "Leader": self.leader,
            prefix + "Observe": self.observe,
            prefix + "Resign": self.resign,
        }

    @inlineCallbacks
    def campaign(
        self, request: CampaignRequest, caller: Caller
    ) -> Steps[CampaignResponse]:
        """Wait until the client leads."""
        queue = Queue(self.backend, request.name)
        yield self.backend.linearize(caller, _needs(queue), request.lease)
        place = yield queue.join(request.lease, request.value)
        if place.value != request.value:  # an earlier call has created the key
            yield self._set(place.key, place.created, place.lease, request.value)
        yield queue.wait(place, caller)
        leader = LeaderKey(
            name=request.name, key=place.key, rev=place.created, lease=place.lease
        )
        return CampaignResponse(
            header=self.backend.header(place.revision), leader=leader
        )

    def _set(self, key: bytes, created: int, lease: int, value: bytes) -> Deferred[Any]:
        """@raise EtcdError: the key is another contender's, or gone."""
        put = PutKey(key, value, unsigned(lease) or None)  # else it would lead for ever
        command = Transaction((created_at(key, created),), (put,))
        done: Deferred[Any] = self.backend.database.write(command)
        return done.addCallback(_check_held)

    @inlineCallbacks
    def proclaim(
        self, request: ProclaimRequest, caller: Caller
    ) -> Steps[ProclaimResponse]:
        """Change the leader's value."""
        leader = _check_leader(request)
        yield self.backend.linearize(
            caller, [writes(one_key(leader.key))], leader.lease
        )
        outcome = yield self._set(leader.key, leader.rev, leader.lease, request.value)
        return ProclaimResponse(header=self.backend.header(outcome.revision))

    @inlineCallbacks
    def leader(self, request: LeaderRequest, caller: Caller) -> Steps[LeaderResponse]:
        """The leader's key and value."""
        queue = Queue(self.backend, request.name)
        yield self.backend.linearize(caller, [reads(queue.keys)])
        found = yield queue.oldest()
        if found is None:
            raise EtcdError(Code.UNKNOWN, "election: no leader")
        return LeaderResponse(header=self.backend.header(), kv=key_value(found))

    @inlineCallbacks
    def resign(self, request: ResignRequest, caller: Caller) -> Steps[ResignResponse]:
        """Stop leading."""
        leader = _check_leader(request)
        yield self.backend.linearize(caller, [writes(one_key(leader.key))])
        queue = Queue(self.backend, leader.name)
        outcome = yield queue.leave(leader.key, leader.rev)
        return ResignResponse(header=self.backend.header(outcome.revision))

    def observe(self, responses: Responses, caller: Caller) -> Observer:
        """Send the leader, and each later one, and their changes of value."""
        return Observer(self.backend, responses, caller)


def _check_held(outcome: Outcome) -> Outcome:
    check_outcome(outcome)
    if not outcome.results[0]:
        raise _not_leader()
    return outcome


@define(slots=True, eq=False)
class Observer:
    """
    The `Requests` of one call, and a `WatchListener` for the keys of an election.

    A client that does not read gets only the leader at the time when it reads again.
    """

    _backend: Backend
    _responses: Responses
    _caller: Caller
    _queue: Queue = field(init=False)
    _watch: Watch | None = None
    _told: int = 0  # mod revision of what was sent last
    _looking: bool = False
    _look_again: bool = False
    _has_ended: bool = False

    def received(self, message: LeaderRequest) -> None:
        self._queue = Queue(self._backend, message.name)
        ready = self._backend.linearize(self._caller, [reads(self._queue.keys)])
        ready.addCallback(self._begin).addErrback(self._fail)

    def _begin(self, _: object) -> None:
        if not self._has_ended:
            selection = self._backend.permissions.selection(
                self._caller, self._queue.keys
            )
            selection = evolve(selection, ends_in_outage=False)
            self._watch = self._backend.database.watch(selection, None, self)
            self._look()

    def _look(self) -> None:
        """Find the leader, and send it if it is new."""
        if self._looking or self._responses.is_full:
            self._look_again = True
            return
        self._looking, self._look_again = True, False
        self._queue.oldest().addCallback(self._found).addErrback(self._fail)

    def _found(self, found: Any) -> None:
        self._looking = False
        if self._has_ended:
            return
        if found is not None:
            kv = key_value(found)
            if kv.mod_revision != self._told:
                self._told = kv.mod_revision
                self._responses.send(
                    LeaderResponse(header=self._backend.header(), kv=kv)
                )
        if self._look_again:
            self._look()

    def _fail(self, failure: Failure) -> None:
        self._responses.fail(error_of(failure))

    def half_closed(self) -> None: ...

    def stopped(self) -> None:
        self._has_ended = True
        if self._watch is not None:
            self._watch.cancel()

    def pause(self) -> None: ...

    def resume(self) -> None:
        if self._look_again:
            self._look()

    # WatchListener.

    def changed(self, changes: Sequence[Change]) -> None:
        self._look()

    def progress(self, revision: int) -> None: ...

    def ended(self, error: DatabaseError) -> None:
        self._fail(Failure(error))
