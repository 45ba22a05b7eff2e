"""
The handler that reports how many keys and bytes a prefix and each of its children have.

A child is a key directly below the prefix, or a longer prefix that ends at the next
delimiter, like a file or a subdirectory of a directory.

Rules:

* The figures of a prefix come from the index of keys, so a page takes time in
  proportion to its children, however many keys they have.
* The index knows only the current sizes.  Each figure is exact at the moment when it is
  taken, so during writes the children need not add up to the total.
* A page has the same limits as a page of keys.
"""

from __future__ import annotations

from contextlib import closing
from typing import Any

from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response, json_response
from kvdb.api.queries.folded_keys import scan_folded
from kvdb.api.rest.context import Context
from kvdb.api.rest.handlers.listing import (
    DEFAULT_KEYS,
    MAX_KEYS,
    MAX_PAGE_BYTES,
    MAX_READ_BYTES,
)
from kvdb.api.rest.parsing import consistency_of, number_of, parameter_of
from kvdb.common.json_fields import text_field
from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.common.tasks import wait_for
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.ranges.key_index import Usage
from kvdb.core.store.ranges.range_part import parts_of


async def get(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/usage`: return the size of a prefix, and a page of its children."""
    args, longest = request.args, context.settings.max_key_bytes
    check_query(args, ("prefix", "delimiter", "start", "limit", "consistency"))
    linearizable = consistency_of(args)
    prefix = parameter_of(args, "prefix", longest) or b""
    delimiter = parameter_of(args, "delimiter", longest)
    start = parameter_of(args, "start", longest + 1)
    limit = number_of(args, "limit", 1, MAX_KEYS)
    if delimiter == b"":
        raise Problem(400, "the delimiter is empty")
    if delimiter is None and (start is not None or limit is not None):
        raise Problem(400, "start and limit require a delimiter")
    if linearizable:
        await wait_for(context.database.read_barrier())
    # A barrier may release many reads in one turn.
    await context.wait(request, context.turns.turn())
    keys = with_prefix(prefix)
    revision, total = await _measure(context, request, keys)
    fields = {"revision": revision, **_figures(total)}
    if delimiter is not None:
        wanted = KeyRange(max(prefix, start or b""), keys.high)
        fields |= await _read_children(
            context, request, wanted, len(prefix), delimiter, limit or DEFAULT_KEYS
        )
    return json_response(200, fields)


async def _measure(
    context: Context, request: ApiRequest, keys: KeyRange
) -> tuple[int, Usage]:
    """
    Return a revision, and the usage of a range at that revision.  After a start, the
    index must first count the range, which it does in slices between other requests.
    """
    store, turns = context.database.store, context.turns
    while (begun := store.begin_usage(keys)) is None:
        if turns.is_over():
            await context.wait(request, turns.turn())
    revision, (usage, unread) = store.revision, begun
    if unread:
        with closing(store.open_range()) as view:
            await turns.turn()
            for edge in unread:
                for part in parts_of(view.read, edge):
                    usage = usage.plus(part)
                    del part  # thousands of requests may be waiting for a turn
                    await turns.turn()
        # The caller goes on to read the current state, which needs current rights.
        await context.recheck(request)
    return revision, usage


async def _read_children(
    context: Context,
    request: ApiRequest,
    wanted: KeyRange,
    length: int,
    delimiter: bytes,
    limit: int,
) -> dict[str, Any]:
    """
    Return the fields `children` and `next` for the first children in the range
    `wanted`.

    @param length: the length of the parent prefix, after which `delimiter` is searched.
    """
    children: list[dict[str, Any]] = []
    size = read = 0
    view = context.database.store.open_range(None)
    try:
        for prefix, key, raw in scan_folded(view, wanted, length, delimiter):
            if not raw:
                if context.turns.is_over():
                    await context.wait(request, context.turns.turn())
                continue
            name = prefix or key
            size += len(name)
            read += len(key) + len(raw)
            is_full = size > MAX_PAGE_BYTES or read > MAX_READ_BYTES
            if len(children) == limit or (children and is_full):
                return {"children": children, **text_field("next", name)}
            if prefix:
                _, usage = await _measure(context, request, with_prefix(prefix))
            else:
                usage = Usage(1, len(key) + len(raw) - RECORD.size)
            kind = "prefix" if prefix else "key"
            children.append({**text_field(kind, name), **_figures(usage)})
            if context.turns.is_over():
                await context.wait(request, context.turns.turn())
    finally:
        view.close()
    return {"children": children, "next": None}


def _figures(usage: Usage) -> dict[str, Any]:
    return {"count": usage.keys, "bytes": usage.size}
