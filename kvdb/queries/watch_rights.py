"""
Whether a watch goes on after users or roles have changed, in every API.

Rules: it does while its client may read all of its keys.  No secret is checked here,
which takes time: a client whose credentials are not known watches again to show them.
"""

from __future__ import annotations

from collections.abc import Callable

from kvdb.access.rights import reads
from kvdb.access.rules import Principal
from kvdb.database import DatabaseError, Revoked, Selection, UnknownCredentials
from kvdb.key_range import KeyRange


def selection_for(
    client: Callable[[], Principal | None], keys: KeyRange, replaced: bool = False
) -> Selection:
    """@param client: returns it by the present rules; None if it is not known."""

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

    return Selection(keys, replaced, refusal)
