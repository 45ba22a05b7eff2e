"""
Builds the OpenAPI document from the table of endpoints.

A row's method and permission determine its security requirements and its usual errors.
`kvdb.api.rest.openapi.operations` supplies the rest.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final, Protocol

from kvdb.api.rest.openapi.operations import DESCRIPTIONS, MERGED_ROWS, PROBLEM
from kvdb.api.rest.openapi.schemas import SCHEMAS
from kvdb.api.rest.openapi.vocabulary import (
    Json,
    Operation,
    boolean,
    integer,
    media_types,
    parameter,
    response,
    string,
)
from kvdb.common.names.errors import GENERAL_NAMES, ErrorName
from kvdb.common.version import __version__
from kvdb.core.access.rights import Right

_INTRODUCTION: Final = """\
The HTTP API of kvdb, a replicated key-value store.  Any member accepts any request.

Keys and values are bytes.  In JSON, bytes that are not UTF-8 are in Base64, in a \
field whose name ends with `_base64`.  The operations at `/_/key/{key}` take any key.  \
Write integers without a fraction: `30`, not `30.0`.

Every `GET` also accepts `HEAD`, and every path accepts `OPTIONS`.  A write that fails \
has changed nothing, unless its status is 500 or 504."""

_TAGS: Final = {
    "keys": "Reads, writes, lists, transactions, watches and history.",
    "leases": "Keys that are deleted unless a client renews their lease.",
    "cluster": "Membership, leadership, compaction and backups.",
    "status": "The state and health of the responding member.",
    "shortcuts": "Shorter paths for people who type requests.",
    "dashboard": "The files of the web dashboard.",
    "etcd": "etcd's v3 API in JSON.",
}

_SECURITY_SCHEMES: Final = {
    "basic": {
        "type": "http",
        "scheme": "basic",
        "description": "A user's name, and a password or secret.",
    },
    "bearer": {"type": "http", "scheme": "bearer", "bearerFormat": "NAME.SECRET"},
    "certificate": {"type": "mutualTLS", "description": "A user's certificate."},
}

_PERMISSIONS: Final[Mapping[Right, str]] = {
    Right.ANY_ROLE: "any user or role",
    Right.READ: "`read` on all requested keys",
    Right.WRITE: "`write` on all requested keys",
    Right.WRITE_ANY: "`write` on at least one key",
    Right.METRICS: "`metrics`",
    Right.ADMIN: "`admin`",
}

_ERRORS: Final = {
    status: "  ".join(
        f"`{one}`: {one.cause}" for one in ErrorName if status in one.statuses
    )
    for status in sorted(GENERAL_NAMES.keys() - {405})  # no operation has that one
}
_RETRY_AFTER: Final = {"Retry-After": integer("The seconds to wait before a retry.")}
_ERROR_HEADERS: Final[Mapping[int, Json]] = {
    401: {"WWW-Authenticate": string("The accepted schemes.")},
    412: {"ETag": string("The key's revision in quotes, if the key exists.")},
    429: _RETRY_AFTER,
    503: _RETRY_AFTER,
}

_REQUIRE_LEADER: Final = parameter(
    "header",
    "X-Kvdb-Require-Leader",
    boolean("Respond with `503` at once if the member has long known no leader."),
)

_ERRORS_OF_ALL: Final = (400, 408, 417, 421, 500, 503)
_ERRORS_OF_ACCESS: Final = (401, 403, 429)
_ERRORS_OF_WRITES: Final = (403, 409, 413, 415, 422, 504, 507)


class Row(Protocol):
    """
    The attributes of a `kvdb.api.rest.endpoints.Endpoint` that the document shows.
    """

    @property
    def method(self) -> str: ...

    @property
    def path(self) -> str: ...

    @property
    def right(self) -> Right: ...

    @property
    def label(self) -> str: ...


def describe(endpoints: Iterable[Row]) -> Json:
    """Return the OpenAPI 3.1 document that describes `endpoints`."""
    paths: dict[str, Json] = {}
    for row in endpoints:
        if (row.method, row.path) not in MERGED_ROWS:
            operation = DESCRIPTIONS[row.method, row.path]
            methods = paths.setdefault(template_of(row.path, operation), {})
            methods[row.method.lower()] = _operation_object(row, operation)
    return {
        "openapi": "3.1.0",
        "info": {"title": "kvdb", "version": __version__, "description": _INTRODUCTION},
        "tags": [{"name": name, "description": text} for name, text in _TAGS.items()],
        "paths": paths,
        "components": {
            "schemas": SCHEMAS,
            "responses": {
                f"Error{status}": response(text, PROBLEM, _ERROR_HEADERS.get(status))
                for status, text in _ERRORS.items()
            },
            "securitySchemes": _SECURITY_SCHEMES,
        },
    }


def template_of(path: str, operation: Operation) -> str:
    """Convert a row's path, such as `/_/key/KEY`, to OpenAPI's `/_/key/{key}`."""
    names = [one["name"] for one in operation.parameters if one["in"] == "path"]
    return re.sub("[A-Z]+", lambda _: f"{{{names.pop(0)}}}", path)


def _operation_object(row: Row, operation: Operation) -> Json:
    errors = {*_ERRORS_OF_ALL, *operation.errors}
    sentences = [operation.description]
    if row.right is not Right.NOTHING:
        errors.update(_ERRORS_OF_ACCESS)
        sentences.append(f"Access control requires {_PERMISSIONS[row.right]}.")
    if row.method != "GET":
        errors.update(_ERRORS_OF_WRITES)
    responses = {
        status: {"$ref": f"#/components/responses/Error{status}"} for status in errors
    } | dict(operation.responses)
    made: Json = {
        "operationId": operation.name,
        "tags": [operation.tag],
        "summary": operation.summary,
        "description": "  ".join(filter(None, sentences)) or f"{operation.summary}.",
        "parameters": [*operation.parameters, _REQUIRE_LEADER],
        "responses": {str(status): responses[status] for status in sorted(responses)},
    }
    if operation.body is not None:
        made["requestBody"] = {
            "required": not operation.is_body_optional,
            "content": media_types(operation.body),
        }
    # etcd's methods need no permission in the table because they check it themselves.
    if row.right is not Right.NOTHING or row.label == "etcd":
        # The empty requirement makes credentials optional: access control may be off.
        made["security"] = [*({name: []} for name in _SECURITY_SCHEMES), {}]
    return made
