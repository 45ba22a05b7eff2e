"""Authentication and authorization of requests to the HTTP API."""

from __future__ import annotations

from functools import partial

from kvdb.api.http.checks import READS, asks_for_stale_data
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem
from kvdb.api.rest.endpoints import LOCAL, Endpoint
from kvdb.api.rest.handlers import leases
from kvdb.api.rest.refusals import check_right, unauthorized
from kvdb.api.rights.accounts import require_accounts
from kvdb.common.tasks import Wait, completion_of, wait_for
from kvdb.core.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.core.access.rights import ADMIN, Need, Right
from kvdb.core.access.rules import Principal
from kvdb.core.health import Ability, Health


def credentials_in(request: ApiRequest) -> bytes | None:
    """Return the request's `Authorization` header as bytes, or None if it is absent."""
    header = request.headers.get("authorization")
    return None if header is None else header.encode("latin-1")


def allow_for_now(
    guard: Guard, request: ApiRequest, endpoint: Endpoint, revision: int
) -> bool:
    """
    Allow a write by this member's accounts, without a read barrier or the check of a
    password.  Return False, which refuses nothing, if it needs `check_access` instead.

    @param revision: the result of `kvdb.api.rights.permits.permit_revision`.
    """
    if not revision:
        return False
    known = partial(guard.known, credentials_in(request), request.certificate_name)
    principal = known()
    need = Need(endpoint.right, endpoint.scope(request))
    if principal is None or not need.is_met_by(principal):
        return False
    if request.action is not None:
        request.action.note_user(principal)
    request.principal, request.principal_now = principal, known
    request.permit_revision = revision
    return True


async def check_access(
    guard: Guard,
    request: ApiRequest,
    endpoint: Endpoint | None,
    health: Health,
    is_recheck: bool = False,
) -> None:
    """
    Authenticate a request, check its permission, and note the client's user and
    permissions in it for the handler.

    @param endpoint: the API endpoint that the request addresses.  None if there is no
        such endpoint; the request then requires the `admin` permission.
    @param is_recheck: whether the request has passed this check before, so that it
        needs no further read barrier (`kvdb.api.rights.rechecks`).  One that only
        `allow_for_now` has allowed always needs the barrier.
    @raise Problem: authentication failed, or the permission is missing.
    @raise DatabaseError: the access rules cannot be confirmed, because there is no
        leader or this member is replaying its log.
    """
    if request.permit_revision:
        # Its credentials may no longer be those of the user that was noted.
        request.permit_revision, is_recheck = 0, False
        if request.action is not None:
            request.action.user = None
    need = Need(endpoint.right, endpoint.scope(request)) if endpoint else ADMIN
    header, name = credentials_in(request), request.certificate_name
    request.principal_now = partial(guard.known, header, name)
    if need.right is Right.NOTHING:
        request.principal, request.generation = guard.anonymous, guard.generation
        return
    if guard.confirm is not None and not (
        is_recheck or _may_use_local_rules(request, endpoint)
    ):
        # This member's rules may lag behind the leader's.  Without the barrier, it
        # could honour a permission that has already been revoked.
        is_renewal = endpoint is not None and endpoint.handler is leases.renew
        await completion_of(
            partial(guard.confirm, is_urgent=True) if is_renewal else guard.confirm
        )
        request.has_passed_barrier = True
    elif guard.uses_accounts:
        require_accounts(guard)
        health.require(Ability.CHECK_RIGHTS)
    try:
        principal = guard.known(header, name) or await _identify(guard, request, header)
    except TooManyFailures as error:
        raise Problem(
            429,
            str(error),
            "Check the name and the secret before you retry.",
            {b"retry-after": b"%d" % error.seconds},
            limit=error.limit,
        ) from error
    except AccessDenied as error:
        raise unauthorized(str(error)) from error
    except TooBusy as error:
        raise Problem(
            503, str(error), "", {b"retry-after": b"1"}, limit=error.limit
        ) from error
    if request.action is not None:
        request.action.note_user(principal)
    if name is not None and principal.name is None and guard.uses_accounts:
        raise unauthorized(f"the certificate is for {name!r}, which is not a user")
    check_right(principal, need)
    for one in request.needs:
        check_right(principal, one)
    request.principal, request.generation = principal, guard.generation


def _identify(
    guard: Guard, request: ApiRequest, header: bytes | None
) -> Wait[Principal]:
    return wait_for(guard.identify(header, request.address, request.certificate_name))


def _may_use_local_rules(request: ApiRequest, endpoint: Endpoint | None) -> bool:
    """
    Whether a request may be authorized by this member's possibly stale access rules.
    That holds for reads that need no leader, which must keep working without one.
    """
    if endpoint is not None and endpoint.label in LOCAL and request.method in READS:
        return True
    return bool(request.args) and asks_for_stale_data(request)
