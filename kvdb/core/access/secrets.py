"""
Stored secrets: scrypt hashes (RFC 7914), as `$scrypt$ln=14,r=8,p=1$SALT$HASH`.

The salt and the hash are Base64 without padding.  Each entry has its own parameters, so
that later entries can be more expensive to check.  They are bounded, since a check uses
`128 * r * 2**ln` bytes of memory.

The bcrypt hashes of users from etcd have the same form
(`kvdb.core.access.bcrypt_hashes`).
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from typing import Final

from attrs import field, frozen

from kvdb.core.access.bcrypt_hashes import bcrypt_cost, bcrypt_hash

LOG_N: Final = 14
BLOCK: Final = 8
PARALLEL: Final = 1
SALT_BYTES: Final = 16
SCRYPT_BYTES: Final = 32

MAX_SECRET_BYTES: Final = 256
"""The maximum length of a user's secret (password), in bytes."""

_MAX_MEMORY: Final = 64 << 20
_FORM: Final = re.compile(
    r"\$scrypt\$ln=(\d{1,2}),r=(\d{1,2}),p=(\d{1,2})\$([A-Za-z0-9+/]+)\$([A-Za-z0-9+/]+)"
)


@frozen(slots=True)
class Hashed:
    """The scrypt hash of a user's secret, with its salt and cost parameters."""

    log_n: int
    block: int
    parallel: int
    salt: bytes = field(repr=False)
    hash: bytes = field(repr=False)

    def matches(self, secret: bytes) -> bool:
        """
        Whether this is the hash of `secret`.  The check takes tens of milliseconds and
        16 MiB of memory.
        """
        if bcrypt_cost(self.salt) is not None:
            return hmac.compare_digest(self.hash, bcrypt_hash(self.salt, secret))
        return hmac.compare_digest(self.hash, _scrypt(self, secret))

    def __str__(self) -> str:
        parameters = f"ln={self.log_n},r={self.block},p={self.parallel}"
        return f"$scrypt${parameters}${_encode(self.salt)}${_encode(self.hash)}"


def hash_secret(secret: bytes, salt: bytes) -> Hashed:
    """
    Hash `secret` with scrypt and the default cost parameters.

    @param salt: `SALT_BYTES` unpredictable bytes.
    """
    empty = Hashed(LOG_N, BLOCK, PARALLEL, salt, bytes(SCRYPT_BYTES))
    return Hashed(LOG_N, BLOCK, PARALLEL, salt, _scrypt(empty, secret))


def parse_hashed(text: str) -> Hashed:
    """
    Parse a stored hash of the form `$scrypt$ln=14,r=8,p=1$SALT$HASH`.

    @raise ValueError: the text is not a valid hash; the message has the reason.
    """
    match = _FORM.fullmatch(text)
    if match is None:
        raise ValueError("is not of the form $scrypt$ln=14,r=8,p=1$SALT$HASH")
    log_n, block, parallel = (int(match[n]) for n in (1, 2, 3))
    if not (10 <= log_n <= 18 and 1 <= block <= 16 and 1 <= parallel <= 4):
        raise ValueError("has parameters out of bounds (ln 10-18, r 1-16, p 1-4)")
    if 128 * block << log_n > _MAX_MEMORY // 2:
        raise ValueError("would take more than 32 MiB to check")
    try:
        salt, hashed = _decode(match[4]), _decode(match[5])
    except binascii.Error:
        raise ValueError("has invalid Base64") from None
    if len(salt) < 8 or len(hashed) != SCRYPT_BYTES:
        raise ValueError("has a salt or a hash of invalid length")
    return Hashed(log_n, block, parallel, salt, hashed)


def _scrypt(how: Hashed, secret: bytes) -> bytes:
    return hashlib.scrypt(
        secret,
        salt=how.salt,
        n=1 << how.log_n,
        r=how.block,
        p=how.parallel,
        maxmem=_MAX_MEMORY,
        dklen=SCRYPT_BYTES,
    )


def _encode(data: bytes) -> str:
    return base64.b64encode(data).decode().rstrip("=")


def _decode(text: str) -> bytes:
    return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
