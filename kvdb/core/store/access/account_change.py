"""
The command that changes users and roles, and its encoding.

Rules: the meaning of encoded bytes never changes; secrets are hashed before they are
proposed.
"""

from __future__ import annotations

import enum

from attrs import field, frozen

from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.field_codec import FieldReader, encode_range, encode_text


class AccountChange(enum.IntEnum):
    """
    The kinds of change that a `ChangeAccounts` command makes; the numbers are stored in
    log entries.
    """

    ENABLE = 1
    """Enable access control, which restricts every client to its permissions."""
    DISABLE = 2
    ADD_USER = 3
    DELETE_USER = 4
    SET_SECRET = 5
    GRANT_ROLE = 6
    REVOKE_ROLE = 7
    ADD_ROLE = 8
    DELETE_ROLE = 9
    GRANT_KEYS = 10
    REVOKE_KEYS = 11
    SET_TOKEN_KEY = 12
    """Set the key that signs authentication tokens, unless one is already set."""


class KeyRight(enum.IntEnum):
    """What a role may do with keys; the values are those on disk and of etcd's API."""

    READ = 0
    WRITE = 1
    READ_WRITE = 2


@frozen(slots=True)
class KeyGrant:
    """A role's permission to read or write a range of keys."""

    keys: KeyRange
    right: KeyRight


@frozen(slots=True)
class ChangeAccounts:
    """
    The command that changes users or roles.

    @ivar name: the name of the user, or of the role if no user is concerned, in UTF-8.
    @ivar role: the role that the user gains or loses.
    @ivar secret: the user's hashed secret (`kvdb.core.access.secrets`), empty for none;
        or, for `SET_TOKEN_KEY`, the key that signs authentication tokens.
    @ivar grant: the permission that the role gains or loses.  For a revocation, only
        its key range matters.
    """

    kind: AccountChange
    name: bytes = b""
    role: bytes = b""
    secret: bytes = field(default=b"", repr=False)
    grant: KeyGrant | None = None


def encode_account_change(command: ChangeAccounts) -> bytes:
    """Encode the arguments of a `ChangeAccounts` command for a log entry."""
    texts = map(encode_text, (command.name, command.role, command.secret))
    grant = b"" if command.grant is None else encode_grant(command.grant)
    return bytes([command.kind]) + b"".join(texts) + grant


def decode_account_change(data: bytes) -> ChangeAccounts:
    """
    Decode the arguments of a `ChangeAccounts` command.

    @raise ValueError, struct.error: the data is malformed.
    """
    reader = FieldReader(data)
    kind = AccountChange(reader.take(1)[0])
    name, role, secret = reader.text(), reader.text(), reader.text()
    grant = None if reader.is_at_end else decode_grant(reader)
    if not reader.is_at_end:
        raise ValueError("bytes after a change of accounts")
    return ChangeAccounts(kind, name, role, secret, grant)


def encode_grant(grant: KeyGrant) -> bytes:
    """Encode a role's permission on a key range."""
    return bytes([grant.right]) + encode_range(grant.keys)


def decode_grant(reader: FieldReader) -> KeyGrant:
    """
    Read a role's permission on a key range from `reader`.

    @raise ValueError, struct.error: the data is malformed.
    """
    right = KeyRight(reader.take(1)[0])
    return KeyGrant(reader.keys(), right)
