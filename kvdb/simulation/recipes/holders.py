"""
The checks of whoever holds a lock, a place in a semaphore, a leadership or a job.

Rules:

* a holder learns of its loss before the cluster deletes its key, unless someone else
  deletes the key;
* a holder whose `is_held` has been false never resumes.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from contextlib import contextmanager

from attrs import define, field

from kvdb.client import Job, Leadership, Lock
from kvdb.simulation.recipes.workload import require
from kvdb.store.commands import Record


@define(slots=True, eq=False)
class Holding:
    """
    One period in which `holder` holds something.

    @ivar key: the key that stands for it, which `holder.revision` has created.
    @ivar is_robbed: whether the workload has asked for the deletion of the key.
    @ivar is_over: whether `holder.is_held` has been false.
    """

    holder: Lock | Leadership | Job
    key: bytes
    is_robbed: bool = False
    is_over: bool = False


@define(slots=True, eq=False)
class Holders:
    """
    The holders of one recipe.

    @ivar _records: the recipe's current keys.
    """

    _records: Mapping[bytes, Record]
    _holdings: list[Holding] = field(factory=list)

    @contextmanager
    def holding(self, holder: Lock | Leadership | Job, key: bytes) -> Iterator[Holding]:
        """Check `holder` during the block."""
        holding = Holding(holder, key)
        self._holdings.append(holding)
        try:
            yield holding
        finally:
            self._holdings.remove(holding)

    def check(self) -> None:
        """@raise Violation: a holder has resumed, or has outlasted its key."""
        for one in self._holdings:
            if not one.holder.is_held:
                one.is_over = True
                continue
            require(not one.is_over, f"the holder of {one.key!r} has resumed")
            record = self._records.get(one.key)
            is_there = record and record.create_revision == one.holder.revision
            require(is_there or one.is_robbed, f"{one.key!r} is gone, but still held")

    def require_turn(
        self, holder: Lock | Leadership, places: int, companions: Container[bytes] = ()
    ) -> None:
        """
        Require that a new holder's key is among the `places` oldest.  With `check`,
        this limits the number of holders, serves the contenders in order, and makes a
        lock's fencing tokens rise.

        @param companions: keys that do not count.
        """
        older = [
            key
            for key, record in self._records.items()
            if record.create_revision < holder.revision and key not in companions
        ]
        require(len(older) < places, f"{holder.key!r} is held ahead of {older}")
