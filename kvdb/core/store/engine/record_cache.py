"""
A cache of recently used current records, so that a write need not ask the engine which
record it replaces.

There are two generations: records in use are put into the younger one.  When that has
grown to half of the limit, it becomes the older one, and the previous older one is
dropped.

Rules: the cache has what the engine has, or will have once the current batch is
written; it is limited in bytes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import define, field

MAX_CACHED_BYTES: Final = 4 << 20
"""
The memory limit of the cache of recently used keys' records.  The limit covers both of
the cache's dictionaries (newer and older records), including their overhead.
"""

CACHE_OVERHEAD_BYTES: Final = 200
"""
The approximate memory that a cached record needs in addition to its key and content.
"""


@define(slots=True, eq=False)
class RecordCache:
    """
    A cache of the current encoded records of recently used keys, limited to
    `max_bytes`.  Records are looked up by their keys in the storage engine.
    """

    max_bytes: int = MAX_CACHED_BYTES
    _young: dict[bytes, bytes] = field(factory=dict)
    _old: dict[bytes, bytes] = field(factory=dict)
    _young_bytes: int = 0

    def __len__(self) -> int:
        return len(self._young) + len(self._old)

    def missing(self, keys: Iterable[bytes]) -> list[bytes]:
        """The keys among `keys` whose records are not cached."""
        young, old = self._young, self._old
        return [key for key in keys if key not in young and key not in old]

    def get(self, key: bytes) -> bytes | None:
        """The cached record of `key`, or None if it is not cached."""
        record = self._young.get(key)
        if record is None:
            record = self._old.get(key)
            if record is not None:
                self.put(key, record)
        return record

    def put(self, key: bytes, record: bytes) -> None:
        """Cache a record that was just written or read."""
        self._young[key] = record
        self._young_bytes += len(key) + len(record) + CACHE_OVERHEAD_BYTES
        if 2 * self._young_bytes > self.max_bytes:
            self._old, self._young = self._young, {}
            self._young_bytes = 0

    def discard(self, key: bytes) -> None:
        """Remove the record of a deleted key from the cache."""
        self._young.pop(key, None)
        self._old.pop(key, None)

    def clear(self) -> None:
        """Empty the cache, as is necessary when the store's content is replaced."""
        self._young.clear()
        self._old.clear()
        self._young_bytes = 0
