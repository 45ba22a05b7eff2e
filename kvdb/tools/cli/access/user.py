"""
`user`: manages the users in the replicated data, and prints entries for access files.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

import click

from kvdb.client.errors import ClientError, NotFound, Unauthorized
from kvdb.core.access.rules import USER_NAME
from kvdb.core.access.secrets import MAX_SECRET_BYTES, SALT_BYTES, hash_secret
from kvdb.tools.cli.access.account_calls import (
    ROOT_NAME,
    Accounts,
    name_argument,
)
from kvdb.tools.cli.access.passwords import (
    InvalidEntry,
    ask,
    generated,
    new_password,
)
from kvdb.tools.cli.runtime.options import Group
from kvdb.tools.cli.runtime.session import Job, Session, ShortJob, short_job

_NAME = click.argument("name", callback=name_argument)
_ROLE = click.argument("role", callback=name_argument)
_GENERATE = click.option(
    "--generate", is_flag=True, help="Generate a password, and print it once."
)


@click.group("user", cls=Group)
def user() -> None:
    """Manage users, their passwords and their roles."""


@user.command("add")
@_NAME
@click.option(
    "--role",
    "roles",
    multiple=True,
    callback=name_argument,
    help="A role; can be repeated.",
)
@_GENERATE
@click.option("--no-password", is_flag=True, help="Log in only with a certificate.")
def add(name: str, roles: tuple[str, ...], generate: bool, no_password: bool) -> Job:
    """Add a user.  The password is read from the terminal or from standard input."""
    if generate and no_password:
        raise click.UsageError("--generate and --no-password cannot be combined")
    if ":" in name and not no_password:
        raise click.UsageError("a name with a colon cannot log in with a password")
    password = "" if no_password else new_password(generate)
    wanted = sorted(set(roles))

    async def job(session: Session) -> None:
        accounts = Accounts(session, user=name)
        is_enabled = await accounts.are_enabled()
        # Check the roles first, so that a typing error does not leave half a user.
        existing = await accounts.names("role/list", "roles") if wanted else []
        if missing := sorted(set(wanted) - {ROOT_NAME, *existing}):
            hint = 'Add it with "kvdbctl role add".'
            raise NotFound(f"there is no role {missing[0]!r}", hint=hint)
        options = {"no_password": no_password}
        await accounts.change("user/add", name=name, password=password, options=options)
        try:
            for role in wanted:
                await Accounts(session, name, role).change(
                    "user/grant", user=name, role=role
                )
        except ClientError:
            session.note(f"user {name} is added, but lacks roles: delete it, and retry")
            raise
        shown = password if generate else None
        _report(
            session, {"user": name, "roles": wanted}, f"user {name} is added", shown
        )
        if not is_enabled:
            session.note('accounts have no effect until you run "kvdbctl auth enable"')

    return ShortJob(job)


def _report(
    session: Session, value: dict[str, object], text: str, password: str | None
) -> None:
    """Print a result.  A generated password is printed alone, for a password file."""
    if password is None:
        session.result(value, text)
        return
    session.result({**value, "password": password}, password)
    if not session.as_json:
        session.note(f"{text}; the password is not shown again")


@user.command("list")
@short_job
async def list_users(session: Session) -> None:
    """List the users."""
    for name in await Accounts(session).names("user/list", "users"):
        session.result({"user": name}, name)


@user.command("get")
@_NAME
@short_job
async def get(session: Session, name: str) -> None:
    """Print the roles of a user."""
    roles = await Accounts(session, user=name).names("user/get", "roles", name=name)
    text = f"the roles {', '.join(roles)}" if roles else "no roles"
    session.result({"user": name, "roles": roles}, f"user {name} has {text}")


@user.command("delete")
@_NAME
@short_job
async def delete(session: Session, name: str) -> None:
    """Delete a user."""
    await Accounts(session, user=name).change("user/delete", name=name)
    session.result({"user": name}, f"user {name} is deleted")


@user.command("passwd")
@_NAME
@_GENERATE
def passwd(name: str, generate: bool) -> Job:
    """Change a user's password, which is read from the terminal or standard input."""
    password = new_password(generate)

    async def job(session: Session) -> None:
        accounts = Accounts(session, user=name)
        await accounts.change("user/changepw", name=name, password=password)
        text = f"the password of user {name} is changed"
        _report(session, {"user": name}, text, password if generate else None)
        if await _has_lost_access(accounts):
            session.note(
                "that is your own password: update your password file or KVDB_PASSWORD"
            )

    return ShortJob(job)


async def _has_lost_access(accounts: Accounts) -> bool:
    """Whether the password with which this command has logged in is now refused."""
    try:
        await accounts.read("user/get", name=accounts.user)
    except ClientError as error:  # The change has been made, so this is no failure.
        return isinstance(error, Unauthorized)
    return False


@user.command("grant-role")
@_NAME
@_ROLE
@short_job
async def grant_role(session: Session, name: str, role: str) -> None:
    """Give a user a role."""
    await Accounts(session, name, role).change("user/grant", user=name, role=role)
    session.result({"user": name, "role": role}, f"user {name} has the role {role}")


@user.command("revoke-role")
@_NAME
@_ROLE
@short_job
async def revoke_role(session: Session, name: str, role: str) -> None:
    """Take a role from a user."""
    await Accounts(session, name, role).change("user/revoke", name=name, role=role)
    text = f"user {name} has lost the role {role}"
    session.result({"user": name, "role": role}, text)


@user.command("hash", cls=click.Command)
@click.argument("name")
@click.option("--role", "roles", multiple=True, help="A role; can be repeated.")
@click.option("--generate", is_flag=True, help="Generate a secret, and print it once.")
def hash_(name: str, roles: tuple[str, ...], generate: bool) -> None:
    """Print an entry for the access file.  The secret is read from the terminal or from
    standard input."""
    secret = generated() if generate else ask("secret")
    try:
        text = user_entry(name, os.fsencode(secret), roles)
    except ValueError as error:
        raise InvalidEntry(str(error)) from None
    if generate:
        click.echo(f"secret (not shown again): {secret}", err=True)
        click.echo(f"Authorization: Bearer {name}.{secret}", err=True)
    click.echo(text, nl=False)


def user_entry(name: str, secret: bytes, roles: Sequence[str]) -> str:
    """
    The entry of a user in the access file, with a newline at the end.

    @raise ValueError: the name, a role or the secret is invalid.
    """
    for what, text in (("user", name), *(("role", role) for role in roles)):
        if USER_NAME.fullmatch(text) is None:
            raise ValueError(
                f"{text!r} is not a valid {what} name: use 1 to 64 letters, digits, -"
                " and _"
            )
    if not 0 < len(secret) <= MAX_SECRET_BYTES:
        raise ValueError(f"a secret has 1 to {MAX_SECRET_BYTES} bytes")
    if b"\n" in secret or b"\r" in secret:
        raise ValueError("a secret cannot contain line breaks")
    listed = ", ".join(f'"{role}"' for role in roles)
    hashed = hash_secret(secret, os.urandom(SALT_BYTES))
    return f'[users.{name}]\nsecret = "{hashed}"\nroles = [{listed}]\n'
