"""Chooses the maximum length of a request's body, which depends on its endpoint."""

from __future__ import annotations

from typing import Final

from kvdb.api.etcd.transports.framing import max_message_bytes
from kvdb.api.http.body_limit import BodyLimit, value_limit
from kvdb.api.http.responses import Problem
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.endpoints import KEY_ROUTE, Endpoint
from kvdb.api.rest.parsing import target_path
from kvdb.api.rest.routes import endpoint_of
from kvdb.core.telemetry.limits import Limit

MIN_TRANSACTION_BODY_BYTES: Final = 2 << 20
"""The floor of the limit on a transaction's request body.  That limit is otherwise
twice `--max-value-bytes`, which if small would refuse a transaction with many short
values."""

MAX_OTHER_BODY_BYTES: Final = 1 << 20
"""The longest request body that is not a key's value, a transaction or a call of etcd's
API; each of those has its own limit."""

_OTHER: Final = BodyLimit(MAX_OTHER_BODY_BYTES, "the body", Limit.BODY_SIZE)

_TRANSACTION_HINT: Final = (
    "The limit is twice the server's --max-value-bytes, and at least"
    f" {MIN_TRANSACTION_BODY_BYTES >> 20} MiB."
)


def body_limit(settings: RestSettings, method: bytes, target: bytes) -> BodyLimit:
    """Return the limit on the body's length for a request's method and target."""
    try:
        endpoint = endpoint_of(method, target_path(target))
    except Problem:
        return _OTHER
    return _OTHER if endpoint is None else body_limit_of(settings, endpoint)


def body_limit_of(settings: RestSettings, endpoint: Endpoint) -> BodyLimit:
    """Return the limit on the body's length for the requests to `endpoint`."""
    label = endpoint.label
    if label == KEY_ROUTE and endpoint.method == "PUT":
        return value_limit(settings.max_value_bytes)
    if label == "txn":
        # The longest value must fit even in Base64.
        most = max(2 * settings.max_value_bytes, MIN_TRANSACTION_BODY_BYTES)
        return BodyLimit(most, "the transaction", Limit.BODY_SIZE, _TRANSACTION_HINT)
    if label == "etcd":
        # The longest message must fit in Base64, together with the names of fields.
        most = max_message_bytes(settings.max_request_bytes) * 3 // 2
        hint = "The limit grows with the server's --max-request-bytes."
        return BodyLimit(most, "the request in JSON", Limit.REQUEST_SIZE, hint)
    return _OTHER
