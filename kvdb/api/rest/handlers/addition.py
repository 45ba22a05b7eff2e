"""The handler that adds an amount to the integer in a key."""

from __future__ import annotations

from kvdb.api.http.checks import IDEMPOTENCY_KEY, check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response
from kvdb.api.rest.context import Context
from kvdb.api.rest.handlers.keys import TEXT_TYPE, revision_headers
from kvdb.api.rest.handlers.leases import id_for
from kvdb.api.rest.parsing import idempotency_key_of, number_of, parameter_of
from kvdb.api.rest.refusals import refused
from kvdb.api.rest.writes import commit, require
from kvdb.common.api_limits import MAX_TTL
from kvdb.common.integers import MAX_MAGNITUDE, integer_in
from kvdb.common.key_range import one_key
from kvdb.core.access.rights import reads
from kvdb.core.store.addition import sum_of
from kvdb.core.store.commands import Add, OutcomeStatus


async def post(context: Context, request: ApiRequest) -> Response:
    """Serve `POST /_/add`: add to a key, and return the sum as decimal text."""
    args = request.args
    check_query(args, ("key", "amount", "ttl"))
    key = parameter_of(args, "key", context.settings.max_key_bytes)
    if not key:
        raise Problem(400, "the parameter key is required")
    # The endpoint's row requires the permission to write, but the sum reveals the
    # value.
    await require(context, request, [reads(one_key(key))])
    amount = integer_in(args.get(b"amount", [b"1"])[0])
    if amount is None or abs(amount) > MAX_MAGNITUDE:
        raise Problem(
            400, f"amount must be a number from -{MAX_MAGNITUDE} to {MAX_MAGNITUDE}"
        )
    ttl = number_of(args, "ttl", 1, MAX_TTL) or 0
    token = idempotency_key_of(request.headers.get(IDEMPOTENCY_KEY))
    if await request.read():
        # Otherwise `curl -d 5` would add 1 in silence.
        raise Problem(400, "an addition has no body", "Use the parameter amount.")
    lease = id_for(context, token) if ttl else 0
    outcome = await commit(context, request, Add(key, amount, token, lease, ttl))
    if outcome.status is not OutcomeStatus.DONE:
        raise refused(outcome)
    headers = {b"content-type": TEXT_TYPE, **revision_headers(outcome.revision)}
    return Response(200, b"%d" % sum_of(outcome), headers)
