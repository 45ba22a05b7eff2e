"""
The bcrypt hashes of users that were restored from etcd.

Stores and backups hold a bcrypt hash in the syntax of a scrypt hash
(`kvdb.core.access.secrets`), so that it needs no format of its own::

    $2a$10$<22 characters of salt><31 characters of checksum>
    |------ scrypt's salt -------||-- scrypt's hash, and a zero byte
"""

from __future__ import annotations

import re
from typing import Final

MAX_BCRYPT_COST: Final = 14
"""
The highest cost of a bcrypt hash that is checked; no password matches a hash of a
higher cost.  A check at this cost takes about a second, and each step doubles that.
etcd's default is 10.
"""

BCRYPT_SECRET_BYTES: Final = 72
"""The number of bytes at the start of a password that bcrypt uses, also in etcd."""

_SETTING: Final = re.compile(rb"\$2[aby]\$(0[4-9]|[12]\d|3[01])\$[./A-Za-z0-9]{22}")
_HASH: Final = re.compile(_SETTING.pattern + rb"[./A-Za-z0-9]{31}")
_SETTING_BYTES: Final = 29


def split_bcrypt(text: bytes) -> tuple[bytes, bytes] | None:
    """
    Return the salt and the hash as which the bcrypt hash `text` is stored; None if
    `text` is not a bcrypt hash.
    """
    if _HASH.fullmatch(text) is None:
        return None
    return text[:_SETTING_BYTES], text[_SETTING_BYTES:] + b"\0"


def join_bcrypt(salt: bytes, hashed: bytes) -> bytes | None:
    """
    Return the bcrypt hash that is stored as `salt` and `hashed`; None if they belong to
    a real scrypt hash.
    """
    return None if bcrypt_cost(salt) is None else salt + hashed[:-1]


def bcrypt_cost(salt: bytes) -> int | None:
    """The cost of the bcrypt hash with the stored `salt`; None for a scrypt hash."""
    match = _SETTING.fullmatch(salt)
    return None if match is None else int(match[1])


def bcrypt_hash(salt: bytes, secret: bytes) -> bytes:
    """
    Hash `secret` with the stored `salt` of a bcrypt hash, and return the result in its
    stored form.  The result is empty if the hash cannot be computed.
    """
    # Only clusters that were restored from etcd need this package.
    import bcrypt

    if (bcrypt_cost(salt) or 0) > MAX_BCRYPT_COST:
        return b""
    try:
        text = bcrypt.hashpw(secret[:BCRYPT_SECRET_BYTES], salt)
    except ValueError:
        return b""  # the salt is not valid Base64
    return text[_SETTING_BYTES:] + b"\0"
