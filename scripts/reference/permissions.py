"""
The table of permissions in docs/reference/security.md.

An HTTP request's permission comes from the table of endpoints.  The services of etcd's
API check permissions in their handlers, so their methods are listed here, and
tests/api/etcd/test_rights.py checks the list by calling every served method.
"""

from __future__ import annotations

from typing import Final

from attrs import field, frozen

from kvdb.api.rest.endpoints import ENDPOINTS, Endpoint
from kvdb.core.access.rights import Right


def _names(text: str) -> tuple[str, ...]:
    return tuple(text.split())


@frozen
class Permission:
    """
    A row of the table.

    @ivar right: the right that its HTTP endpoints declare; None if it has none.
    @ivar methods: the methods of etcd's API that require it.
    @ivar only: the endpoints that it describes more exactly than `right` does; empty
        for all other endpoints with that right.
    """

    text: str
    right: Right | None
    methods: tuple[str, ...] = field(default="", converter=_names)
    only: tuple[str, ...] = ()


PERMISSIONS: Final = (
    Permission("none", Right.NOTHING, "Authenticate AuthStatus"),
    Permission(
        "any user or role",
        Right.ANY_ROLE,
        "Status MemberList Alarm LeaseGrant LeaseLeases LeaseTimeToLive",
    ),
    Permission(
        "`read` on all requested keys",
        Right.READ,
        "Range RangeStream Watch Leader Observe",
    ),
    Permission(
        "`write` on all requested keys",
        Right.WRITE,
        "Put DeleteRange Unlock Proclaim Resign",
    ),
    Permission(
        "`read` on the keys that are compared or read, and `write` on those that are"
        " changed",
        Right.ANY_ROLE,
        "Txn",
        only=("POST /_/txn",),
    ),
    Permission(
        "`read` and `write` on the prefix of the lock or election",
        None,
        "Lock Campaign",
    ),
    Permission("`write` on at least one key", Right.WRITE_ANY),
    Permission(
        "`read` on every key of the lease", Right.ANY_ROLE, only=("GET /_/leases/ID",)
    ),
    Permission(
        "`write` on every key of the lease",
        Right.ANY_ROLE,
        "LeaseKeepAlive LeaseRevoke",
        only=("POST /_/leases/ID", "DELETE /_/leases/ID"),
    ),
    Permission("`read` on the whole store", Right.READ, only=("GET /_/leases",)),
    Permission("`metrics`", Right.METRICS),
    Permission(
        "`admin`",
        Right.ADMIN,
        """Snapshot Compact MoveLeader MemberAdd MemberUpdate MemberPromote MemberRemove
        Defragment Hash HashKV""",
    ),
    Permission(
        "the role `root`",
        None,
        """AuthEnable AuthDisable UserAdd UserGet UserList UserDelete UserChangePassword
        UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete
        RoleGrantPermission RoleRevokePermission""",
    ),
)


def _request(endpoint: Endpoint) -> str:
    return f"{endpoint.method} {endpoint.path}"


def _permission_of(endpoint: Endpoint) -> Permission:
    rows = [one for one in PERMISSIONS if one.right is endpoint.right]
    exact = [one for one in rows if _request(endpoint) in one.only]
    [found] = exact or [one for one in rows if not one.only]
    return found


def table() -> str:
    """Return the table of all permissions, with the requests that require each."""
    # The column for etcd's API covers the gateway.
    endpoints = [one for one in ENDPOINTS if one.path != "/v3/CALL"]
    lines = ["| permission | HTTP API | etcd's API |", "| --- | --- | --- |"]
    for row in PERMISSIONS:
        requests = [_request(one) for one in endpoints if _permission_of(one) is row]
        cells = (
            ", ".join(f"`{name}`" for name in names)
            for names in (requests, row.methods)
        )
        lines.append(f"| {row.text} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"
