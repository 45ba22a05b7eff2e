"""
What the engine keeps of the store as a whole, in one record: how far it got, and the
counters that belong to no single kind of engine record.

======  ======================================================================
``ms``  format version, then the numbers in docs/internals/store-format.md
======  ======================================================================
"""

from __future__ import annotations

import struct
from typing import Final

STATE_KEY: Final = b"ms"

STORE_FORMAT: Final = 4
"""Version 1 has no events that share a revision, no leases, users and alarms, and no
names of members.  Version 2 has no revisions that were skipped.  Version 3 has lower
limits for compares."""

BOOTSTRAP_INDEX: Final = 1
"""The index of a new cluster's initial state."""

_STATE: Final = struct.Struct(">HQQQQQQQQQ")
_VERSION: Final = struct.Struct(">H")


class StoreFormatError(Exception):
    """The store was written by a later release."""


def encode_state(*numbers: int) -> bytes:
    """Encode the format version and the numbers, in their order on the disk."""
    return _STATE.pack(*numbers)


def decode_state(data: bytes) -> tuple[int, ...]:
    """
    Decode the format version and the numbers.

    @raise StoreFormatError: a later release wrote them.
    """
    # Before anything else: a later format may have another length.
    version = _VERSION.unpack_from(data)[0]
    if version > STORE_FORMAT:
        raise StoreFormatError(
            f"the store has format {version}, this release of kvdb reads"
            f" {STORE_FORMAT}: start a later release"
        )
    return _STATE.unpack(data)
