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
"""
The most keys that are counted in one iteration of the event loop, while the store's
keys are counted for metrics.
"""

COUNT_SLICE_BYTES: Final = 4 << 20
"""
The bytes of records after which counting the store's keys pauses until the next
iteration of the event loop.  Bytes matter because the storage engine reads each key's
value along with the key.
"""

_FIRST: Final = b"k"
_END: Final = b"l"


@define(slots=True, eq=False)
class KeyCount:
    """
    Counts the keys in the store, a few thousand per call, so that counting does not
    block the event loop.

    @ivar keys: the number of keys that counting has passed so far.  Code that creates
        or deletes a key that sorts before `reached` must adjust the number.
    @ivar reached: the key in the storage engine at which counting continues.
    """

    keys: int = 0
    reached: bytes = _FIRST

    @property
    def has_begun(self) -> bool:
        """Whether counting the store's keys, which is done in steps, has started."""
        return self.reached != _FIRST

    @property
    def is_complete(self) -> bool:
        """
        Whether counting has reached the end of the store, so that `keys` is the total.
        """
        return self.reached == _END

    def count_slice(self, engine: Engine) -> None:
        """
        Count up to `COUNT_SLICE_KEYS` more of the store's keys, if any remain.  All
        pending changes must have been written to `engine`, because only the engine is
        read.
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
