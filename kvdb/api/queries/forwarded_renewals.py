"""
Renewals that a follower has its leader check and commit.

A follower that lags has not applied a renewal when it commits, and may not even know
the lease or the client's user.  So it passes the client's credentials and the lease's
id to the leader, which responds as soon as it has applied the renewal::

    client --> RenewalForwarder --call--> RenewalServer --> Renewals --> log
               (on a follower)            (on the leader)

Rules:

* The leader checks a renewal like one of its own clients: after a read barrier, so that
  no permission is used after its revocation was acknowledged.
* Each member enforces its own access file.  So the follower checks a secret of that
  file itself, and the leader declines unless it has the same file.
* The follower and the leader tell each other which password they have checked, and
  against which stored hash.  So a new leader does not check all passwords again, which
  takes longer than many leases last, and yet a changed password fails at once.
* A declined renewal has had no effect, and the follower's API serves it by itself.
* Nothing is refused after its commit: if the call was sent twice, a refusal becomes an
  unknown outcome.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from attrs import define, evolve, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvdb.api.queries import renewals
from kvdb.api.queries.renewal_codec import (
    MAX_CREDENTIAL_BYTES,
    NO_VOUCHER,
    CredentialKind,
    Credentials,
    RenewalRequest,
    RenewalResult,
    Verdict,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
)
from kvdb.api.queries.renewals import RENEW_SECONDS, RENEWED_TOGETHER, Renewals
from kvdb.api.queries.routine_renewals import RoutineRenewals
from kvdb.api.rights.accounts import rights_barrier
from kvdb.api.rights.lease_rights import may_use, may_use_all
from kvdb.common.lanes import Turns
from kvdb.common.tasks import Wait, detach, start, wait_for
from kvdb.core.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.core.access.rules import UNRESTRICTED, Principal
from kvdb.core.database import Database, LeaderResponse, OutcomeUnknown, Unavailable
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

_DECLINED: Final = RenewalResult(Verdict.DECLINED)
_UNKNOWN: Final = RenewalResult(Verdict.UNKNOWN)


class Requester(Protocol):
    """The requester of a forwarded renewal.  Neither method may raise."""

    def answered(self, lease_id: int, result: RenewalResult, user: str | None) -> None:
        """
        Receive the result of a renewal, whose verdict is never `UNKNOWN`.

        @param user: the client's user; None if it is anonymous or was not identified.
        """

    def failed(self, failure: Failure) -> None:
        """Receive the `DatabaseError` with which a renewal failed."""


_Gathered = Sequence[tuple[int, Requester]]


def _access_digest(guard: Guard | None) -> int:
    """The digest of the access file that `guard` enforces; 0 without such a file."""
    if guard is None or guard.access is None or not guard.has_file:
        return 0
    return guard.access.digest


def _verified(name: str | None) -> Credentials:
    """The credentials of a client that this member knows to be the user `name`."""
    if name is None:
        return Credentials()
    return Credentials(CredentialKind.NAME, name.encode())


@define(slots=True, eq=False)
class RenewalForwarder:
    """
    Passes a follower's renewals to the leader.  Those that arrive together with the
    same credentials share a call.
    """

    _database: Database
    _clock: IReactorTime
    _guard: Guard | None
    _routine: RoutineRenewals
    _gathered: dict[Credentials, list[tuple[int, Requester]]] = field(factory=dict)
    _waiting: int = 0

    def credentials(
        self,
        *,
        token: str | None = None,
        header: bytes | None = None,
        certificate_name: str | None,
        address: str,
    ) -> Credentials:
        """
        Return the credentials to forward for a client that has presented a `token` of
        etcd's API, an `Authorization` `header`, or only a certificate.
        """
        if token is not None:
            return Credentials(CredentialKind.TOKEN, token.encode())
        if header is not None:
            return Credentials(CredentialKind.HEADER, header, address)
        if self._guard is not None and self._guard.has_file:
            return _verified(self._guard.by_certificate(certificate_name).name)
        return _verified(certificate_name)

    def accepts(self, credentials: Credentials) -> bool:
        """
        Whether a renewal with `credentials` is to be forwarded.  If not, this member's
        API serves it by itself.
        """
        return (
            self._database.can_call_leader()
            and len(credentials.data) <= MAX_CREDENTIAL_BYTES
            # The leader may have been started without initial accounts, and so be open.
            and not (self._guard is not None and self._guard.awaits_accounts)
        )

    def pool_use(self) -> PoolUse:
        """Return the number of waiting renewals, and its limit."""
        return PoolUse(self._waiting, renewals.MAX_WAITING_RENEWALS)

    def renew(self, lease: int, credentials: Credentials, requester: Requester) -> None:
        """
        Have the leader check and renew `lease`, and notify `requester` of the result.

        @raise Unavailable: `MAX_WAITING_RENEWALS` renewals are already waiting.
        """
        if self._waiting >= renewals.MAX_WAITING_RENEWALS:
            raise Unavailable(
                f"{self._waiting} renewals are already waiting, which is the maximum",
                limit=Limit.WAITING_RENEWALS,
            )
        if not self._gathered:
            self._clock.callLater(RENEW_SECONDS if self._waiting else 0, self._forward)
        self._waiting += 1
        self._gathered.setdefault(credentials, []).append((lease, requester))

    def _forward(self) -> None:
        gathered, self._gathered = self._gathered, {}
        for credentials, together in gathered.items():
            for first in range(0, len(together), RENEWED_TOGETHER):
                some = together[first : first + RENEWED_TOGETHER]
                leases = [lease for lease, _ in some]
                commit = start(self._call(credentials, leases))
                self._routine.time(commit)
                detach(commit.addBoth(self._settle, some))

    async def _call(
        self, credentials: Credentials, leases: Sequence[int]
    ) -> LeaderResponse:
        guard = self._guard
        is_secret = credentials.kind is CredentialKind.HEADER
        if is_secret and guard is not None and guard.has_file:
            # The file does not lag, so its secrets need not leave this member.
            try:
                principal = await wait_for(
                    guard.identify(credentials.data, credentials.address)
                )
            except (AccessDenied, TooBusy):
                return LeaderResponse(b"", was_repeated=False)
            credentials = _verified(principal.name)
        elif is_secret and guard is not None:
            return await self._call_with_voucher(guard, credentials, leases)
        return await self._send(credentials, leases)

    async def _call_with_voucher(
        self, guard: Guard, credentials: Credentials, leases: Sequence[int]
    ) -> LeaderResponse:
        """Forward renewals with an account's password, and exchange vouchers for it."""
        header = credentials.data
        data = (guard.voucher_of(header) or NO_VOUCHER) + header
        vouched = evolve(credentials, kind=CredentialKind.VOUCHED_HEADER, data=data)
        body, was_repeated = await self._send(vouched, leases)
        if body:
            guard.accept_voucher(header, body[-len(NO_VOUCHER) :])
        return LeaderResponse(body[: -len(NO_VOUCHER)], was_repeated)

    def _send(
        self, credentials: Credentials, leases: Sequence[int]
    ) -> Wait[LeaderResponse]:
        request = RenewalRequest(_access_digest(self._guard), credentials, leases)
        return wait_for(self._database.call_leader(encode_request(request)))

    def _settle(self, response: LeaderResponse | Failure, some: _Gathered) -> None:
        self._waiting -= len(some)
        if isinstance(response, Failure):
            for _, requester in some:
                requester.failed(response)
            return
        user, results = None, [_DECLINED] * len(some)
        if response.body:
            try:
                user, results = decode_response(response.body, len(some))
            except ValueError:
                results = [_UNKNOWN] * len(some)
        for (lease, requester), result in zip(some, results, strict=True):
            is_unknown = result.verdict is Verdict.UNKNOWN
            is_committed = result.verdict is Verdict.COMMITTED
            if is_unknown or (response.was_repeated and not is_committed):
                error = OutcomeUnknown("the renewal was not confirmed", "Retry.")
                requester.failed(Failure(error))
            else:
                requester.answered(lease, result, user)


