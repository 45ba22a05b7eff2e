"""
Whether a watch goes on after users or roles have changed, in every API.

A watch continues while its client may read all of its keys.  No secret is verified
here, because that is slow: a client whose credentials are no longer recognized must
start a new watch to present them.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

from kvdb.common.key_range import KeyRange
from kvdb.core.access.rights import reads
from kvdb.core.access.rules import Principal
from kvdb.core.database import DatabaseError, Revoked, Selection, UnknownCredentials


def selection_for(
    client: Callable[[], Principal | None],
    keys: KeyRange,
    replaced: bool = False,
    address: str = "",
    connection: Hashable = None,
    ends_in_outage: bool = True,
) -> Selection:
    """
    Create the `Selection` (the description of what a watch receives) for a watch on
    `keys`, with a check that ends the watch when its client loses permission to read
    them.

    @param client: returns the watch's client under the current access rules, or None if
        its credentials are not recognized.
    @param address: the client's IP address.
    @param connection: identifies the client's connection.
    @param ends_in_outage: see `Selection`.
    """

    def refusal(why: str) -> DatabaseError | None:
        principal, need = client(), reads(keys)
        if principal is not None and need.is_met_by(principal):
            return None
        if principal is None or principal.name is None:
            return UnknownCredentials(
                f"{why}: the watch requires valid credentials",
                "Watch again, with since.",
            )
        return Revoked(f"{why}: {principal} has no role with {need}")

    first = client()
    user = None if first is None else first.name
    return Selection(keys, replaced, refusal, ends_in_outage, user, address, connection)
