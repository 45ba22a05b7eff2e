"""
Detection of truncated or damaged backups (docs/internals/formats.md).

The last 36 bytes of a backup are four zeros and the SHA-256 of everything before them.
They are checked while the backup is received; its contents are not interpreted here.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from attrs import define, field

_END: Final = bytes(4)
_END_BYTES: Final = 36


@define(slots=True, eq=False)
class EndCheck:
    """
    Verifies the end marker and checksum of a backup while the backup is received.

    @ivar size: bytes received so far.
    """

    size: int = 0
    _tail: bytes = b""
    _hash: Any = field(factory=hashlib.sha256)

    def feed(self, data: bytes) -> None:
        """Add the next bytes of the backup."""
        self.size += len(data)
        held = self._tail + data
        self._hash.update(held[:-_END_BYTES])
        self._tail = held[-_END_BYTES:]

    def is_whole(self) -> bool:
        """Whether the backup is complete and its checksum matches."""
        digest: bytes = self._hash.digest()
        return self._tail == _END + digest
