"""
The file of `--initial-accounts`, which names the first users of a new cluster:

::

    [users.root]
    secret = "$scrypt$ln=14,r=8,p=1$...$..."     # kvdbctl user hash
    roles = ["root"]

A user without `secret` can log in only with a certificate.  `root` is the only role,
because the administrator creates all others once the cluster runs.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from attrs import frozen

from kvdb.core.access.rules import (
    check_name,
    parse_document,
    refuse_unknown_fields,
    secret_of,
    table_at,
)
from kvdb.core.access.secrets import MAX_SECRET_BYTES, SALT_BYTES, Hashed, hash_secret

MAX_INITIAL_USERS: Final = 100
"""The most users in the file.  The cluster serves nobody until it has created all."""


@frozen(slots=True)
class InitialUser:
    """
    A user that a new cluster creates by itself.

    @ivar hashed: the hash of the password; None for a user without one.
    @ivar is_root: whether the user gets the role `root`.
    """

    name: str
    hashed: Hashed | None
    is_root: bool


def render(
    passwords: Mapping[str, str], entropy: Callable[[int], bytes] = os.urandom
) -> str:
    """
    Return the text of a file in which every user has the role `root`.

    @param passwords: by user name.  The text contains only their hashes.
    @raise ValueError: a name or a password is invalid.
    """
    entries = []
    for name, password in passwords.items():
        check_name(name, "user")
        secret = password.encode()
        if not 0 < len(secret) <= MAX_SECRET_BYTES:
            raise ValueError(f"a password has 1 to {MAX_SECRET_BYTES} bytes")
        hashed = hash_secret(secret, entropy(SALT_BYTES))
        entries.append(f'[users.{name}]\nsecret = "{hashed}"\nroles = ["root"]\n')
    return "\n".join(entries)


def parse_initial(data: bytes) -> Sequence[InitialUser]:
    """
    Parse the content of a file of initial accounts.

    @raise ValueError: the file is invalid; the message has the reason, in one line.
    """
    whole = parse_document(data)
    refuse_unknown_fields(whole, ("users",), "the file")
    entries = table_at(whole.get("users", {}), "users")
    if len(entries) > MAX_INITIAL_USERS:
        raise ValueError(
            f"there are {len(entries)} users; the maximum is {MAX_INITIAL_USERS}"
        )
    users = [_user(check_name(name, "user"), body) for name, body in entries.items()]
    if not any(user.is_root for user in users):
        raise ValueError('no user has roles = ["root"], so nobody could add users')
    return users


def _user(name: str, entry: Any) -> InitialUser:
    where = f"users.{name}"
    body = table_at(entry, where)
    refuse_unknown_fields(body, ("secret", "roles"), where)
    roles = body.get("roles", [])
    if roles not in ([], ["root"]):
        raise ValueError(
            f'{where}.roles is neither ["root"] nor []: create other roles with'
            " kvdbctl role add"
        )
    if name == "root" and not roles:
        raise ValueError(f'{where}.roles must be ["root"]')
    hashed = secret_of(body, where) if "secret" in body else None
    return InitialUser(name, hashed, bool(roles))
