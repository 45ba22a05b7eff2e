"""
`POST /_/leases/ID` on a follower, which has its leader check and commit the renewal
(`kvdb.api.queries.forwarded_renewals`).

Rule: the responses are those that the member gives when it serves the request itself.
"""

from __future__ import annotations

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvdb.api.http.checks import check_modifiers, check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response
from kvdb.api.queries.renewal_codec import CredentialKind, RenewalResult, Verdict
from kvdb.api.rest.authorization import credentials_in
from kvdb.api.rest.context import Context
from kvdb.api.rest.endpoints import Endpoint
from kvdb.api.rest.handlers.leases import LEASES_PREFIX, renewed
from kvdb.api.rest.parsing import lease_id_of
from kvdb.api.rest.refusals import denied, unauthorized
from kvdb.api.rest.writes import LEASE_RIGHT
from kvdb.common.tasks import wait_for
from kvdb.core.access.rights import ANY_ROLE
from kvdb.core.access.rules import Principal


@define(slots=True, eq=False)
class _Waiting:
    """
    A request that waits for the result of its forwarded renewal.

    @ivar done: fires with the result, and the name of the client's user.
    """

    done: Deferred[tuple[RenewalResult, str | None]] = field(factory=Deferred)

    def answered(self, lease_id: int, result: RenewalResult, user: str | None) -> None:
        self.done.callback((result, user))

    def failed(self, failure: Failure) -> None:
        self.done.errback(failure)


async def renew_at_leader(
    context: Context, request: ApiRequest, endpoint: Endpoint
) -> Response | None:
    """
    Have the leader renew the lease that `request` names, and return the response.
    Return None if nothing was done, and this member is to serve the request itself.

    @raise Problem: the leader has refused the client, or the lease does not exist.
    @raise DatabaseError: the leader has not responded.
    """
    forwarder = context.forwarder
    if forwarder is None:
        return None
    name = request.certificate_name
    credentials = forwarder.credentials(
        header=credentials_in(request), certificate_name=name, address=request.address
    )
    if not forwarder.accepts(credentials):
        return None
    try:
        check_modifiers(request, endpoint.heeds)
        check_query(request.args, ())
        lease_id = lease_id_of(request.path.removeprefix(LEASES_PREFIX))
    except Problem:
        return None  # only a client with access may learn what is wrong
    waiting = _Waiting()
    forwarder.renew(lease_id, credentials, waiting)
    result, user = await wait_for(waiting.done)
    if user is not None and request.action is not None:
        request.action.user = user
    match result.verdict:
        case Verdict.COMMITTED:
            return renewed(lease_id, result.ttl)
        case Verdict.WRONG_CREDENTIALS if credentials.kind is CredentialKind.NAME:
            raise unauthorized(f"the certificate is for {name!r}, which is not a user")
        case Verdict.WRONG_CREDENTIALS:
            raise unauthorized("the name or the secret is wrong")
        case Verdict.NO_ROLE:
            raise denied(Principal(user), str(ANY_ROLE))
        case Verdict.DENIED:
            raise denied(Principal(user), LEASE_RIGHT)
    return None
