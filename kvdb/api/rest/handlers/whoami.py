"""The handler that reports a request's user and that user's permissions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Response, json_response
from kvdb.api.rest.context import Context
from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.common.range_json import range_fields


def get(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/whoami`: return the client's user name and permissions."""
    check_query(request.args, ())
    user = request.principal
    read = [*map(with_prefix, user.read), *user.read_ranges]
    write = [*map(with_prefix, user.write), *user.write_ranges]
    fields = {
        "user": user.name,
        "read": _fields(read),
        "write": _fields(write),
        "admin": user.admin,
        "metrics": user.metrics,
    }
    return json_response(200, fields)


def _fields(ranges: Iterable[KeyRange]) -> list[Mapping[str, Any]]:
    return [range_fields(keys) for keys in dict.fromkeys(ranges)]
