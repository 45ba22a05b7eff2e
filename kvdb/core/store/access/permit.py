"""
Permits: the facts on which a member has allowed a write without a read barrier.

The member may have lagged behind a revocation.  So the permit goes into the log with
its command, and every member applies the command only if the facts still hold there.
Otherwise the permit is *void*.  `kvdb.api.rights.permits` says which writes get one.

Rules:

* a command whose permit is void changes nothing, and neither reads nor records its
  idempotency key;
* every change of the accounts that can take a permission away advances
  `AccountState.revision`.  Which changes advance it is part of the store's format.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from attrs import define

from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.field_codec import decode_range, encode_range
from kvdb.core.store.commands import Outcome, OutcomeStatus, Reason

VOID: Final = Outcome(OutcomeStatus.REFUSED, reason=Reason.VOID_PERMIT)
"""The outcome of a command whose permit is void."""

# The revision of the accounts, the lease, and the number of ranges.
_FIXED: Final = struct.Struct(">QQB")


# The class is not frozen, because that would triple the cost of creating it.
@define(slots=True)
class Permit:
    """
    What must hold for a client's command to be applied.

    @ivar revision: the `AccountState.revision` by which the client was checked.
    @ivar lease: if not 0, a lease that must have no key outside of `writable`.
    @ivar writable: the keys that the client may write, as sorted ranges that do not
        overlap; empty without a lease.
    """

    revision: int
    lease: int = 0
    writable: Sequence[KeyRange] = ()


def encode_permit(permit: Permit) -> bytes:
    """Encode a permit for the command that carries it."""
    fixed = _FIXED.pack(permit.revision, permit.lease, len(permit.writable))
    return fixed + b"".join(map(encode_range, permit.writable))


def decode_permit(data: bytes, at: int) -> tuple[Permit, int]:
    """
    Return the permit at offset `at` of `data`, and the offset of its end.

    @raise ValueError, struct.error: the permit is malformed.
    """
    revision, lease, count = _FIXED.unpack_from(data, at)
    at += _FIXED.size
    writable = []
    end: bytes | None = b""
    for _ in range(count):
        keys, at = decode_range(data, at)
        if end is None or keys.low < end:
            raise ValueError("the ranges of a permit are not in order")
        end = None if keys.high is None else max(keys.low, keys.high)
        writable.append(keys)
    return Permit(revision, lease, writable), at
