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
"""The most keys that are counted in one turn of the reactor."""

COUNT_SLICE_BYTES: Final = 4 << 20
"""
The bytes of records after which counting keys stops for one turn of the reactor.  The
engine reads each key's record along with the key.
"""

_FIRST: Final = b"k"
_END: Final = b"l"


@define(slots=True, eq=False)
class KeyCount:
    """
    Counts the current keys of an engine, one slice at a time.

    @ivar keys: the number of keys whose engine keys are below `reached`.  Code that
        creates or deletes such a key must adjust the number.
    @ivar reached: the engine key at which counting continues.
    """

    keys: int = 0
    reached: bytes = _FIRST

    @property
    def has_begun(self) -> bool:
        """Whether at least one slice of keys has been counted."""
        return self.reached != _FIRST

    @property
    def is_complete(self) -> bool:
        """Whether `keys` is the number of all keys."""
        return self.reached == _END

    def count_slice(self, engine: Engine) -> None:
        """
        Count the next slice of keys, if any remain.  The caller must have no unwritten
        batch, because only the engine is read.
        """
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
