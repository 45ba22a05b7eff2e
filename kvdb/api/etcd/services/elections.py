"""
`v3electionpb.Election`: elections among clients.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from attrs import define, evolve, field
from twisted.python.failure import Failure

from kvdb.api.etcd.backend import Backend, Writer, unsigned
from kvdb.api.etcd.calls import Caller, Responses, Services
from kvdb.api.etcd.errors import Code, EtcdError, empty_key, error_of
from kvdb.api.etcd.messages import (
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
from kvdb.api.etcd.services.kv import check_outcome, key_value
from kvdb.api.etcd.services.queue import Queue, created_at
from kvdb.common.key_range import one_key
from kvdb.common.tasks import detach, start, wait_for
from kvdb.core.access.rights import Need, reads, writes
from kvdb.core.database import Change, DatabaseError, SlicedChanges, Watch
from kvdb.core.store.commands import Outcome
from kvdb.core.store.transaction import PutKey, Transaction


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
    """etcd's service `Election`, with which clients elect a leader among themselves."""

    backend: Backend

    def services(self) -> Services:
        """Return the handlers of the service `Election`, by the full method name."""
        prefix = "v3electionpb.Election/"
        return {
            prefix + "Campaign": self.campaign,
            prefix + "Proclaim": self.proclaim,
            prefix + "Leader": self.leader,
            prefix + "Observe": self.observe,
            prefix + "Resign": self.resign,
        }

    async def campaign(
        self, request: CampaignRequest, caller: Caller
    ) -> CampaignResponse:
        """Serve `Campaign`: enter the client in an election, and wait until it wins."""
        queue = Queue(self.backend, request.name)
        writer = await self.backend.linearize(caller, _needs(queue), request.lease)
        place = await queue.join(writer, request.lease, request.value)
        written = place.created
        # If an earlier call with this lease has created the key, the client keeps its
        # place in the queue, and only the value is replaced.
        if place.value != request.value:
            outcome = await self._set_value(
                writer, place.key, place.created, place.lease, request.value
            )
            written = outcome.revision
            # A call that was cancelled meanwhile ends here.  In `queue.wait` it would
            # delete the key, which belongs to the earlier call.
            await wait_for(None)
        await queue.wait(place, caller)
        caller.note_write(written)
        leader = LeaderKey(
            name=request.name, key=place.key, rev=place.created, lease=place.lease
        )
        return CampaignResponse(
            header=self.backend.header(place.revision), leader=leader
        )

    async def _set_value(
        self, writer: Writer, key: bytes, created: int, lease: int, value: bytes
    ) -> Outcome:
        """
        Set the value of a contender's `key`, if its create revision is still `created`.

        @raise EtcdError: the key has been deleted, or deleted and created again.
        """
        # If the request names no lease, the key keeps the one it has.  Without a lease
        # the key would never expire, and a dead client would lead for ever.
        put = PutKey(key, value, unsigned(lease) or None)
        command = Transaction((created_at(key, created),), (put,))
        outcome = await writer.write(command)
        check_outcome(outcome)
        if not outcome.results[0]:
            raise _not_leader()
        return outcome

    async def proclaim(
        self, request: ProclaimRequest, caller: Caller
    ) -> ProclaimResponse:
        """Serve `Proclaim`: change the value that an election's leader publishes."""
        leader = _check_leader(request)
        writer = await self.backend.linearize(
            caller, [writes(one_key(leader.key))], leader.lease
        )
        outcome = await self._set_value(
            writer, leader.key, leader.rev, leader.lease, request.value
        )
        return ProclaimResponse(header=self.backend.header(outcome.revision))

    async def leader(self, request: LeaderRequest, caller: Caller) -> LeaderResponse:
        """Serve `Leader`: return the key and value of an election's current leader."""
        queue = Queue(self.backend, request.name)
        await self.backend.linearize(caller, [reads(queue.keys)])
        found = await queue.oldest(caller)
        if found is None:
            raise EtcdError(Code.UNKNOWN, "election: no leader")
        return LeaderResponse(header=self.backend.header(), kv=key_value(found))

    async def resign(self, request: ResignRequest, caller: Caller) -> ResignResponse:
        """Serve `Resign`: delete the leader's key, so that the next contender leads."""
        leader = _check_leader(request)
        await self.backend.linearize(caller, [writes(one_key(leader.key))])
        queue = Queue(self.backend, leader.name)
        outcome = await wait_for(queue.leave(leader.key, leader.rev))
        if any(outcome.results[1:]):  # the number of deleted keys
            caller.note_write(outcome.revision)
        return ResignResponse(header=self.backend.header(outcome.revision))

    def observe(self, responses: Responses, caller: Caller) -> Observer:
        """
        Serve `Observe`: stream an election's leader whenever it or its value changes.
        """
        return Observer(self.backend, responses, caller)


