"""
A checksum over all keys, to compare members.
"""

from __future__ import annotations

import struct
from typing import Final

from google_crc32c import extend as extend_crc32c

from kvdb.api.queries.range_query import CHECKED_AFTER
from kvdb.common.key_range import ALL_KEYS
from kvdb.common.lanes import Turns
from kvdb.core.store.ranges.range_view import RangeView

_LENGTHS: Final = struct.Struct(">II")


async def checksum(view: RangeView, turns: Turns) -> int:
    """
    Compute the CRC-32C of all keys with their records, pausing regularly so that other
    requests can run.  The checksum covers, for each key in order, the lengths of key
    and record (4 bytes each, big-endian), the key, and the record (revisions, version,
    lease, value).  The result is the same on all members at the same revision.

    @param view: the store's keys as of one revision; this function closes the view.
    """
    value = 0
    parts: list[bytes] = []
    try:
        for key, record in view.scan(ALL_KEYS):
            if record:  # or else the key does not exist at the revision
                parts += (_LENGTHS.pack(len(key), len(record)), key, record)
            if not record or len(parts) >= 3 * CHECKED_AFTER:
                value = extend_crc32c(value, b"".join(parts))
                parts = []
                if turns.is_over():
                    await turns.turn()
        whole: int = extend_crc32c(value, b"".join(parts))
        return whole
    finally:
        view.close()
