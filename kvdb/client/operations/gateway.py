"""
The requests and responses of etcd's JSON API, which members serve at `/v3`.

Every call of that API is a POST, and none has an idempotency key.  So only the caller
knows whether a call changes anything, and whether it may be sent twice.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from typing import Any, Literal, get_args

from kvdb.client.errors import Refused, UnexpectedResponse
from kvdb.client.network.calls import Attempts, Calls
from kvdb.client.network.exchange import HTTPRequest, HTTPResponse
from kvdb.client.senders import reason_of
from kvdb.common.json_fields import parse_json
from kvdb.common.manual import manual_page
from kvdb.common.names.errors import ErrorName

Effect = Literal["read", "repeatable", "once"]
"""What a call does: it only reads, it may be applied twice, or it must not be."""


class _GatewayAttempts(Attempts):
    """The attempts of a call to etcd's JSON API, where reads are POST requests too."""

    def __init__(self, request: HTTPRequest, repeatable: bool, is_change: bool) -> None:
        super().__init__(request, repeatable)
        self.is_change = is_change

    @property
    def changes(self) -> bool:
        return self.is_change

    def not_done(self, response: HTTPResponse) -> None:
        reason = reason_of(response.status, response.body)
        if (
            self.request.target.startswith("/v3/auth/")
            and response.status == 429
            and reason == "too-many-requests"
        ):
            raise Refused(
                "the limit on users, roles or a role's permissions is reached",
                endpoint=response.endpoint,
                hint=f"Delete some; see {manual_page('reference/limits.md')}.",
            )
        if reason == ErrorName.OUTCOME_UNKNOWN:
            response = response._replace(status=504)
        super().not_done(response)


async def call_gateway(
    calls: Calls, path: str, fields: Mapping[str, Any], effect: Effect
) -> dict[str, Any]:
    """
    Make the call `/v3/PATH` with the retries of `calls`, and return the response.

    @raise ClientError: the call was refused, or no attempt succeeded in time.
    """
    if effect not in get_args(Effect):
        raise ValueError('effect: requires "read", "repeatable" or "once"')
    # Without this header, a user who has no password silently keeps having none.
    headers = {"Kvdb-Require-Password": "1"} if path == "auth/user/changepw" else {}
    request = gateway_request(path, fields, headers)
    attempts = _GatewayAttempts(
        request, repeatable=effect != "once", is_change=effect != "read"
    )
    response = await calls.call(request, attempts)
    content = gateway_content(response)
    if content is None or "header" not in content:
        raise UnexpectedResponse(
            "the response is not one of etcd's API",
            endpoint=response.endpoint,
            hint="Check that the endpoint is a kvdb member.",
        )
    return content


def gateway_request(
    path: str,
    fields: Mapping[str, Any],
    headers: Mapping[str, str],
    address: str = "/v3",
) -> HTTPRequest:
    """
    Return the request for a call such as `kv/range`.  Bytes become Base64.

    @param address: the path of the API, which is another in old releases of etcd.
    """
    body = json.dumps(dict(fields), default=_base64).encode()
    headers = {"Content-Type": "application/json", **headers}
    return HTTPRequest("POST", f"{address}/{path}", body, headers)


def gateway_content(response: HTTPResponse) -> dict[str, Any] | None:
    """Return the JSON object in a response, or None if it has none."""
    try:
        content = parse_json(response.body)
    except (ValueError, RecursionError):
        return None
    return content if isinstance(content, dict) else None


def _base64(value: object) -> str:
    if not isinstance(value, bytes):
        raise TypeError(f"fields: JSON cannot hold a {type(value).__name__}")
    return b64encode(value).decode()
