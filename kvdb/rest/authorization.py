"""
Authentication and authorization of requests.
"""

from __future__ import annotations

from twisted.internet.defer import inlineCallbacks

from kvdb.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.access.rights import Need, Right
from kvdb.access.rules import Principal
from kvdb.health import Ability, Health
from kvdb.http.checks import READS
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Problem
from kvdb.http.turns import Steps
from kvdb.rest.endpoints import LOCAL, Endpoint
from kvdb.rest.refusals import denied, unauthorized


def credentials_in(request: ApiRequest) -> bytes | None:
    """The header `Authorization`."""
    header = request.header("authorization")
    return None if header is None else header.encode("latin-1")


@inlineCallbacks
def check_access(
    guard: Guard, request: ApiRequest, endpoint: Endpoint | None, health: Health
) -> Steps[Principal]:
    """
    The principal of a request, if it has the required right.

    @param endpoint: its row; without one it requires `admin`.
    @raise Problem: authentication failed, or the right is missing.
    @raise DatabaseError: the rules cannot be confirmed, as there is no leader, or as
        this member is replaying its log.
    """
    need = (
        Need(endpoint.right, endpoint.scope(request)) if endpoint else Need(Right.ADMIN)
    )
    if need.right is Right.NOTHING:
        return guard.anonymous
    if guard.confirm is not None and not _may_be_stale(request, endpoint):
        yield guard.confirm()
    elif guard.uses_accounts:
        health.require(Ability.CHECK_RIGHTS)
    try:
        principal = yield guard.identify(credentials_in(request), request.address)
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
    check_right(principal, need)
    return principal  # type: ignore[no-any-return]


def check_right(principal: Principal, need: Need) -> None:
    """
    @raise Problem: the principal lacks the right.
    """
    if not need.is_met_by(principal):
        raise denied(principal, str(need))


def _may_be_stale(request: ApiRequest, endpoint: Endpoint | None) -> bool:
    """
    Whether the rules that this member has are good enough for a request: for reads that
    need no leader either.
    """
    is_local = endpoint is not None and endpoint.label in LOCAL
    return (is_local and request.method in READS) or asks_for_stale_data(request)


def asks_for_stale_data(request: ApiRequest) -> bool:
    """Whether a request is a read that this member answers without the leader."""
    return request.method in READS and request.args.get(b"consistency") == [b"stale"]
