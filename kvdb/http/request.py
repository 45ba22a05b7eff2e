"""
A request as its handler sees it, independent of the server.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from attrs import field, frozen
from twisted.internet.defer import Deferred

from kvdb.access.rights import Need
from kvdb.access.rules import UNRESTRICTED, Principal


@frozen(slots=True)
class ApiRequest:
    """
    @ivar path: as it was sent, without the query.
    @ivar headers: the values of each, separated by commas, by lower-case name.
    @ivar read: fires with the body once it has arrived.  Check the head before calling
        it: a client that waits for `100 Continue` gets it now, and sends the body.
    @ivar address: the client's IP address.
    @ivar require: raises a `Problem` if the client lacks a right.  For those that the
        table of endpoints cannot give, as they depend on the body or on the store.
    @ivar principal: the client, when its request was accepted.
    @ivar principal_now: returns the same by the present rules, see `Guard.known`.
    """

    method: bytes
    path: bytes
    args: Mapping[bytes, Sequence[bytes]]
    headers: Mapping[str, str] = field(repr=False)  # some are secret
    read: Callable[[], Deferred[bytes]] = field(repr=False)
    address: str = ""
    require: Callable[[Need], None] = field(default=lambda _: None, repr=False)
    principal: Principal = UNRESTRICTED
    principal_now: Callable[[], Principal | None] = field(
        default=lambda: UNRESTRICTED, repr=False
    )

    def header(self, name: str) -> str | None:
        """A header's value."""
        return self.headers.get(name)
