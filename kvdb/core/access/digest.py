"""
A digest of the meaning of access rules, by which members compare their access files.

Comments, order, the format of the file and the names of roles do not affect the digest.
The hashes of the secrets do, including their salts, because a token is valid only on
members that have the same hash.

Rule: the digest is sent only to other members, never to clients.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final

from kvdb.common.key_range import KeyRange
from kvdb.core.access.rules import Access, Principal

DIGEST_BYTES: Final = 8


def digest_of(access: Access) -> int:
    """Return a positive 64-bit number that is equal for rules of the same meaning."""
    # Users with the same roles share their lists of ranges, which may be long.
    known: dict[int, bytes] = {}

    def of_ranges(ranges: Sequence[KeyRange]) -> bytes:
        if id(ranges) not in known:
            bounds = [(keys.low, keys.high) for keys in ranges]
            known[id(ranges)] = hashlib.sha256(repr(bounds).encode()).digest()
        return known[id(ranges)]

    def of_rights(who: Principal) -> bytes:
        flags = bytes([who.admin, who.metrics])
        return flags + of_ranges(who.readable) + of_ranges(who.writable)

    digest = hashlib.blake2b(of_rights(access.anonymous), digest_size=DIGEST_BYTES)
    for name, user in sorted(access.users.items()):
        digest.update(f"{name} {user.hashed}\n".encode() + of_rights(user.principal))
    return int.from_bytes(digest.digest(), "big") or 1
