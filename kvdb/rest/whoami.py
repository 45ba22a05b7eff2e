"""The handler that reports a request's user and that user's permissions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from kvdb.http.checks import check_query
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Response, json_response
from kvdb.json_fields import text_field
from kvdb.key_range import KeyRange, with_prefix
from kvdb.rest.context import Context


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


def _fields(ranges: Iterable[KeyRange]) -> list[dict[str, Any]]:
    return [_range_fields(keys) for keys in dict.fromkeys(ranges)]


def _range_fields(keys: KeyRange) -> dict[str, Any]:
    """
    Describe a range of keys in JSON, as a `key`, a `prefix`, or `start` and `end`.
    """
    if keys.is_one_key:
        return text_field("key", keys.low)
    if keys == with_prefix(keys.low):
        return text_field("prefix", keys.low)
    end = {"end": None} if keys.high is None else text_field("end", keys.high)
    return {**text_field("start", keys.low), **end}
