"""
A request as its handler sees it, independent of the server.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence

from attrs import define, field
from twisted.internet.defer import Deferred

from kvdb.api.activity.action import Action
from kvdb.common.tasks import Wait, ready
from kvdb.core.access.rights import Need
from kvdb.core.access.rules import UNRESTRICTED, Principal


@define(slots=True)
class ApiRequest:
    """
    An HTTP request as its handler sees it, independent of twisted.web.

    @ivar path: the path as it was sent, without the query.
    @ivar headers: maps each lower-case name to its values, joined by commas.
    @ivar read: waits for the body.  Validate the head before calling `read`, which
        makes a client that waits for `100 Continue` send the body.
    @ivar address: the client's IP address.
    @ivar principal: the client's user and permissions at the latest check of access.
        Handlers check with it the permissions that depend on the body or on the store.
    @ivar principal_now: returns the client's user and permissions under the current
        access rules; see `Guard.known`.
    @ivar certificate_name: the common name in the client's verified certificate; None
        if it has none, if certificates are required, or if a browser presented it for a
        foreign web page.
    @ivar has_certificate: whether the client has a verified one; None without TLS.
    @ivar action: describes the request to the audit log and `top`; None if unobserved.
        A handler adds what neither the URL nor the response shows.
    @ivar has_passed_barrier: whether the check of access has waited for a read barrier,
        so that a linearizable read needs no second one.
    @ivar permit_revision: while only this member's possibly stale accounts have allowed
        the request, their revision; otherwise 0 (`kvdb.api.rest.writes`).
    @ivar needs: the permissions that the body requires, which `recheck` checks too.
    @ivar generation: the `Guard.generation` of the rules by which access was checked.
    @ivar recheck: given this request, checks its access again if the rules have changed
        since or may have been stale, and otherwise returns None.  Handlers use it
        through `Context.wait`.
    @ivar connection: identifies the client's connection, equal for all its requests.
        None on the fast path, which serves nothing that lasts.
    """

    method: bytes
    path: bytes
    args: Mapping[bytes, Sequence[bytes]]
    headers: Mapping[str, str] = field(repr=False)  # some are secret
    read: Callable[[], Wait[bytes]] = field(repr=False)
    address: str = ""
    principal: Principal = UNRESTRICTED
    principal_now: Callable[[], Principal | None] = field(
        default=lambda: UNRESTRICTED, repr=False
    )
    certificate_name: str | None = None
    has_certificate: bool | None = field(default=None, kw_only=True)
    action: Action | None = None
    has_passed_barrier: bool = False
    permit_revision: int = 0
    needs: Sequence[Need] = ()
    generation: int = 0
    recheck: Callable[[ApiRequest], Deferred[None] | None] = field(
        default=lambda _: None, repr=False
    )
    connection: Hashable = field(default=None, repr=False)

    def header(self, name: str) -> str | None:
        """Return the value of the header with the lower-case `name`; None if absent."""
        return self.headers.get(name)


def no_body() -> Wait[bytes]:
    """The `read` of a request that has no body."""
    return ready(b"")
