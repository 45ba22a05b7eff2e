"""
Chooses the parts in which a range is deleted that is too large for one revision.

A part is one transaction.  It has a nested transaction for each *run* of neighbouring
keys, which deletes the run only if no key in it is newer than the deletion::

    keys   old old old NEW old old old old ...
    runs   `---------'     `-----' `-----'

Rules:

* a key that was written after the deletion began is never deleted, so a part may be
  proposed twice;
* a write into a run between its reading and its deletion spares the whole run.  That
  run is read again, and the runs become shorter, down to single keys.  So a deletion
  ends however fast clients write into its range.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define, field, frozen

from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import Outcome
from kvdb.core.store.engine.base import Pair
from kvdb.core.store.transaction import (
    Compare,
    DeleteKeys,
    Relation,
    Target,
    Transaction,
)

RUNS_IN_PART: Final = 8
"""
The number of runs into which a full part is divided, if it has no newer keys.  The runs
of a large part are long enough for the engine to delete each with one marker
(`kvdb.core.store.applying.removal`).
"""

MAX_RUNS: Final = 128
"""The most runs in one part.  Each newer key between the old ones ends a run."""


@frozen(slots=True)
class PartSize:
    """
    The size of one part of a deletion.

    @ivar keys: the most keys in the part.
    @ivar size: the bytes of keys and records after which the part ends.
    """

    keys: int
    size: int


@define(slots=True, eq=False)
class Part:
    """
    Collects the keys of one part of a deletion, and builds its command.

    @ivar rest: the end of the range, which is not in the part; None if there is none.
    @param began: the store's revision when the deletion began.
    """

    rest: KeyRange | None
    _began: int
    _limit: PartSize
    _runs: list[KeyRange] = field(factory=list)
    _keys: int = 0
    _size: int = 0
    _keys_in_run: int = 0

    @property
    def is_empty(self) -> bool:
        """Whether the part has no key to delete."""
        return not self._runs

    @property
    def is_full(self) -> bool:
        """Whether the part takes no further key."""
        return (
            self._keys >= self._limit.keys
            or self._size > self._limit.size
            or len(self._runs) >= MAX_RUNS
        )

    def add(self, found: Sequence[Pair], unread: KeyRange | None) -> None:
        """
        Add the old keys among `found`, the first records of `rest`, as far as they fit.

        @param unread: what follows `found` in the range; None if nothing does.
        """
        assert self.rest is not None, "keys were added after the end of the range"
        runs, run_length = self._runs, max(1, self._limit.keys // RUNS_IN_PART)
        for key, record in found:
            if self.is_full:
                self.rest = KeyRange(key, self.rest.high)
                return
            if RECORD.unpack_from(record)[1] > self._began:
                self._keys_in_run = 0
                continue
            low = runs.pop().low if self._keys_in_run else key
            runs.append(KeyRange(low, key + b"\0"))
            self._keys_in_run = (self._keys_in_run + 1) % run_length
            self._keys += 1
            self._size += len(key) + len(record)
        self.rest = unread

    def command(self) -> Transaction:
        """The transaction that deletes each run in which no key has changed."""
        return Transaction(
            success=[
                Transaction(
                    [Compare(run, Target.MOD, Relation.LESS, self._began + 1)],
                    [DeleteKeys(run)],
                )
                for run in self._runs
            ]
        )

    def deleted_by(self, outcome: Outcome) -> int:
        """The number of keys that `command` has deleted."""
        return sum(outcome.results[1 + len(self._runs) :])

    def first_spared_by(self, outcome: Outcome) -> bytes | None:
        """The start of the first run that `command` has spared; None if it has none."""
        held = zip(self._runs, outcome.results[1:], strict=False)
        return next((run.low for run, is_deleted in held if not is_deleted), None)
