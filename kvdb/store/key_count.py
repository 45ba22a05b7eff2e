"""
The number of keys in the store, for metrics.

The store does not record that number, and counting a large store takes seconds.  So the
keys are counted in slices, from the first time that somebody asks.  A key that is
created or deleted where counting has already passed corrects the count at once.
"""

from __future__ import annotations

from typing import Final

from attrs import define

from kvdb.store.engine.base import Engine

COUNT_SLICE_KEYS: Final = 5000
"""Keys that are counted in one turn of the reactor."""

COUNT_SLICE_BYTES: Final = 4 << 20
"""Bytes of their records, which the engine reads with them."""

_FIRST: Final = b"k"
_END: Final = b"l"


@define(slots=True, eq=False)
class KeyCount:
    """
    Counts the current records of an engine.

    @ivar keys: the number of records whose names in the engine are below `reached`.
        Whoever creates or deletes one of them changes it.
    @ivar reached: the name at which counting continues.
    """

    keys: int = 0
    reached: bytes = _FIRST

    @property
    def has_begun(self) -> bool:
        """Whether a slice was counted."""
        return self.reached != _FIRST

    @property
    def is_complete(self) -> bool:
        """Whether `keys` is the number of all keys."""
        return self.reached == _END

    def count_slice(self, engine: Engine) -> None:
        """Count some more keys, if any are left.  No batch may be pending."""
        if self.is_complete:
            return
        keys = size = 0
        reached = _END
        for name, record in engine.scan(self.reached, _END):
            if keys >= COUNT_SLICE_KEYS or size >= COUNT_SLICE_BYTES:
                reached = name
                break
            keys += 1
            size += len(record)
        self.keys, self.reached = self.keys + keys, reached
