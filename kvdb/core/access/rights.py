"""The permissions that requests require, and the check whether a client has them."""

from __future__ import annotations

import enum
from typing import Final

from attrs import frozen

from kvdb.common.key_range import ALL_KEYS, KeyRange, covers, with_prefix
from kvdb.core.access.rules import Principal


class Right(enum.Enum):
    """
    A kind of permission that a request can require.  The values are the words used in
    the access file and in messages.
    """

    NOTHING = "nothing"
    ANY_ROLE = "any role"
    READ = "read"
    WRITE = "write"
    WRITE_ANY = "write on any key"
    METRICS = "metrics"
    ADMIN = "admin"


@frozen(slots=True)
class Need:
    """
    The permission that one request requires.

    @ivar keys: the keys that the request reads or writes, if `right` is READ or WRITE.
    """

    right: Right
    keys: KeyRange = ALL_KEYS

    def is_met_by(self, principal: Principal) -> bool:
        """Whether `principal` has the required permission."""
        match self.right:
            case Right.READ:
                return covers(principal.readable, self.keys)
            case Right.WRITE:
                return covers(principal.writable, self.keys)
            case Right.NOTHING:
                return True
            case Right.ANY_ROLE:
                return principal.is_known
            case Right.WRITE_ANY:
                return bool(principal.write or principal.write_ranges)
            case Right.METRICS:
                return principal.metrics
            case Right.ADMIN:
                return principal.admin

    def __str__(self) -> str:
        if self.right is Right.WRITE_ANY:
            return '"write" on any key'
        if self.right not in (Right.READ, Right.WRITE):
            return f'"{self.right.value}"'
        keys = self.keys
        if keys == ALL_KEYS:
            return f'"{self.right.value}" on all keys'
        text = keys.low.decode("utf-8", "replace")
        if not keys.is_one_key and keys != with_prefix(keys.low):
            text += " and later keys"
        return f'"{self.right.value}" on {text}'


ADMIN: Final = Need(Right.ADMIN)
ANY_ROLE: Final = Need(Right.ANY_ROLE)


def reads(keys: KeyRange) -> Need:
    """Return the permission that a request needs to read the range `keys`."""
    return Need(Right.READ, keys)


def writes(keys: KeyRange) -> Need:
    """Return the permission that a request needs to write the range `keys`."""
    return Need(Right.WRITE, keys)
