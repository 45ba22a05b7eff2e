"""
The blocks of keys at revisions that are too old for the index's list of recent changes.

A client that pages through a range asks for many counts at one revision.  The blocks of
that revision are made once: the current blocks are copied, and the creations and
deletions since are undone in the copy.  If those are more than the keys to count, or
have been compacted, the blocks start as one gap instead, and readers count what they
need.

Rule: the blocks of a revision never change, except that their gaps are counted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from attrs import define, field

from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.errors import CompactedRevision
from kvdb.core.store.history import EventPart
from kvdb.core.store.ranges.key_blocks import KeyBlocks

MAX_PAST_REVISIONS: Final = 1024
"""The most past revisions whose blocks of keys are kept."""

MAX_PAST_BLOCKS: Final = 1 << 18
"""
The most blocks of keys that are kept for all past revisions together, unless they
belong to one revision.  A block that is copied takes 24 bytes.
"""

UNDONE_AT_ONCE: Final = 500
"""The number of changes after which undoing them in a copy of the blocks pauses."""

Events: TypeAlias = Callable[[int, int], Iterator[EventPart]]
"""
A function that yields the changes after a given revision, in order, from a given part
of the next revision on.
"""


@define(slots=True, eq=False, repr=False)
class PastBlocks:
    """
    The blocks of keys at one past revision.  They are valid once `undo_slice` has
    returned True.

    @ivar _undone: the revision up to which the changes have been undone.
    @ivar _newest: the revision at which the blocks were copied.
    @ivar _budget: how many more changes are cheaper to undo than counting the keys.
    @ivar _undone_parts: how many parts of the next revision have been undone.
    """

    blocks: KeyBlocks
    _undone: int = 0
    _newest: int = 0
    _budget: int = 0
    _undone_parts: int = 0

    def undo_slice(self, events: Events) -> bool:
        """Undo some more of the later changes, and return whether all are undone."""
        if self._undone >= self._newest:
            return True
        try:
            self._undo(events)
        except CompactedRevision:
            self._budget = -1
        if self._budget < 0:
            self.blocks, self._undone = KeyBlocks(), self._newest
        if self._undone < self._newest:
            return False
        self.blocks.rebalance(None)
        return True

    def _undo(self, events: Events) -> None:
        pause_at = self._budget - UNDONE_AT_ONCE
        for revision, changes, number, count in events(
            self._undone, self._undone_parts
        ):
            if revision > self._newest:
                break
            for event in changes:
                # The bytes stay as they are, because only the counts are used.
                if event.operation is CommandType.DELETE:
                    self.blocks.change(event.key, 1, 0)
                elif not event.previous:
                    self.blocks.change(event.key, -1, 0)
            self._undone_parts = (number + 1) % count
            self._undone = revision - 1 if self._undone_parts else revision
            self._budget -= len(changes)
            if self._budget <= pause_at:
                return
        self._undone = self._newest


@define(slots=True, eq=False, repr=False)
class PastRevisions:
    """Keeps the blocks of the past revisions that were last asked for."""

    _kept: dict[int, PastBlocks] = field(factory=dict)

    def get(
        self, revision: int, keys: KeyRange, current: KeyBlocks, newest: int
    ) -> PastBlocks:
        """
        The blocks at `revision`, for counting the range `keys`.

        @param current: the blocks at the revision `newest`.
        """
        kept = self._kept
        past = kept.pop(revision, None)
        if past is None:
            estimate = current.count(current.divide(keys)[0])
            if newest - revision <= estimate:
                past = PastBlocks(current.copy(), revision, newest, estimate)
            else:
                past = PastBlocks(KeyBlocks())
            total = sum(len(one.blocks.firsts) for one in (past, *kept.values()))
            while kept and (len(kept) >= MAX_PAST_REVISIONS or total > MAX_PAST_BLOCKS):
                total -= len(kept.pop(next(iter(kept))).blocks.firsts)
        kept[revision] = past
        return past
