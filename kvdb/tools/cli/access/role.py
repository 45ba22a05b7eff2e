"""
`role`: manages the roles in the replicated data, and their permissions on keys.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from typing import Any, Final

import click

from kvdb.client.errors import UnexpectedResponse
from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.tools.cli.access.account_calls import ROOT_NAME, Accounts, name_argument
from kvdb.tools.cli.runtime.options import Group, key_argument
from kvdb.tools.cli.runtime.session import Session, short_job

PERMISSIONS: Final = ("read", "write", "readwrite")

_LOWEST: Final = b"\0"
"""In etcd's API, the lowest key; as the end of a range, it means that there is none."""

_NAME = click.argument("name", metavar="ROLE", callback=name_argument)


def _selects_keys(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options with which `_selected` makes a range of keys from PREFIX."""
    for option in (
        click.option(
            "--end", metavar="KEY", help="The keys from PREFIX to before KEY."
        ),
        click.option("--exact", is_flag=True, help="Only the key PREFIX itself."),
    ):
        command = option(command)
    return command


@click.group("role", cls=Group)
def role() -> None:
    """Manage roles, and their permissions on keys."""


@role.command("add")
@_NAME
@short_job
async def add(session: Session, name: str) -> None:
    """Add a role without permissions."""
    await Accounts(session, role=name).change("role/add", name=name)
    session.result({"role": name}, f"role {name} is added")


@role.command("list")
@short_job
async def list_roles(session: Session) -> None:
    """List the roles."""
    # The role root can be granted without being stored.
    for name in sorted(
        {ROOT_NAME, *await Accounts(session).names("role/list", "roles")}
    ):
        session.result({"role": name}, name)


@role.command("get")
@_NAME
@short_job
async def get(session: Session, name: str) -> None:
    """Print the permissions of a role."""
    accounts = Accounts(session, role=name)
    if name == ROOT_NAME:
        await accounts.read("role/list")  # fails where there are no roles to show
        grants = [("readwrite", with_prefix(b""))]
    else:
        grants = _grants_in(await accounts.read("role/get", role=name))
    if session.as_json:
        listed = [{"permission": right, **_fields(keys)} for right, keys in grants]
        session.json({"role": name, "admin": name == ROOT_NAME, "permissions": listed})
        return
    rows = [(right, _describe(keys)) for right, keys in grants]
    if name == ROOT_NAME:
        rows.append(("admin", "the cluster and its accounts"))
    session.table(("PERMISSION", "ON"), rows)


@role.command("delete")
@_NAME
@short_job
async def delete(session: Session, name: str) -> None:
    """Delete a role, and take it from all users."""
    await Accounts(session, role=name).change("role/delete", role=name)
    session.result({"role": name}, f"role {name} is deleted")


@role.command("grant")
@_NAME
@click.argument("permission", type=click.Choice(PERMISSIONS, case_sensitive=False))
@click.argument("prefix", default="")
@_selects_keys
@click.option(
    "--all",
    "all_keys",
    is_flag=True,
    help="All keys, in place of PREFIX.  An empty PREFIX or --end requires it too.",
)
@short_job
async def grant(
    session: Session, name: str, permission: str, all_keys: bool, **selection: Any
) -> None:
    """Let a role read or write the keys that begin with PREFIX.

    The permission replaces one that the role has for the same keys."""
    keys = _selected(name, **selection)
    is_open = "" in (selection["prefix"], selection["end"])
    if is_open and not all_keys:  # too often a variable that was not set
        raise click.UsageError(
            f"PREFIX or --end is empty: use --all to grant {_describe(keys)}"
        )
    if all_keys and not is_open:
        raise click.UsageError("requires either PREFIX or --all")
    given = {"permType": permission.upper(), **_encoded(keys)}
    await Accounts(session, role=name).change("role/grant", name=name, perm=given)
    session.result(
        {"role": name, "permission": permission, **_fields(keys)},
        f"role {name} has {permission} on {_describe(keys)}",
    )


@role.command("revoke")
@_NAME
@click.argument("prefix")
@_selects_keys
@short_job
async def revoke(session: Session, name: str, **selection: Any) -> None:
    """Take from a role the permission that it was granted for PREFIX.

    The prefix "" stands for the permission on all keys."""
    keys = _selected(name, **selection)
    accounts = Accounts(session, role=name)
    await accounts.change("role/revoke", role=name, **_encoded(keys))
    session.result(
        {"role": name, **_fields(keys)},
        f"role {name} has lost its permission on {_describe(keys)}",
    )


def _selected(name: str, prefix: str, exact: bool, end: str | None) -> KeyRange:
    """The keys that the command line selects for the role `name`."""
    if name == ROOT_NAME:
        raise click.UsageError("the role root always has every permission")
    if exact and end is not None:
        raise click.UsageError("--exact and --end cannot be combined")
    low = key_argument(prefix, or_all=not exact)
    if end is None:
        return one_key(low) if exact else with_prefix(low)
    high = key_argument(end, or_all=True)
    if high and high <= low:
        raise click.UsageError("--end must come after the first key")
    return KeyRange(low, high or None)


def _encoded(keys: KeyRange) -> dict[str, str]:
    """The fields with which etcd's JSON API selects `keys`."""
    end = b"" if keys.is_one_key else keys.high or _LOWEST
    bounds = {"key": keys.low or _LOWEST, "range_end": end}
    return {name: base64.b64encode(bound).decode() for name, bound in bounds.items()}


def _grants_in(response: dict[str, Any]) -> list[tuple[str, KeyRange]]:
    """The permissions in a response of `role/get`, each with its keys."""
    grants = []
    try:
        for one in response.get("perm", []):
            low, end = (base64.b64decode(one.get(n, "")) for n in ("key", "range_end"))
            if end == _LOWEST:
                keys = KeyRange(b"" if low == _LOWEST else low, None)
            else:
                keys = KeyRange(low, end) if end else one_key(low)
            grants.append((one.get("permType", "READ").lower(), keys))
    except (AttributeError, TypeError, ValueError):
        raise UnexpectedResponse("the response has no list of permissions") from None
    return grants


def _fields(keys: KeyRange) -> dict[str, Any]:
    """Describe `keys` in JSON, as a `key`, a `prefix`, or `start` and `end`."""
    if keys.is_one_key:
        return text_field("key", keys.low)
    if keys == with_prefix(keys.low):
        return text_field("prefix", keys.low)
    end = {"end": None} if keys.high is None else text_field("end", keys.high)
    return {**text_field("start", keys.low), **end}


def _describe(keys: KeyRange) -> str:
    low = escaped(keys.low)
    if keys.is_one_key:
        return f"the key {low}"
    if keys == with_prefix(keys.low):
        return f"the prefix {low}" if low else "all keys"
    end = "on" if keys.high is None else f"to before {escaped(keys.high)}"
    return f"the keys from {low} {end}"
