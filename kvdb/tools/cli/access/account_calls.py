"""
The requests of `user`, `role` and `auth`, which use etcd's JSON API at `/v3/auth`.

That API has no idempotency keys, and its HTTP statuses are coarser than those of kvdb's
own API.  This module tells the errors apart by their text, which etcd's clients rely on
too, so that the commands have the same exit statuses as all others.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

import click

from kvdb.client.errors import (
    ClientError,
    Forbidden,
    NotFound,
    Refused,
    Unauthorized,
    UnexpectedResponse,
)
from kvdb.client.operations.gateway import Effect
from kvdb.common.names.etcd_words import etcd_name_in
from kvdb.tools.cli.runtime.session import Session

ROOT_NAME: Final = "root"
"""The name of the role that has every permission, and of the user that must have it."""


class UsesAccessFile(Refused):
    """The member takes its users and roles from an access file."""


class NotEnabled(Refused):
    """Nobody can log in, because accounts are disabled."""


_ERRORS: Final[Mapping[str, tuple[type[ClientError], str, str]]] = {
    "uses-access-file": (
        UsesAccessFile,
        "this member takes its users and roles from its access file",
        'Edit that file on every member; "kvdbctl user hash" prints an entry for it.',
    ),
    "unauthenticated": (Unauthorized, "this requires a user with the role root", ""),
    "invalid-token": (Unauthorized, "the name or the secret is wrong", ""),
    "permission-denied": (Forbidden, "this requires a user with the role root", ""),
    "user-not-found": (NotFound, "there is no user {user!r}", ""),
    "role-not-found": (NotFound, "there is no role {role!r}", ""),
    "user-exists": (Refused, "the user {user!r} exists already", ""),
    "role-exists": (Refused, "the role {role!r} exists already", ""),
    "role-not-granted": (
        NotFound,
        "the user {user!r} does not have the role {role!r}",
        "",
    ),
    "permission-not-granted": (
        NotFound,
        "the role {role!r} has no permission for exactly these keys",
        '"kvdbctl role get" lists its permissions.',
    ),
    "no-root-user": (
        Refused,
        "accounts cannot be enabled without the user root",
        'Run "kvdbctl user add root --role root".',
    ),
    "no-root-role": (
        Refused,
        "accounts cannot be enabled unless the user root has the role root",
        'Run "kvdbctl user grant-role root root".',
    ),
    "root-must-remain": (
        Refused,
        "the user root and its role root must remain while accounts are enabled",
        "",
    ),
    "no-password": (
        Refused,
        "the user {user!r} was added without a password, and cannot get one",
        "Delete the user, and add it again.",
    ),
    "accounts-disabled": (NotEnabled, "accounts are disabled", ""),
    "wrong-password": (Refused, "the name or the password is wrong", ""),
}
"""By the name of an error of etcd's API: the client's error, its text and its hint."""


@dataclass(frozen=True)
class Accounts:
    """
    The accounts of the cluster that a command is connected to.

    @ivar user, role: the names that the command is about, for error messages.
    """

    session: Session
    user: str = ""
    role: str = ""

    async def read(self, path: str, **fields: Any) -> dict[str, Any]:
        """Make the call `/v3/auth/PATH`, which changes nothing; return the response."""
        return await self._call(path, fields, "read")

    async def change(self, path: str, **fields: Any) -> None:
        """
        Make the call `/v3/auth/PATH`.  It is not repeated if it may have been applied,
        because the repetition would be refused, or undo somebody else's change.
        """
        await self._call(path, fields, "once")

    async def names(self, path: str, field: str, **fields: Any) -> list[str]:
        """Return the list of names in `field` of the response to a read."""
        found = (await self.read(path, **fields)).get(field, [])
        if not isinstance(found, list) or not all(isinstance(n, str) for n in found):
            raise UnexpectedResponse(f"the response has no list of {field}")
        return found

    async def are_enabled(self) -> bool:
        """Whether the cluster enforces its accounts."""
        return (await self.read("status")).get("enabled") is True

    async def _call(
        self, path: str, fields: Mapping[str, Any], effect: Effect
    ) -> dict[str, Any]:
        try:
            return await self.session.client.call_etcd(
                f"auth/{path}", fields, effect=effect
            )
        except ClientError as error:
            known = _ERRORS.get(etcd_name_in(str(error)))
            if known is None:
                raise
            kind, text, hint = known
            text = text.format(user=self.user, role=self.role)
            raise kind(text, endpoint=error.endpoint, hint=hint) from None


def name_argument(
    context: click.Context, parameter: click.Parameter, value: Any
) -> Any:
    """Validate names of users or roles, as the callback of a Click parameter."""
    for name in [value] if isinstance(value, str) else value:
        if not name or any("\ud800" <= one <= "\udfff" for one in name):
            raise click.BadParameter("a name must be UTF-8, and not empty")
    return value
