"""
The order in which a client tries the addresses of a host name.

A member that hangs or refuses requests still accepts connections, so the first address
that connects is not always one that serves.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

RANK_BYTES: Final = 4


class AddressOrder:
    """
    Orders the addresses of one endpoint so that the one that failed last comes last.
    Any thread may use it.

    @param entropy: returns random bytes, with which each address gets a lasting rank
        within its family (IPv4 or IPv6); None to keep the resolver's order.
    @ivar count: how many addresses the last lookup has found.
    """

    count = 1

    def __init__(self, entropy: Callable[[int], bytes] | None = None) -> None:
        self._entropy = entropy
        self._ranks: dict[str, bytes] = {}
        self._failed: dict[str, float] = {}  # with the time of the failure
        self._reached: set[bool] = set()  # for each family, whether it is IPv6
        self._current: str | None = None
        self._left_at = 0.0

    def arrange(self, addresses: Sequence[str]) -> list[str]:
        """Return the `addresses` that a lookup has found, in the order to try them."""
        known, self.count = self._failed, len(addresses)
        self._failed = {one: known[one] for one in addresses if one in known}
        return self.by_failure(self._spread(addresses))

    def by_failure(self, addresses: Sequence[str]) -> list[str]:
        """Order some of the `addresses`, and forget nothing about the others."""
        failed = self._failed
        return sorted(addresses, key=lambda one: failed.get(one, float("-inf")))

    def _spread(self, addresses: Sequence[str]) -> Sequence[str]:
        """Sort the addresses by rank, but leave each position to its family."""
        if (entropy := self._entropy) is None or len(addresses) < 2:
            return addresses
        known = self._ranks
        ranks = {one: known.get(one) or entropy(RANK_BYTES) for one in addresses}
        self._ranks = ranks
        ranked = sorted(addresses, key=ranks.__getitem__)
        ipv4 = (one for one in ranked if ":" not in one)
        ipv6 = (one for one in ranked if ":" in one)
        return [next(ipv6 if ":" in one else ipv4) for one in addresses]

    def connected(self, address: str) -> None:
        """Record the address to which the newest connection goes."""
        self._current = address
        self._reached.add(":" in address)

    def has_reached_family(self, address: str) -> bool:
        """Whether any address of the same family has ever accepted a connection."""
        return (":" in address) in self._reached

    def failed(self, begun: float, now: float) -> None:
        """Record the failure, at the time `now`, of a request that began at `begun`."""
        # A request from before the last failure went to the address that was left then.
        if begun >= self._left_at and self._current is not None:
            self._left_at = now
            self.failed_at(self._current, now)

    def failed_at(self, address: str, now: float) -> None:
        """Record a failure whose address is known."""
        self._failed[address] = now
        if self._current == address:
            self._current = None