@define(slots=True, eq=False)
class Observer:
    """
    Serves one call of etcd's `Observe`: receives the client's request, watches the keys
    of the election, and streams its leader to the client.

    A client that stops reading misses the leaders in between, and gets the current one
    when it reads again.
    """

    _backend: Backend
    _responses: Responses
    _caller: Caller
    _queue: Queue = field(init=False)
    _watch: Watch | None = None
    _sent_mod_revision: int = 0
    _is_reading_leader: bool = False
    _must_read_again: bool = False
    _has_ended: bool = False

    def received(self, message: LeaderRequest) -> None:
        self._queue = Queue(self._backend, message.name)
        ready = self._backend.linearize(self._caller, [reads(self._queue.keys)])
        detach(start(ready).addCallback(self._begin).addErrback(self._fail))

    def _begin(self, _: object) -> None:
        if not self._has_ended:
            selection = self._backend.permissions.selection(
                self._caller, self._queue.keys
            )
            # Like a watch, the call outlasts an outage.  If the client requires a
            # leader, `kvdb.api.etcd.required_leader` ends the call.
            selection = evolve(selection, ends_in_outage=False)
            self._watch = self._backend.database.watch(selection, None, self)
            self._read_leader()

    def _read_leader(self) -> None:
        """Read the election's leader, and send it unless the client already has it."""
        # Changes are merged into one later read, so that neither reads nor unsent
        # responses pile up.
        if self._is_reading_leader or self._responses.is_full:
            self._must_read_again = True
            return
        self._is_reading_leader, self._must_read_again = True, False
        # The watch ends the call when its permission is revoked.  A check of the caller
        # would also end it when its token expires, which a watch outlasts.
        found = start(self._queue.oldest())
        detach(found.addCallback(self._send_if_changed).addErrback(self._fail))

    def _send_if_changed(self, found: Any) -> None:
        self._is_reading_leader = False
        if self._has_ended:
            return
        if found is not None:
            kv = key_value(found)
            if kv.mod_revision != self._sent_mod_revision:
                self._sent_mod_revision = kv.mod_revision
                self._responses.send(
                    LeaderResponse(header=self._backend.header(), kv=kv)
                )
        if self._must_read_again:
            self._read_leader()

    def _fail(self, failure: Failure) -> None:
        self._responses.fail(error_of(failure))

    def half_closed(self) -> None: ...

    def stopped(self) -> None:
        self._has_ended = True
        if self._watch is not None:
            self._watch.cancel()

    def pause(self) -> None: ...

    def resume(self) -> None:
        if self._must_read_again:
            self._read_leader()

    # WatchListener.

    def changed(self, changes: Sequence[Change]) -> None:
        self._read_leader()

    def changed_in_slices(self, changes: SlicedChanges) -> Iterator[None]:
        self._read_leader()
        return iter(())

    def progress(self, revision: int) -> None: ...

    def ended(self, error: DatabaseError) -> None:
        self._fail(Failure(error))
