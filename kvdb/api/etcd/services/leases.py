"""etcd's service `Lease`: granting, renewing, inspecting and revoking leases."""

from __future__ import annotations

from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from attrs import Factory, define, field
from twisted.internet.defer import maybeDeferred
from twisted.python.failure import Failure

from kvdb.api.etcd import errors
from kvdb.api.etcd.backend import LEASE_SLICE, Backend, signed, unsigned
from kvdb.api.etcd.calls import Caller, Reply, Responses, Services
from kvdb.api.etcd.errors import error_of
from kvdb.api.etcd.messages import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseStatus,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)
from kvdb.api.etcd.permissions import denial_for
from kvdb.api.etcd.services.kv import check_outcome
from kvdb.api.queries.deletion import complete_end
from kvdb.api.queries.forwarded_renewals import RenewalForwarder
from kvdb.api.queries.renewal_codec import (
    CredentialKind,
    Credentials,
    RenewalResult,
    Verdict,
)
from kvdb.api.queries.renewals import Renewals
from kvdb.common.api_limits import MAX_TTL
from kvdb.common.key_range import ALL_KEYS, one_key
from kvdb.common.large_reads import Slot
from kvdb.common.tasks import detach, start
from kvdb.core.access.rights import ANY_ROLE, reads
from kvdb.core.access.rules import UNRESTRICTED, Principal
from kvdb.core.store.commands import (
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
)

MIN_TTL: Final = 2
"""
The shortest time to live of a lease, in seconds.  A shorter one is extended to this
value, because a lease must survive the election of a leader.
"""

QUIET_SECONDS: Final = 0.2
"""
A renewal is not routine within this time after a response on its connection, because a
program can also use the connection of etcd's client to renew leases in a loop of its
own.  The client's timer sends the renewals of two sessions 0.5 s apart.
"""

_LISTED_LEASE_BYTES: Final = 12
"""About the bytes of one lease in the response of `LeaseLeases`."""


@define(eq=False)
class _Quiet:
    """
    The pause before a routine renewal, which the streams of a connection share.

    @ivar over_at: the time of the last response, plus `QUIET_SECONDS`.
    """

    over_at: float = 0.0


def _renews_in_background(caller: Caller) -> bool:
    """
    Whether `caller` has opened the keep-alive stream of etcd's client for Go, on which
    a timer sends renewals without awaiting their responses.

    Any other client may renew its leases in turn.  Waits would then add up until its
    shortest lease expires, and no member can see such a loop if it spans connections.
    """
    is_go_client = "client-api-version" in caller.metadata
    return is_go_client and caller.requires_leader and caller.deadline is None


