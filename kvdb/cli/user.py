"""
`user hash`: creates entries of the access file.

Rules: the secret is generated, or read from the terminal or standard input.  It is
never an argument, because other users of the machine can read command lines.
"""

from __future__ import annotations

import base64
import codecs
import getpass
import os
import sys
from collections.abc import Sequence
from typing import Final

import click

from kvdb.access.rules import USER_NAME
from kvdb.access.secrets import MAX_SECRET_BYTES, SALT_BYTES, hash_secret
from kvdb.cli.options import Group
from kvdb.saved_text import decode_text

MAX_INPUT_BYTES: Final = 8 * MAX_SECRET_BYTES
"""
The most bytes that `user hash` reads as a secret, enough for the longest secret in any
encoding.
"""


class InvalidEntry(click.UsageError):
    """The name, a role or the secret for an entry of the access file is invalid."""


@click.group("user", cls=Group)
def user() -> None:
    """Create users for the access file."""


@user.command("hash", cls=click.Command)
@click.argument("name")
@click.option("--role", "roles", multiple=True, help="A role; can be repeated.")
@click.option("--generate", is_flag=True, help="Generate a secret, and print it once.")
def hash_(name: str, roles: tuple[str, ...], generate: bool) -> None:
    """Print an entry for the access file.  The secret is read from the terminal or from
    standard input."""
    secret = base64.urlsafe_b64encode(os.urandom(24)).decode() if generate else _ask()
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


def _first_line() -> str:
    """Read the first line of standard input, decoded like a `--password-file`."""
    data = sys.stdin.buffer.readline(MAX_INPUT_BYTES)
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)):
        data += sys.stdin.buffer.read(MAX_INPUT_BYTES)  # a line end has several bytes
    try:
        return decode_text(data).rstrip("\n")
    except ValueError:
        return os.fsdecode(data).rstrip("\r\n")  # a secret may be any bytes


def _ask() -> str:
    if not sys.stdin.isatty():
        return _first_line()
    secret = getpass.getpass("secret: ")
    if getpass.getpass("again: ") != secret:
        raise InvalidEntry("the two secrets differ")
    return secret
