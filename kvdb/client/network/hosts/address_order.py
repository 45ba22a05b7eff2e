"""
The order in which a client tries the addresses of a host name.

A member that hangs or refuses requests still accepts connections, so the first address
that connects is not always one that serves.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import TypeVar

A = TypeVar("A", bound=Hashable)


class AddressOrder:
    """
    Orders the addresses of one endpoint so that the one that failed last comes last.
    Any thread may use it.
    """

    def __init__(self) -> None:
        self._failed: dict[Hashable, float] = {}  # with the time of the failure
        self._current: Hashable | None = None
        self._left_at = 0.0

    def arrange(self, addresses: Sequence[A]) -> list[A]:
        """Return the `addresses` that a lookup has found, in the order to try them."""
        known = self._failed
        failed = self._failed = {one: known[one] for one in addresses if one in known}
        return sorted(addresses, key=lambda one: failed.get(one, float("-inf")))

    def connected(self, address: Hashable) -> None:
        """Record the address to which the newest connection goes."""
        self._current = address

    def failed(self, begun: float, now: float) -> None:
        """Record the failure, at the time `now`, of a request that began at `begun`."""
        # A request from before the last failure went to the address that was left then.
        if begun >= self._left_at and self._current is not None:
            self._failed[self._current] = self._left_at = now
            self._current = None