@define(slots=True, eq=False)
class Leases:
    """
    etcd's service `Lease`, which grants, renews, lists and revokes leases.

    @ivar forwarder: passes renewals to the leader; None to serve all of them here.
    """

    backend: Backend
    forwarder: RenewalForwarder | None = None
    _renewals: Renewals = Factory(
        lambda self: Renewals(self.backend.database, self.backend.clock),
        takes_self=True,
    )
    _by_connection: WeakValueDictionary[int, _Quiet] = Factory(WeakValueDictionary)

    def services(self) -> Services:
        """
        Return the handlers of the service `Lease`, by the full name of the method.
        """
        prefix = "etcdserverpb.Lease/"
        return {
            prefix + "LeaseGrant": self.grant,
            prefix + "LeaseRevoke": self.revoke,
            prefix + "LeaseKeepAlive": self.keep_alive,
            prefix + "LeaseTimeToLive": self.time_to_live,
            prefix + "LeaseLeases": self.leases,
        }

    def grant(self, request: LeaseGrantRequest, caller: Caller) -> Reply:
        """
        Serve `LeaseGrant`: create a lease, with the client's id if it has chosen one.
        """
        if request.TTL > MAX_TTL:
            raise errors.lease_ttl_too_large()
        backend, ttl = self.backend, max(request.TTL, MIN_TTL)
        lease = unsigned(request.ID) or backend.database.new_lease_id()

        def granted(outcome: Outcome) -> LeaseGrantResponse:
            check_outcome(outcome)
            header = backend.header()
            return LeaseGrantResponse(header=header, ID=signed(lease), TTL=ttl)

        command = GrantLease(lease, ttl)
        return backend.change(caller, lambda: [ANY_ROLE], command, granted)

    def revoke(self, request: LeaseRevokeRequest, caller: Caller) -> Reply:
        """Serve `LeaseRevoke`: end a lease, and delete the keys attached to it."""
        backend, lease = self.backend, unsigned(request.ID)

        async def ended(first: Outcome) -> LeaseRevokeResponse:
            outcome = await complete_end(backend.database, lease, first)
            if outcome.status is OutcomeStatus.NOT_FOUND:
                raise errors.lease_not_found()
            return LeaseRevokeResponse(header=backend.header(outcome.revision))

        return backend.change(caller, lambda: [ANY_ROLE], EndLease(lease), ended)

    def keep_alive(self, responses: Responses, caller: Caller) -> KeepAlive:
        """Serve `LeaseKeepAlive`: start a stream on which the client renews leases."""
        quiet = None
        if _renews_in_background(caller):
            # As a key, the connection itself would keep its streams' pause alive.
            quiet = self._by_connection.setdefault(hash(caller.connection), _Quiet())
        return KeepAlive(
            self.backend,
            self._renewals,
            responses,
            caller,
            forwarder=self.forwarder,
            quiet=quiet,
        )

    async def time_to_live(
        self, request: LeaseTimeToLiveRequest, caller: Caller
    ) -> LeaseTimeToLiveResponse:
        """
        Serve `LeaseTimeToLive`: return a lease's remaining seconds and, if requested,
        its keys.
        """
        database = self.backend.database
        await self.backend.linearize(caller, [ANY_ROLE])
        number = unsigned(request.ID)
        lease = database.store.leases.by_id.get(number)
        response = LeaseTimeToLiveResponse(
            header=self.backend.header(), ID=request.ID, TTL=-1
        )
        # As in etcd, a missing lease is not an error: clients look for a TTL of -1.
        if lease is None or lease.is_ending:
            return response
        response.TTL = int(database.seconds_left(number) or 0)
        response.grantedTTL = lease.ttl
        if request.keys:
            with Slot(self.backend.turns.large_reads, caller.connection) as slot:
                read = partial(self.backend.keys_of_lease, number, caller, slot)
                response.keys.extend(await slot.run(read))
        return response

    async def leases(self, request: LeaseLeasesRequest, caller: Caller) -> bytes:
        """
        Serve `LeaseLeases`: list the leases in the order in which they were granted.  A
        user sees only leases that have no keys, and leases with a key that the user may
        read.
        """
        backend = self.backend
        await backend.linearize(caller, [ANY_ROLE])
        size = len(backend.database.store.leases.by_id) * _LISTED_LEASE_BYTES
        with Slot(backend.turns.large_reads, caller.connection) as slot:
            if not slot.allows(size):
                await backend.wait(slot.take(size), caller, [ANY_ROLE])
            return await self._list(caller)

    async def _list(self, caller: Caller) -> bytes:
        guard, turns = self.backend.permissions.guard, self.backend.turns
        principal = UNRESTRICTED
        if guard is not None:
            principal = await self.backend.permissions.identify(guard, caller)
        sees_all = reads(ALL_KEYS).is_met_by(principal)
        response = LeaseLeasesResponse(header=self.backend.header())
        parts = [response.SerializeToString()]
        numbers = list(self.backend.database.store.leases.by_id)
        for first in range(0, len(numbers), LEASE_SLICE):
            some = []
            for number in numbers[first : first + LEASE_SLICE]:
                if sees_all or self._is_visible_to(number, principal):
                    some.append(number)
                if turns.is_over():
                    await self.backend.wait(turns.turn(), caller, [ANY_ROLE])
            leases = [LeaseStatus(ID=signed(number)) for number in some]
            parts.append(LeaseLeasesResponse(leases=leases).SerializeToString())
        return b"".join(parts)

    def _is_visible_to(self, lease: int, principal: Principal) -> bool:
        keys = self.backend.database.store.keys_of_lease(lease, b"", LEASE_SLICE)
        return not keys or any(reads(one_key(key)).is_met_by(principal) for key in keys)


def _credentials_of(caller: Caller, forwarder: RenewalForwarder) -> Credentials:
    """The credentials of `caller`, as they are forwarded with its renewals."""
    shown = caller.metadata.get("token") or caller.metadata.get("authorization")
    # A space marks an HTTP scheme such as `Basic`.  etcd's clients send a bare token.
    is_header = shown is not None and " " in shown.strip()
    return forwarder.credentials(
        token=None if is_header else shown,
        header=shown.encode("latin-1") if shown and is_header else None,
        certificate_name=caller.certificate_name,
        address=caller.address,
    )


