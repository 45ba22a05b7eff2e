"""The handler through which a client compacts the store's history."""

from __future__ import annotations

from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response, json_response
from kvdb.api.rest.context import Context
from kvdb.api.rest.json_bodies import json_object
from kvdb.api.rest.refusals import refused
from kvdb.api.rest.writes import commit
from kvdb.common.api_limits import MAX_REVISION
from kvdb.core.store.commands import (
    MAX_FIRST_REVISION,
    AdvanceRevision,
    Compact,
    OutcomeStatus,
)


async def post(context: Context, request: ApiRequest) -> Response:
    """
    Serve `POST /_/compact` with `{"revision": N}`: discard the history before revision
    N.  With `"advance": true`, N may be in the future, and the store's revision jumps
    to N.
    """
    check_query(request.args, ())
    fields = json_object(await request.read())
    revision, advance = fields.get("revision"), fields.get("advance", False)
    if type(revision) is not int or fields.keys() - {"revision", "advance"}:
        raise Problem(400, 'the body must be {"revision": NUMBER}')
    if not isinstance(advance, bool):
        raise Problem(400, "advance must be true or false")
    # Half of the range stays free, because a restore advances the revision again.
    most = MAX_FIRST_REVISION // 2 if advance else MAX_REVISION
    if not 1 <= revision <= most:
        raise Problem(400, f"revision must be a number from 1 to {most}")
    command = AdvanceRevision(revision) if advance else Compact(revision)
    outcome = await commit(context, request, command)
    if outcome.status is not OutcomeStatus.DONE:
        raise refused(outcome)
    return json_response(200, {"revision": revision})
