"""
Links tie each object of a continuous backup to the content of the history before it.

A link is 32 hexadecimal digits, and describes the state after one log entry::

    chain (8)    drawn at random for the full backup with which a period begins
    witness (8)  a hash of the last entry that has data
    digest (16)  a hash of all entries of the chain so far

Readers join only objects whose links fit, so they never mix the entries of two copies
of a cluster.  A new leader lacks the early entries, and cannot compute the digest.  It
compares the witness with its own log instead: an entry with data names the random
session of the process that proposed it.

Rule: a link depends on the entries alone, and not on how they were cut into segments.
Objects of layout 1 have the empty link.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

from kvdb.core.raft.messages import Entry

UPGRADED_CHAIN: Final = "00000000"
"""The chain that continues the objects of layout 1."""

SAVED_CHAIN: Final = "ffffffff"
"""The chain of full backups that were saved by hand.  No segment continues them."""

_NO_WITNESS: Final = "00000000"
_NO_DIGEST: Final = "0" * 16
_PLACE: Final = struct.Struct(">QB")


def new_chain(random_bits: int) -> str:
    """Return the id of a new chain, given at least 32 random bits."""
    return f"{random_bits % 0xFFFF_FFFE + 1:08x}"


def first_link(chain: str, witness: Entry | None) -> str:
    """Return the link at which `chain` begins, given the last entry with data."""
    return chain + (_NO_WITNESS if witness is None else _witness(witness)) + _NO_DIGEST


def next_link(link: str, entries: Iterable[Entry]) -> str:
    """Return the link after `entries`, which follow the state that has `link`."""
    digest, witness = bytes.fromhex(link[16:]), None
    for entry in entries:
        digest = _hash(digest, entry)
        if entry.data:
            witness = entry
    start = link[:16] if witness is None else link[:8] + _witness(witness)
    return start + digest.hex()


def chain_of(link: str) -> str:
    """Return the id of the chain that `link` belongs to."""
    return link[:8] or UPGRADED_CHAIN


def has_witness(link: str, entry: Entry | None) -> bool | None:
    """Whether `entry` is the witness of `link`; None if either is unknown."""
    if entry is None or link[8:16] == _NO_WITNESS:
        return None
    return link[8:16] == _witness(entry)


def _witness(entry: Entry) -> str:
    return _hash(b"", entry)[:4].hex()


def _hash(before: bytes, entry: Entry) -> bytes:
    result = blake2b(before + _PLACE.pack(entry.index, entry.type), digest_size=8)
    result.update(entry.data)
    return result.digest()
