"""
The description of each row in the table of endpoints (`kvdb.api.rest.endpoints`).

Rule: every row has an entry in `DESCRIPTIONS` or `MERGED_ROWS`, with every query
parameter that its handler accepts (tests/api/rest/test_openapi.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvdb.api.etcd.transports.gateway import HTTP_STATUSES, PATHS
from kvdb.api.rest.handlers import leases, listing, top
from kvdb.api.rest.handlers.backup import BACKUP_TYPE
from kvdb.api.rest.openapi.schemas import LEASE_ID, MEMBER_ID, PEER_URL, TTL
from kvdb.api.rest.openapi.vocabulary import (
    JSON_MEDIA_TYPE,
    Json,
    Operation,
    array,
    boolean,
    integer,
    parameter,
    ref,
    response,
    string,
)
from kvdb.common.api_limits import (
    CONFIRM_STEP_MS,
    MAX_REVISION,
    MAX_TOP_DEPTH,
    MAX_TOP_ITEMS,
)
from kvdb.common.integers import MAX_MAGNITUDE
from kvdb.core.store.commands import MAX_IDEMPOTENCY_KEY_BYTES

Row = tuple[str, str]
"""The method and the path of a row in the table of endpoints."""

PROBLEM: Final = {"application/problem+json": ref("Problem")}


def _query(name: str, schema: Json, *, required: bool = False) -> Json:
    return parameter("query", name, schema, required=required)


def _json(description: str, schema: str, headers: Json | None = None) -> Json:
    return response(description, {JSON_MEDIA_TYPE: ref(schema)}, headers)


def _revision(name: str, description: str, minimum: int = 1) -> Json:
    return _query(name, integer(description, minimum=minimum, maximum=MAX_REVISION))


def _limit(default: int, maximum: int) -> Json:
    description = f"The most items to return; {default} by default."
    return _query("limit", integer(description, minimum=1, maximum=maximum))


_BYTES: Final = string(format="binary")
_FINGERPRINT: Final = {
    "X-Kvdb-Fingerprint": string(
        "The cluster to which the revisions belong, as `fingerprint` in the status."
    )
}
_ETAG: Final = {
    "ETag": string("The revision of the last change, in quotes.", pattern='^"[0-9]+"$')
}
_LEADER: Final = {"X-Kvdb-Leader": integer("The leader's id, if one is known.")}

_CONSISTENCY: Final = _query(
    "consistency",
    string(
        "`stale` reads the member's local state without contacting a majority.",
        enum=["linearizable", "stale"],
    ),
)
_AT_REVISION: Final = _revision("revision", "Read the state at this past revision.")
_KEYS_ONLY: Final = _query("keys_only", boolean("Omit the values."))
_PREFIX: Final = _query("prefix", string("Only the keys that begin with this text."))
_DELIMITER: Final = _query(
    "delimiter",
    string("Fold the keys that have this text after the prefix.", minLength=1),
)
_START: Final = _query(
    "start", string("The first key: the `next` of the previous page.")
)
_KEY_LIMIT: Final = _limit(listing.DEFAULT_KEYS, listing.MAX_KEYS)
_LEASE_LIMIT: Final = _limit(leases.DEFAULT_ITEMS, leases.MAX_ITEMS)
_LEASE: Final = parameter("path", "id", LEASE_ID)
_MEMBER: Final = parameter("path", "id", MEMBER_ID)
_ROUTINE: Final = parameter(
    "header",
    "X-Kvdb-Routine",
    boolean("The renewal runs in the background, and may wait to share a commit."),
)
_IDEMPOTENCY_KEY: Final = parameter(
    "header",
    "Idempotency-Key",
    string(
        "A token that makes the request safe to retry: the cluster applies it once, and"
        " a retry gets the response of the first attempt.",
        minLength=1,
        maxLength=MAX_IDEMPOTENCY_KEY_BYTES,
    ),
)


def _condition(name: str, description: str, pattern: str) -> Json:
    return parameter("header", name, string(description, pattern=f"^(?:{pattern})$"))


_TAG: Final = '(?:W/)?"[^",]*"'
_ANY_TAGS: Final = rf"\*|{_TAG}(?: *, *{_TAG})*"
_IF_MATCH: Final = (
    'Require that the key last changed at a revision, given in quotes as in `"7"`, or'
    " with `*` that the key exists."
)
_READ_HEADERS: Final = (
    _condition("If-Match", _IF_MATCH, _ANY_TAGS),
    _condition(
        "If-None-Match", "Return `304` if the value has this `ETag`.", _ANY_TAGS
    ),
)
_WRITE_HEADERS: Final = (
    _condition("If-Match", _IF_MATCH, rf"\*|{_TAG}"),
    _condition("If-None-Match", "With `*`, require that the key is absent.", r"\*"),
    _IDEMPOTENCY_KEY,
)


def _key_operations(
    path: str, suffix: str, tag: str, key: Json, deletion: str = ""
) -> dict[Row, Operation]:
    """
    Describe the methods at one of the three paths of a key.

    @param suffix: distinguishes the operations' names from those of the other paths.
    @param key: the path parameter.
    @param deletion: what else a user must know about `DELETE` at this path.
    """
    value = {"application/octet-stream": _BYTES, "text/plain": string()}
    new_lease = {"X-Kvdb-Lease": string("The id of the lease that `ttl` created.")}
    lease = {
        "X-Kvdb-Lease": string("The id of the key's lease, if it has one."),
        "X-Kvdb-Seconds-Left": string("The seconds until that lease expires."),
    }
    return {
        ("GET", path): Operation(
            f"getKey{suffix}",
            tag,
            "Read a key",
            {
                200: response("The value.", value, _ETAG | lease),
                304: response(
                    "The value matches `If-None-Match`.", None, _ETAG | lease
                ),
            },
            (key, _CONSISTENCY, _AT_REVISION, *_READ_HEADERS),
            errors=(404, 410, 412, 414),
        ),
        ("PUT", path): Operation(
            f"putKey{suffix}",
            tag,
            "Write a key",
            {204: response("The key is written.", None, _ETAG | new_lease)},
            (
                key,
                _query(
                    "ttl", TTL | {"description": "Delete the key after these seconds."}
                ),
                _query(
                    "lease", LEASE_ID | {"description": "Attach the key to this lease."}
                ),
                _query(
                    "keep_lease",
                    boolean("Leave the key's lease as it is.  The key must exist."),
                ),
                *_WRITE_HEADERS,
            ),
            {"application/octet-stream": _BYTES},
            is_body_optional=True,
            errors=(404, 412, 414),
            description="The body is the value.  `ttl`, `lease` and `keep_lease`"
            " exclude each other.  `If-None-Match` excludes `If-Match` and"
            " `keep_lease`.",
        ),
        ("DELETE", path): Operation(
            f"deleteKey{suffix}",
            tag,
            "Delete a key",
            {204: response("The key is deleted.", None, _ETAG)},
            (key, *_WRITE_HEADERS),
            errors=(404, 412, 414),
            description=deletion,
        ),
    }


_WHOLE_KEY: Final = string(
    "The whole key, such as `/config/a`.  Slashes may be percent-encoded or not."
    "  Encode them if the key has `.` or `..` as a segment, which libraries remove.",
    minLength=1,
)
_RELATIVE_KEY: Final = string("The key without its leading slash.", minLength=1)
_UNRESERVED_KEY: Final = string(
    "The key without its leading slash.  It must not be a path that the API reserves.",
    minLength=1,
) | {"not": {"pattern": "^(?:_/|v3(?:alpha|beta)?/|(?:_|health|metrics|version)$)"}}

# Generators take the schema of a stream as the type of each event's parsed data.
_EVENT: Final = {
    "description": "The data of one Server-Sent Event, whose kind is in `event`.",
    "oneOf": [*map(ref, ("ChangeEvent", "PositionEvent", "EndEvent"))],
}

_KEYS: Final[dict[Row, Operation]] = {
    **_key_operations("/_/key/KEY", "", "keys", parameter("path", "key", _WHOLE_KEY)),
    **_key_operations(
        "/_/kv/KEY", "BelowRoot", "shortcuts", parameter("path", "key", _RELATIVE_KEY)
    ),
    **_key_operations(
        "/KEY",
        "AtPath",
        "shortcuts",
        parameter("path", "name", _UNRESERVED_KEY),
        "If the name consists of digits, this request removes the member with that id"
        " instead.  Programs should use `deleteKey` and `removeMember`.",
    ),
    ("POST", "/_/add"): Operation(
        "addToKey",
        "keys",
        "Add to the integer in a key",
        {200: response("The sum, as decimal text.", {"text/plain": string()}, _ETAG)},
        (
            parameter(
                "query", "key", string("The whole key.", minLength=1), required=True
            ),
            _query(
                "amount",
                integer(
                    "The amount to add; 1 by default.",
                    minimum=-MAX_MAGNITUDE,
                    maximum=MAX_MAGNITUDE,
                    default=1,
                ),
            ),
            _query(
                "ttl",
                TTL | {"description": "Delete a new key after these seconds."},
            ),
            _IDEMPOTENCY_KEY,
        ),
        errors=(409, 414, 422),
        description="A missing key counts as 0, and an existing one keeps its lease."
        "  The request needs the permissions to read and to write the key.  It gets"
        " `422`, and changes nothing, if the value is not a decimal integer or the sum"
        " would exceed plus or minus (2^63 - 1).",
    ),
    ("GET", "/_/kv"): Operation(
        "listKeys",
        "keys",
        "List or count keys",
        {200: _json("A page of keys, sorted by their bytes.", "KeyPage", _FINGERPRINT)},
        (
            _PREFIX,
            _START,
            _KEY_LIMIT,
            _KEYS_ONLY,
            _query("reverse", boolean("List in descending order.")),
            _DELIMITER,
            _query("count_only", boolean("Return only the number of keys.")),
            _AT_REVISION,
            _CONSISTENCY,
        ),
        errors=(410, 414),
        description="`count_only` excludes `start`, `limit`, `keys_only`, `reverse` and"
        " `delimiter`.  `delimiter` excludes `reverse`.",
    ),
    ("DELETE", "/_/kv"): Operation(
        "deletePrefix",
        "keys",
        "Delete all keys with a prefix",
        {200: _json("The keys are deleted.", "Deletion")},
        (
            _query(
                "prefix",
                string(
                    "The prefix.  Encode a space as `%20`, because `+` is refused.",
                    minLength=1,
                ),
                required=True,
            ),
            _IDEMPOTENCY_KEY,
        ),
        errors=(414,),
        description="Up to 100,000 keys and 64 MiB are deleted at one revision, and"
        " more in parts.",
    ),
    ("POST", "/_/txn"): Operation(
        "runTransaction",
        "keys",
        "Compare, read and change keys atomically",
        {200: _json("One of the branches was applied.", "TransactionResult")},
        (_IDEMPOTENCY_KEY,),
        {JSON_MEDIA_TYPE: ref("Transaction")},
        errors=(404, 409, 414),
        description="The client needs the permissions for the keys of both branches.",
    ),
    ("GET", "/_/watch"): Operation(
        "watch",
        "keys",
        "Stream the changes of a key or a prefix",
        {
            200: response(
                "A stream of events.", {"text/event-stream": _EVENT}, _FINGERPRINT
            )
        },
        (
            _query("key", string("Watch only this key.", minLength=1)),
            _PREFIX,
            _revision("since", "Begin with the changes after this revision.", 0),
            _query("previous", boolean("Add the value before each change.")),
            _KEYS_ONLY,
            parameter(
                "header",
                "Last-Event-ID",
                string(
                    "The last `id` that was received.  It overrides `since`.",
                    pattern="^[0-9]*$",
                ),
            ),
            parameter(
                "header",
                "X-Kvdb-Confirm-Ms",
                integer(
                    "Ask for an event `confirmed` at this interval in milliseconds,"
                    " which proves that the stream has missed no change.",
                    minimum=CONFIRM_STEP_MS,
                ),
            ),
        ),
        errors=(410, 414),
        description="The response lasts as long as the connection, so read it as a"
        " stream.  `key` excludes `prefix`, and `previous` excludes `keys_only`.",
    ),
    ("GET", "/_/revision"): Operation(
        "findRevision",
        "keys",
        "Find the revision at a time",
        {200: _json("The newest revision at or before the time.", "TimedRevision")},
        (
            _query(
                "time",
                # As a number, a client might send it with an exponent.
                string(
                    "Unix time in seconds, such as `1790000000.5`.",
                    pattern=r"^[0-9]{1,12}(?:\.[0-9]{1,9})?$",
                ),
                required=True,
            ),
            _CONSISTENCY,
        ),
        errors=(409, 410),
    ),
    ("GET", "/_/usage"): Operation(
        "getUsage",
        "keys",
        "Count the keys and bytes of a prefix",
        {200: _json("The exact sizes.", "Usage")},
        (_PREFIX, _DELIMITER, _START, _KEY_LIMIT, _CONSISTENCY),
        errors=(414,),
        description="`start` and `limit` require a `delimiter`.",
    ),
    ("GET", "/_/history"): Operation(
        "getHistory",
        "keys",
        "List the changes of a key",
        {200: _json("A page of changes.", "History")},
        (
            _query("key", string("The whole key.", minLength=1), required=True),
            _revision("before", "Only the changes before this revision."),
            _KEY_LIMIT,
            _KEYS_ONLY,
            _CONSISTENCY,
        ),
        errors=(414,),
    ),
}

_LEASES: Final[dict[Row, Operation]] = {
    ("GET", "/_/leases"): Operation(
        "listLeases",
        "leases",
        "List the leases",
        {200: _json("A page of leases.", "LeasePage")},
        (
            _query(
                "start", LEASE_ID | {"description": "The `next` of the previous page."}
            ),
            _LEASE_LIMIT,
        ),
        description="The client needs `read` on the whole store.",
    ),
    ("POST", "/_/leases"): Operation(
        "createLease",
        "leases",
        "Create a lease",
        {201: _json("The new lease.", "Lease")},
        (_IDEMPOTENCY_KEY,),
        {JSON_MEDIA_TYPE: ref("NewLease")},
    ),
    ("GET", "/_/leases/ID"): Operation(
        "getLease",
        "leases",
        "Read a lease and its keys",
        {200: _json("The lease.", "LeaseWithKeys")},
        (_LEASE, _START, _LEASE_LIMIT),
        errors=(404, 414),
        description="The client needs `read` on the keys of the lease.",
    ),
    ("POST", "/_/leases/ID"): Operation(
        "renewLease",
        "leases",
        "Renew a lease",
        {200: _json("The lease lasts for its whole time to live again.", "Lease")},
        (_LEASE, _ROUTINE),
        errors=(404,),
        description="The client needs `write` on the keys of the lease.",
    ),
    ("DELETE", "/_/leases/ID"): Operation(
        "endLease",
        "leases",
        "End a lease and delete its keys",
        {204: response("The lease has ended, and its keys are deleted.")},
        (_LEASE,),
        errors=(404,),
        description="The client needs `write` on the keys of the lease.",
    ),
}

_CLUSTER: Final[dict[Row, Operation]] = {
    ("GET", "/_/members"): Operation(
        "listMembers",
        "cluster",
        "List the members",
        {200: _json("The members.", "MemberList", _LEADER)},
    ),
    ("POST", "/_/members"): Operation(
        "addMember",
        "cluster",
        "Add a member",
        {201: _json("The member is added as a learner.", "NewMember")},
        (
            _query(
                "learner",
                boolean("The default for the body's `learner`."),
            ),
            _IDEMPOTENCY_KEY,
        ),
        {JSON_MEDIA_TYPE: ref("NewMember")},
        description="The leader promotes the learner when it has caught up, unless it"
        " is a replica.",
    ),
    ("POST", "/_/members/ID/promote"): Operation(
        "promoteMember",
        "cluster",
        "Make a voter of a replica",
        {200: _json("The member is a voter.", "MemberAddress")},
        (_MEMBER, _IDEMPOTENCY_KEY),
        errors=(404,),
        description="Until the replica has caught up, the response is 503 with the"
        " `reason` `not-caught-up`.  For a voter it is 409.",
    ),
    ("POST", "/ID"): Operation(
        "addMemberAtPath",
        "shortcuts",
        "Add a member",
        {204: response("The member is added as a learner.")},
        (parameter("path", "name", MEMBER_ID), _IDEMPOTENCY_KEY),
        {"text/plain": PEER_URL},
        description="A short form of `addMember`.  The name is the member's id.",
    ),
    ("PUT", "/_/members/ID"): Operation(
        "updateMember",
        "cluster",
        "Change a member's peer URL",
        {200: _json("The member has the new URL.", "MemberAddress")},
        (_MEMBER,),
        {JSON_MEDIA_TYPE: ref("PeerUrl")},
        errors=(404,),
    ),
    ("DELETE", "/_/members/ID"): Operation(
        "removeMember",
        "cluster",
        "Remove a member",
        {204: response("The member is removed.")},
        (_MEMBER, _IDEMPOTENCY_KEY),
        errors=(404,),
    ),
    ("POST", "/_/leader"): Operation(
        "transferLeadership",
        "cluster",
        "Transfer the leadership",
        {200: _json("The leadership is transferred.", "Leader", _LEADER)},
        body={JSON_MEDIA_TYPE: ref("LeaderChoice")},
        is_body_optional=True,
        errors=(404,),
    ),
    ("POST", "/_/compact"): Operation(
        "compact",
        "cluster",
        "Discard old history",
        {200: _json("The history is compacted to this revision.", "Revision")},
        body={JSON_MEDIA_TYPE: ref("Compaction")},
        errors=(410,),
    ),
    ("GET", "/_/snapshot"): Operation(
        "downloadBackup",
        "cluster",
        "Download a backup of the whole store",
        {
            200: response(
                f"The backup, as a stream of the type `{BACKUP_TYPE.decode()}`.",
                # Generators drop a response that has no media type that they know, and
                # their clients then take it for an error.
                {BACKUP_TYPE.decode(): _BYTES, "application/octet-stream": _BYTES},
                {
                    "X-Kvdb-Revision": integer("The revision of the backup."),
                    "X-Kvdb-Cluster-Id": string("The cluster's id, in hexadecimal."),
                },
            )
        },
        (_CONSISTENCY,),
    ),
}


def _probe(schema: str) -> dict[int, Json]:
    """Return the responses of a health check, whose failure has a body of its own."""
    return {
        200: _json("The check has passed.", schema),
        503: response(
            "The check has failed.", {JSON_MEDIA_TYPE: ref(schema), **PROBLEM}
        ),
    }


_STATUS: Final[dict[Row, Operation]] = {
    ("GET", "/_/status"): Operation(
        "getStatus",
        "status",
        "Read the member's state",
        {200: _json("The state.", "Status", _LEADER)},
    ),
    ("GET", "/_/whoami"): Operation(
        "getIdentity",
        "status",
        "Read the client's user and permissions",
        {200: _json("The user and permissions.", "Identity")},
    ),
    ("GET", "/_/live"): Operation(
        "checkLiveness",
        "status",
        "Check that the process responds",
        {200: _json("The process responds.", "Liveness")},
    ),
    ("GET", "/_/ready"): Operation(
        "checkReadiness",
        "status",
        "Check that the member is ready",
        _probe("Readiness"),
    ),
    ("GET", "/health"): Operation(
        "checkHealth",
        "status",
        "Check the alarms and a linearizable read",
        _probe("Health"),
        (
            _query("serializable", string("With `true`, skip the read.")),
            _query("exclude", array(string(), "Alarms to ignore, such as `NOSPACE`.")),
        ),
    ),
    ("GET", "/version"): Operation(
        "getVersion",
        "status",
        "Read the versions",
        {200: _json("The versions.", "Version")},
    ),
    ("GET", "/metrics"): Operation(
        "getMetrics",
        "status",
        "Read the metrics for Prometheus",
        {
            200: response(
                "The metrics, in the format that `Accept` asks for.",
                {"text/plain": string(), "application/openmetrics-text": string()},
            )
        },
        errors=(404,),
    ),
    ("GET", "/_/rates"): Operation(
        "getRates",
        "status",
        "Read the rates and latencies of the last hour",
        {200: _json("One sample for every ten seconds.", "Rates")},
        errors=(404,),
    ),
    ("GET", "/_/top"): Operation(
        "getTraffic",
        "status",
        "List the member's busiest prefixes and clients, and its slowest watchers",
        {200: _json("The traffic of the last seconds.", "Traffic")},
        (
            _query(
                "depth",
                integer(
                    "The number of segments in a prefix; 1 by default.",
                    minimum=1,
                    maximum=MAX_TOP_DEPTH,
                ),
            ),
            _limit(top.DEFAULT_TOP_ITEMS, MAX_TOP_ITEMS),
        ),
        description="A member counts only while clients keep asking, so the first"
        " response is empty.  A user sees only what the user's permissions allow.",
    ),
    ("GET", "/_/openapi.json"): Operation(
        "getDescription",
        "status",
        "Read this description",
        {200: response("An OpenAPI document.", {JSON_MEDIA_TYPE: {"type": "object"}})},
    ),
}

_UNCHANGED: Final = response("The file matches `If-None-Match`.")

_DASHBOARD: Final[dict[Row, Operation]] = {
    ("GET", "/_/ui"): Operation(
        "findDashboard",
        "dashboard",
        "Redirect to the dashboard",
        {308: response("A redirect.", None, {"Location": string("`/_/ui/`")})},
    ),
    ("GET", "/_/ui/"): Operation(
        "getDashboard",
        "dashboard",
        "Read the dashboard's page",
        {200: response("The page.", {"text/html": string()}), 304: _UNCHANGED},
    ),
    ("GET", "/_/ui/FILE"): Operation(
        "getDashboardFile",
        "dashboard",
        "Read a script, style sheet or image of the dashboard",
        {
            200: response("The file.", {"text/*": string(), "image/svg+xml": string()}),
            304: _UNCHANGED,
        },
        (parameter("path", "file", string("The file's name.", minLength=1)),),
        errors=(404,),
    ),
}

_ETCD_MESSAGE: Final = {JSON_MEDIA_TYPE: ref("EtcdMessage")}

_ETCD: Final = Operation(
    "callEtcd",
    "etcd",
    "Call a method of etcd's v3 API",
    {200: response("The method's response.", _ETCD_MESSAGE)}
    | {
        status: response("The call has failed.", _ETCD_MESSAGE | PROBLEM)
        for status in HTTP_STATUSES.values()
    },
    (parameter("path", "call", string("The method.", enum=list(PATHS))),),
    _ETCD_MESSAGE,
    is_body_optional=True,
    description="etcd's documentation defines the messages, and each method checks"
    " permissions itself.  A streaming method responds with one object on each line.",
)

DESCRIPTIONS: Final[Mapping[Row, Operation]] = (
    _KEYS | _LEASES | _CLUSTER | _STATUS | _DASHBOARD | {("POST", "/v3/CALL"): _ETCD}
)

MERGED_ROWS: Final[Mapping[Row, Row]] = {
    ("POST", "/KEY"): ("POST", "/ID"),
    ("DELETE", "/ID"): ("DELETE", "/KEY"),
}
"""Maps a row to the row whose operation describes it too.  OpenAPI forbids two paths
that differ only in the name of a parameter, so `/KEY` and `/ID` are one path there."""
