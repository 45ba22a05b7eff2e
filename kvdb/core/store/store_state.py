"""
The engine record that describes the store as a whole: its format, its applied index,
and the counters that belong to no other kind of record.

======  ======================================================================
``ms``  format version, then the numbers in docs/internals/formats.md
======  ======================================================================
"""

from __future__ import annotations

import struct
from typing import Final

STORE_FORMAT: Final = 8
"""
The newest store format that this release reads and writes.

Format 2 added several changes at one revision (transactions), leases, users, alarms and
the names of members.  Format 3 added jumps in the revision (`AdvanceRevision`).  Format
4 raised the number of keys that a transaction may compare, and added the record which
says that clients of etcd see member ids with their bits rotated.  Format 5 raised the
number of keys that one command may change, and keeps the events of a large revision in
several records.  Format 6 drops the records that the compacted revision replaced, and
records the members that were replaced because they had lost their data.  Format 7 marks
the deletions of expired leases.  Format 8 has no new record, and proves that all
members can test permits.
"""

BOOTSTRAP_INDEX: Final = 1
"""The log index at which a new cluster's initial state counts as applied."""

_STATE: Final = struct.Struct(">HQQQQQQQQQ")
_VERSION: Final = struct.Struct(">H")


class StoreFormatError(Exception):
    """The store was written by a later release."""


def encode_state(*numbers: int) -> bytes:
    """
    Encode the store's format version and its counters (applied index, revision and
    others), given in their order on disk.
    """
    return _STATE.pack(*numbers)


def decode_state(data: bytes) -> tuple[int, ...]:
    """
    Decode the store's format version and its counters (applied index, revision and
    others), in their order on disk.

    @raise StoreFormatError: a later release wrote the store.
    """
    # Check the version first, because a later format may have another length.
    version = _VERSION.unpack_from(data)[0]
    if version > STORE_FORMAT:
        raise StoreFormatError(
            f"the store has format {version}, this release of kvdb reads"
            f" {STORE_FORMAT}: start a later release"
        )
    return _STATE.unpack(data)
