"""
Decides which client connections a member serves, and which of them a watch may occupy.

Over HTTP/1.1 each watch occupies a connection, so a program that leaks watches leaks
connections.  Nothing but its address tells whose a new connection is, and other
programs may have the same address.  So the last connections are *restricted*: they
serve every request except those that would occupy them indefinitely.

Rules:

* No connection is refused while fewer than `--max-connections` are open.
* Beyond that, a reserve serves the addresses that hold few connections, and gives
  restricted connections to the others (`kvdb.common.shared_pool`).
* A reserve that is too small for this is topped up from `--max-connections`.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from kvdb.common.shared_pool import Place, SharedPool

SMALLEST_RESERVE_SHARE: Final = 8
"""The reserve has at least one connection for this many of `--max-connections`, even if
the limit of open files leaves no room beyond that option."""


class ConnectionPool:
    """
    The client connections that one member serves.

    @ivar size: the value of `--max-connections`.
    @param reserve: how many more connections may be open.
    """

    def __init__(self, size: int, reserve: int) -> None:
        self.size = size
        self._most = size + reserve
        reserve = max(reserve, size // SMALLEST_RESERVE_SHARE)
        self._pool = SharedPool(self._most - reserve, reserve)
        # None for a connection that only the first rule has admitted.
        self._places: dict[Hashable, Place | None] = {}
        self._restricted: dict[Hashable, str] = {}  # with their addresses

    def admit(self, connection: Hashable, address: str) -> bool:
        """Count a new connection from `address`, or return False if it is refused."""
        if len(self._places) >= self._most:
            return False
        place = self._pool.take(address, address)
        if place is None:
            # As a holder of its own, it is limited only by the share of its address.
            place = self._pool.take(connection, address)
            if place is None and len(self._places) >= self.size:
                return False
            self._restricted[connection] = address
        self._places[connection] = place
        return True

    def is_restricted(self, connection: Hashable) -> bool:
        """
        Whether a watch must not occupy `connection`.  A restriction is lifted if there
        is room by now, because a client may keep a connection long after a leak.
        """
        address = self._restricted.get(connection)
        if address is None:
            return False
        place = self._pool.take(address, address)
        if place is not None:
            self.release(connection)
            self._places[connection] = place
        return place is None

    def release(self, connection: Hashable) -> None:
        """Stop counting `connection`, if it was admitted."""
        self._restricted.pop(connection, None)
        if (place := self._places.pop(connection, None)) is not None:
            self._pool.release(place)
