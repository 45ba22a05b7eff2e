"""
The handler that reports a member's busiest prefixes and clients, and its watchers.

Rules: a prefix or a watcher is shown only to a client that may read all of its keys.
Other clients and their watchers are shown only with the permission `admin`.
"""

from __future__ import annotations

from heapq import nlargest
from itertools import islice
from typing import Any, Final

from attrs import asdict

from kvdb.api.activity.traffic import busiest
from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Response, json_response
from kvdb.api.rest.context import Context
from kvdb.api.rest.parsing import number_of
from kvdb.common.api_limits import MAX_TOP_DEPTH, MAX_TOP_ITEMS
from kvdb.common.json_fields import text_field
from kvdb.common.key_range import with_prefix
from kvdb.common.range_json import range_fields
from kvdb.core.access.rights import reads

DEFAULT_TOP_ITEMS: Final = 20


def get(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/top`: return this member's recent traffic and its watchers."""
    check_query(request.args, ("depth", "limit"))
    depth = number_of(request.args, "depth", 1, MAX_TOP_DEPTH) or 1
    limit = number_of(request.args, "limit", 1, MAX_TOP_ITEMS) or DEFAULT_TOP_ITEMS
    window = context.activity.traffic(depth)
    periods = window.periods
    prefixes = (
        {**text_field("prefix", prefix), **asdict(counts)}
        for prefix, counts in busiest(period.prefixes for period in periods)
        if reads(with_prefix(prefix)).is_met_by(request.principal)
    )
    clients = (
        {"user": user, "address": address, **asdict(counts)}
        for (user, address), counts in busiest(period.clients for period in periods)
        if _may_see(request, user, address)
    )
    fields = {
        "id": context.database.position().member_id,
        "seconds": round(window.seconds, 3),
        "revision": context.database.store.revision,
        "approximate": any(
            period.prefixes.has_overflowed or period.clients.has_overflowed
            for period in periods
        ),
        "all_clients": request.principal.admin,
        "prefixes": list(islice(prefixes, limit)),
        "clients": list(islice(clients, limit)),
        "watchers": _watchers(context, request, limit),
        "watch_holders": _watch_holders(context, request, limit),
    }
    return json_response(200, fields)


def _may_see(request: ApiRequest, user: str | None, address: str) -> bool:
    """Whether the caller may see a client.  Anonymous ones differ only by address."""
    own = request.principal
    return own.admin or (
        user == own.name and (user is not None or address == request.address)
    )


def _watchers(
    context: Context, request: ApiRequest, limit: int
) -> list[dict[str, Any]]:
    visible = (
        watch
        for watch in context.database.slow_watches()
        if _may_see(request, watch.selection.user, watch.selection.address)
        and reads(watch.selection.keys).is_met_by(request.principal)
    )
    return [
        {
            "user": watch.selection.user,
            "address": watch.selection.address,
            **range_fields(watch.selection.keys),
            "behind": watch.behind,
            "paused": watch.is_paused,
        }
        for watch in nlargest(limit, visible, key=lambda watch: watch.behind)
    ]


def _watch_holders(
    context: Context, request: ApiRequest, limit: int
) -> list[dict[str, Any]]:
    counts = context.database.watch_counts()
    visible = (client for client in counts if _may_see(request, *client))
    return [
        {"user": user, "address": address, "watches": counts[user, address]}
        for user, address in nlargest(limit, visible, key=counts.__getitem__)
    ]