@define(slots=True, eq=False)
class KeepAlive:
    """
    Serves one `LeaseKeepAlive` stream, on which a client renews leases.  Responses are
    sent in the order in which the renewals complete.  A follower forwards the renewals
    to its leader, and serves only those itself that the leader declines.

    @ivar _quiet: None if no renewal on this stream is routine.
    """

    _backend: Backend
    _renewals: Renewals
    _responses: Responses
    _caller: Caller
    _renewals_in_flight: int = 0
    _is_half_closed: bool = False
    _forwarder: RenewalForwarder | None = field(default=None, kw_only=True)
    _credentials: Credentials = field(init=False, factory=Credentials)
    _quiet: _Quiet | None = field(default=None, kw_only=True)
    _has_responded: bool = field(init=False, default=False)
    _waiting: int = field(init=False, default=0)  # routine renewals

    @property
    def has_writes_in_flight(self) -> bool:
        """Whether a renewal that was requested on this stream has no outcome yet."""
        return bool(self._renewals_in_flight)

    def received(self, message: LeaseKeepAliveRequest) -> None:
        self._renewals_in_flight += 1
        lease, routine = unsigned(message.ID), self._renewals.routine
        quiet, now = self._quiet, self._backend.clock.seconds()
        is_routine = quiet is not None and self._has_responded and now >= quiet.over_at
        if is_routine and routine.can_wait(lease):
            self._waiting += 1
            # For speed, no `detach`: `failed` receives every failure.
            _ = routine.wait().addCallback(self._go_on, lease).addErrback(self.failed)
            return
        if self._waiting:
            routine.release()  # this keeps the stream's order
        self._renew(lease)

    def _go_on(self, _: None, lease: int) -> None:
        self._waiting -= 1
        self._renew(lease)

    def _renew(self, lease: int) -> None:
        forwarder = self._forwarder
        if forwarder is not None and self._backend.database.can_call_leader():
            # For each renewal, since the access file may change while the stream lasts.
            self._credentials = _credentials_of(self._caller, forwarder)
            if forwarder.accepts(self._credentials):
                forwarder.renew(lease, self._credentials, self)
                return
        self._renew_here(lease)

    def answered(self, lease_id: int, result: RenewalResult, user: str | None) -> None:
        if user is not None and self._caller.action is not None:
            self._caller.action.user = user
        match result.verdict:
            case Verdict.COMMITTED:
                self.renewed(lease_id, result.ttl)
            case Verdict.DECLINED:
                detach(
                    maybeDeferred(self._renew_here, lease_id).addErrback(self.failed)
                )
            case Verdict.WRONG_CREDENTIALS:
                if self._credentials.kind is CredentialKind.NAME:
                    self._responses.fail(errors.permission_denied())
                else:
                    self._responses.fail(errors.invalid_auth_token())
            case _:
                self._responses.fail(denial_for(Principal(user)))

    def _renew_here(self, lease: int) -> None:
        if self._backend.permissions.is_open:
            self._renewals.renew(lease, self)
        else:
            allowed = self._backend.linearize(
                self._caller, [ANY_ROLE], lease, is_renewal=True
            )
            renewing = start(allowed).addCallback(
                lambda _: self._renewals.renew(lease, self)
            )
            # For speed, no `detach`: `failed` receives every failure.
            _ = renewing.addErrback(self.failed)

    def renewed(self, lease_id: int, ttl: int) -> None:
        header = self._backend.encoded_header(self._backend.database.store.revision)
        response = LeaseKeepAliveResponse(ID=signed(lease_id), TTL=ttl)
        self._responses.send(header + response.SerializeToString())
        self._renewals_in_flight -= 1
        self._has_responded = True
        if self._quiet is not None:
            self._quiet.over_at = self._backend.clock.seconds() + QUIET_SECONDS
        self._finish_if_done()

    def failed(self, failure: Failure) -> None:
        self._responses.fail(error_of(failure))

    def half_closed(self) -> None:
        self._is_half_closed = True
        self._finish_if_done()

    def _finish_if_done(self) -> None:
        # A client that has sent its last request still waits for the responses.
        if self._is_half_closed and not self._renewals_in_flight:
            self._responses.finish()

    def stopped(self) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...
