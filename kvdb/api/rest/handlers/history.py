"""
The handlers that list the changes of one key, and find the revision at a time.

Rules: other requests can be served between the reads of two changes, and a page has the
same limits as a page of keys.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response, json_response
from kvdb.api.rest.context import Context
from kvdb.api.rest.handlers.listing import (
    DEFAULT_KEYS,
    MAX_KEYS,
    MAX_PAGE_BYTES,
    expected_bytes,
)
from kvdb.api.rest.parsing import (
    consistency_of,
    flag_of,
    number_of,
    parameter_of,
)
from kvdb.common.api_limits import MAX_REVISION
from kvdb.common.json_fields import text_field
from kvdb.common.large_reads import Slot
from kvdb.common.recorded_times import choose, sample
from kvdb.common.tasks import wait_for
from kvdb.core.store.history import KeyChange

_TIME: Final = re.compile(rb"([0-9]{1,12})(?:\.([0-9]{1,9}))?")
"""Matches a time in seconds since 1970, with an optional fraction."""


async def get(context: Context, request: ApiRequest) -> Response:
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
        await wait_for(context.database.read_barrier())
    read = partial(_page, context, request, key, before, limit, keys_only)
    return await context.read_large(request, read)


async def _page(
    context: Context,
    request: ApiRequest,
    key: bytes,
    before: int | None,
    limit: int,
    keys_only: bool,
    slot: Slot,
) -> Response:
    revision = context.database.store.revision
    changes: list[dict[str, Any]] = []
    size = 0
    following = None
    while True:
        await context.wait(request, context.turns.turn())
        change = context.database.store.last_change(key, before)
        if change is None:
            break
        if change.record is not None and not keys_only:
            size += len(change.record.value)
        if len(changes) == limit or (changes and size > MAX_PAGE_BYTES):
            following = before
            break
        slot.require(size, expected_bytes(size, len(changes) + 1, limit))
        changes.append(_fields(change, keys_only))
        before = change.revision
    fields = {"revision": revision, "changes": changes, "next": following}
    return json_response(200, fields)


async def revision_at(context: Context, request: ApiRequest) -> Response:
    """
    Serve `GET /_/revision`: return the newest revision that was proposed at or before a
    time, or refuse a time that is ambiguous (`kvdb.common.recorded_times`).
    """
    check_query(request.args, ("time", "consistency"))
    linearizable = consistency_of(request.args)
    given = _TIME.fullmatch(request.args.get(b"time", [b""])[0])
    if given is None:
        raise Problem(400, "time must be a number of seconds since 1970")
    wanted_ms = int(given[1] + (given[2] or b"").ljust(3, b"0")[:3])
    if linearizable:
        await wait_for(context.database.read_barrier())
    database = context.database
    # Revision 1 is the empty store, which precedes every time.
    store = database.store
    start, records = max(store.history_start, 1), []
    for record in sample(store.time_of, start, store.revision, wanted_ms):
        records.append(record)
        await context.wait(request, context.turns.turn())
    choice = choose(start, records, wanted_ms, int(database.agreed_time() * 1000))
    if choice.is_ambiguous:
        raise Problem(
            409,
            choice.doubt(choice.place, choice.latest),
            'Use a revision: "kvdbctl history KEY" shows the changes of a key.',
        )
    # Only the oldest revisions lack a time: compacted ones, and those from etcd.
    low, low_ms = choice.place, choice.time_ms or None
    if low < database.store.compacted_revision or (low_ms is None and low > 1):
        raise Problem(
            410,
            "the history does not reach back to that time: no time is known for"
            f" revision {low} or earlier ones",
            "Choose a later time, or use a revision.",
        )
    time = None if low_ms is None else low_ms / 1000
    return json_response(200, {"revision": low, "time": time})


def _fields(change: KeyChange, keys_only: bool) -> dict[str, Any]:
    # A change that was restored from etcd has the time 0, which means unknown.
    time = change.time_ms / 1000 if change.time_ms else None
    fields: dict[str, Any] = {"revision": change.revision, "time": time}
    record = change.record
    if record is None:
        return (
            fields | {"deleted": True} | ({"expired": True} if change.expired else {})
        )
    if not keys_only:
        fields |= text_field("value", record.value)
    fields["create_revision"] = record.create_revision
    fields["version"] = record.version
    return fields
