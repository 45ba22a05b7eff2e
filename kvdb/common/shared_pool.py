"""
A pool that one leaking client cannot empty for the others.

Anyone may take the pool's ordinary places.  When they are all taken, a reserve serves
the holders that have little, where a holder is a connection or whatever else tells
clients apart best.  The fuller the reserve is, and the more of it has gone to the
holder's address, the less counts as little.  So holders that ask for ever more leave
something for a newcomer, even for one at their own address.

Rules:

* Nobody is refused while fewer places than the pool's size are taken.
* One address gets at most a quarter of the reserve, rounded up, however many holders it
  has.
* No place is taken away, and nothing is remembered of a holder that has none.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from typing import Final, NamedTuple, TypeVar

from attrs import Factory, define, field

HOLDER_WEIGHT: Final = 32
"""Places of a pool's reserve that must be free for each place that a holder has, in the
reserve or not, before that holder gets another."""

ADDRESS_WEIGHT: Final = 3
"""Further places of a pool's reserve that must be free for each one that an address
has, before that address gets another."""

_Key = TypeVar("_Key")


def usual_reserve(size: int) -> int:
    """
    Return the reserve for a pool of `size` ordinary places.  It is large, because a
    leak takes every ordinary place that is freed, until all other clients depend on it.
    """
    return (size + 1) // 2


class Place(NamedTuple):
    """One place of a `SharedPool`, which its holder must release exactly once."""

    holder: Hashable
    address: str
    is_reserved: bool


@define(slots=True, eq=False)
class SharedPool:
    """
    A limited number of places, with a reserve for the holders that have few of them.

    @ivar size: the number of ordinary places.
    @ivar reserve: the number of places beyond `size`.
    """

    size: int
    reserve: int = Factory(lambda self: usual_reserve(self.size), takes_self=True)
    _ordinary: int = field(init=False, default=0)
    _reserved: int = field(init=False, default=0)
    _by_holder: Counter[Hashable] = field(init=False, factory=Counter)
    _reserved_by_address: Counter[str] = field(init=False, factory=Counter)

    def take(self, holder: Hashable, address: str) -> Place | None:
        """Give `holder`, a client at `address`, a place; None if it is refused."""
        is_reserved = self._ordinary >= self.size
        if is_reserved:
            must_stay_free = (
                HOLDER_WEIGHT * self._by_holder[holder]
                + ADDRESS_WEIGHT * self._reserved_by_address[address]
            )
            if self.reserve - self._reserved <= must_stay_free:
                return None
            self._reserved += 1
            self._reserved_by_address[address] += 1
        else:
            self._ordinary += 1
        self._by_holder[holder] += 1
        return Place(holder, address, is_reserved)

    def release(self, place: Place) -> None:
        """Free a place that `take` has returned."""
        count_down(self._by_holder, place.holder)
        if place.is_reserved:
            self._reserved -= 1
            count_down(self._reserved_by_address, place.address)
        else:
            self._ordinary -= 1


def count_down(counts: Counter[_Key], key: _Key) -> None:
    """Subtract 1 from the count of `key`, and forget `key` when that reaches 0."""
    counts[key] -= 1
    if not counts[key]:
        del counts[key]