@define(slots=True, eq=False)
class _Commits:
    """
    Collects the results of the renewals of one call, on the leader.

    @ivar done: fires once `waiting` is 0.
    @ivar is_uncertain: whether a renewal has failed that may still commit.
    """

    waiting: int
    done: Deferred[None] = field(factory=Deferred)
    results: dict[int, RenewalResult] = field(factory=dict)
    is_uncertain: bool = False

    def renewed(self, lease_id: int, ttl: int) -> None:
        self.settle(lease_id, RenewalResult(Verdict.COMMITTED, ttl))

    def settle(self, lease_id: int, result: RenewalResult) -> None:
        """Record the result for one lease."""
        self.results[lease_id] = result
        self._count()

    def failed(self, failure: Failure) -> None:
        self.is_uncertain |= isinstance(failure.value, OutcomeUnknown)
        self._count()

    def _count(self) -> None:
        self.waiting -= 1
        if not self.waiting:
            self.done.callback(None)


@define(slots=True, eq=False)
class RenewalServer:
    """Checks and commits the renewals that followers forward to their leader."""

    _database: Database
    _turns: Turns
    _guard: Guard | None
    _renewals: Renewals

    def serve(self, data: bytes) -> Deferred[bytes]:
        """Serve a follower's call, and return the response; an empty one declines."""
        return start(self._serve_call(data))

    async def _serve_call(self, data: bytes) -> bytes:
        try:
            request = decode_request(data)
        except ValueError:
            return b""
        await wait_for(self._renewals.routine.join_call(len(request.leases)))
        guard, credentials = self._guard, request.credentials
        if credentials.kind is not CredentialKind.VOUCHED_HEADER:
            return await self._serve(request)
        # Declining each renewal, instead of the call, leaves a place for the voucher.
        declined = encode_response(None, [_DECLINED] * len(request.leases))
        response = (await self._serve(request)) or declined
        header = credentials.data[len(NO_VOUCHER) :]
        voucher = None if guard is None else guard.voucher_of(header)
        return response + (voucher or NO_VOUCHER)

    async def _serve(self, request: RenewalRequest) -> bytes:
        guard, (digest, credentials, leases) = self._guard, request
        try:
            if guard is not None and not guard.is_open:
                # This member's accounts, and the keys of the leases, may be outdated.
                await rights_barrier(self._database, guard, is_urgent=True)
            if digest != _access_digest(guard):
                return b""
            principal = await self._identify(credentials)
        except (Unavailable, TooBusy, TooManyFailures):
            return b""
        except AccessDenied:
            wrong = RenewalResult(Verdict.WRONG_CREDENTIALS)
            return encode_response(None, [wrong] * len(leases))
        if not principal.is_known:
            return encode_response(None, [RenewalResult(Verdict.NO_ROLE)] * len(leases))
        return encode_response(principal.name, await self._renew(principal, leases))

    async def _identify(self, credentials: Credentials) -> Principal:
        """
        Find the user who has presented `credentials`.

        @raise AccessDenied, TooBusy: they are wrong, or cannot be checked now.
        """
        guard, data = self._guard, credentials.data
        if guard is None or guard.access is None:
            return UNRESTRICTED
        found: Principal | None
        match credentials.kind:
            case CredentialKind.HEADER:
                return await wait_for(guard.identify(data, credentials.address))
            case CredentialKind.VOUCHED_HEADER:
                voucher, header = data[: len(NO_VOUCHER)], data[len(NO_VOUCHER) :]
                guard.accept_voucher(header, voucher)
                return await wait_for(guard.identify(header, credentials.address))
            case CredentialKind.TOKEN:
                found = guard.by_token(data.decode("utf-8", "replace"))
            case CredentialKind.NAME:
                user = guard.access.users.get(data.decode("utf-8", "replace"))
                found = None if user is None else user.principal
            case CredentialKind.NONE:
                found = guard.anonymous
        if found is None:
            raise AccessDenied("the credentials are not those of a user")
        return found

    async def _renew(
        self, principal: Principal, leases: Sequence[int]
    ) -> list[RenewalResult]:
        """Renew those of `leases` that `principal` may use, and return all results."""
        distinct = dict.fromkeys(leases)
        commits = _Commits(len(distinct))
        is_free = may_use_all(principal)
        for lease in distinct:
            if is_free or (
                await may_use(self._database, self._turns.renewals, principal, lease)
            ):
                try:
                    self._renewals.renew(lease, commits)
                except Unavailable:
                    commits.failed(Failure())
            else:
                commits.settle(lease, RenewalResult(Verdict.DENIED))
        await wait_for(commits.done)
        missing = _UNKNOWN if commits.is_uncertain else _DECLINED
        return [commits.results.get(lease, missing) for lease in leases]
