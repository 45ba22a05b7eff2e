"""
The search for one connection among the addresses of a host name.

Rule: one address's verdict is not the name's.  A forgotten record may lead to a server
with another certificate, so a failed handshake is followed by the next address, and the
name is untrusted only if all of its addresses are.  But members often listen at only
one family (IPv4 or IPv6) of a name, so a family in which no server was ever reached
does not count.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvdb.client.network.exchange import NoResponse
from kvdb.client.network.hosts.address_order import AddressOrder


class AddressRound:
    """
    Hands out the addresses of a host whose handshakes have not failed yet.  Its user
    connects, and after each failure calls `go_on_after` and connects again.

    @param is_looked_up: whether the addresses are all that the name has.
    @ivar address: the one that has accepted the present connection, if any.
    """

    def __init__(self, order: AddressOrder, is_looked_up: bool = True) -> None:
        self._order = order
        self._arrange = order.arrange if is_looked_up else order.by_failure
        self._errors: dict[str, NoResponse] = {}
        self._untried: list[str] = []
        self.address: str | None = None

    def arrange(self, addresses: Sequence[str]) -> list[str]:
        """Return those of the `addresses` that are left, in the order to try."""
        arranged = self._arrange(addresses)
        self._untried = [one for one in arranged if one not in self._errors]
        return list(self._untried)

    def connected(self, address: str) -> None:
        """Record the address that has accepted the connection."""
        self.address = address
        self._order.connected(address)

    def is_at_first_of(self, found: Sequence[str]) -> bool:
        """Whether the connection is at the address that a lookup would have chosen."""
        return self._order.arrange(found)[0] == self.address

    def go_on_after(self, error: NoResponse, now: float) -> None:
        """
        Record why the connection has failed, and return if another address is left.

        @raise NoResponse: none is left.
        """
        address, self.address = self.address, None
        if address is not None:
            self._errors[address] = error
            self._order.failed_at(address, now)
            if any(one not in self._errors for one in self._untried):
                return
        errors = list(self._errors.values())
        if not errors:
            raise error
        has_all_verdicts = address is not None or not any(
            map(self._order.has_reached_family, self._untried)
        )
        if has_all_verdicts and (len(errors) == 1 or all(e.hopeless for e in errors)):
            raise errors[0]
        told = [f"at {one}, {why}" for one, why in self._errors.items()]
        if address is None:
            told.append(f"elsewhere, {error}")
        raise NoResponse("; ".join(told), False)
