"""
Authentication and authorization of requests.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from twisted.internet.defer import Deferred, inlineCallbacks

from kvdb.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.access.rights import Need, Right
from kvdb.access.rules import Principal
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Problem
from kvdb.rest.endpoints import LOCAL, endpoint_of
from kvdb.rest.refusals import denied, unauthorized


def need_of(request: ApiRequest) -> Need:
    """
    The right that a request requires; `admin` if the table of endpoints has no row.

    @raise Problem: the key in the path is invalid.
    """
    endpoint = endpoint_of(request.method, request.path)
    if endpoint is None:
        return Need(Right.ADMIN)
    return Need(endpoint.right, endpoint.scope(request))


def credentials_in(call: ApiRequest) -> bytes | None:
    """The header `Authorization`."""
    header = call.header("authorization")
    return None if header is None else header.encode("latin-1")


@inlineCallbacks
def check_access(
    guard: Guard, call: ApiRequest, address: str
) -> Generator[Deferred[Any], Any, Principal]:
    """
    The principal of a request, if it has the required right.

    @param address: the client's IP address.
    @raise Problem: authentication failed, or the right is missing.
    @raise DatabaseError: the rules cannot be confirmed, as there is no leader.
    """
    need = need_of(call)
    if need.right is Right.NOTHING:
        return guard.anonymous
    if guard.confirm is not None and not _may_be_stale(call):
        yield guard.confirm()
    try:
        principal = yield guard.identify(credentials_in(call), address)
    except TooManyFailures as error:
        raise Problem(
            429,
            str(error),
            "Check the name and the secret before you retry.",
            {b"retry-after": b"%d" % error.seconds},
        ) from error
    except AccessDenied as error:
        raise unauthorized(str(error)) from error
    except TooBusy as error:
        raise Problem(503, str(error), "", {b"retry-after": b"1"}) from error
    check_right(principal, need)
    return principal  # type: ignore[no-any-return]


def check_right(principal: Principal, need: Need) -> None:
    """
    @raise Problem: the principal lacks the right.
    """
    if not need.is_met_by(principal):
        raise denied(principal, str(need))


def _may_be_stale(call: ApiRequest) -> bool:
    """
    Whether the rules that this member has are good enough for a request: for reads that
    need no leader either.
    """
    if call.method not in (b"GET", b"HEAD"):
        return False
    endpoint = endpoint_of(call.method, call.path)
    is_local = endpoint is not None and endpoint.label in LOCAL
    return is_local or call.args.get(b"consistency") == [b"stale"]
