"""
The handler that lists the changes of one key, newest first.

Rules: other requests can be served between the reads of two changes, and a page has the
same limits as a page of keys.
"""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import inlineCallbacks

from kvdb.api_limits import MAX_REVISION
from kvdb.http.checks import check_query
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Problem, Response, json_response
from kvdb.http.turns import Steps
from kvdb.json_fields import text_field
from kvdb.rest.context import Context
from kvdb.rest.listing import DEFAULT_KEYS, MAX_KEYS, MAX_PAGE_BYTES
from kvdb.rest.parsing import (
    consistency_of,
    flag_of,
    number_of,
    parameter_of,
)
from kvdb.store.history import KeyChange


@inlineCallbacks
def get(context: Context, request: ApiRequest) -> Steps[Response]:
    """Serve `GET /_/history`: return a page of one key's changes, newest first."""
    args = request.args
    check_query(args, ("key", "before", "limit", "keys_only", "consistency"))
    linearizable = consistency_of(args)
    key = parameter_of(args, "key", context.settings.max_key_bytes)
    if not key:
        raise Problem(400, "the parameter key is required")
    before = number_of(args, "before", 1, MAX_REVISION)
    limit = number_of(args, "limit", 1, MAX_KEYS) or DEFAULT_KEYS
    keys_only = flag_of(args, "keys_only")
    if linearizable:
        yield context.database.read_barrier()
    revision = context.database.store.revision
    changes: list[dict[str, Any]] = []
    size = 0
    following = None
    while True:
        yield context.turns.turn()
        change = context.database.store.last_change(key, before)
        if change is None:
            break
        if change.record is not None and not keys_only:
            size += len(change.record.value)
        if len(changes) == limit or (changes and size > MAX_PAGE_BYTES):
            following = before
            break
        changes.append(_fields(change, keys_only))
        before = change.revision
    fields = {"revision": revision, "changes": changes, "next": following}
    return json_response(200, fields)


def _fields(change: KeyChange, keys_only: bool) -> dict[str, Any]:
    # A change that was restored from etcd has the time 0, which means unknown.
    time = change.time_ms / 1000 if change.time_ms else None
    fields: dict[str, Any] = {"revision": change.revision, "time": time}
    record = change.record
    if record is None:
        return {**fields, "deleted": True}
    if not keys_only:
        fields |= text_field("value", record.value)
    fields["create_revision"] = record.create_revision
    fields["version"] = record.version
    return fields
