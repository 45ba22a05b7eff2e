"""
Reads or generates the new password of a user.

Rule: a password is never an argument, because other users of the machine can read
command lines.
"""

from __future__ import annotations

import base64
import getpass
import json
import os
import sys
from typing import Final

import click

from kvdb.common.saved_text import decode_text
from kvdb.core.access.secrets import MAX_SECRET_BYTES

MAX_INPUT_BYTES: Final = 8 * MAX_SECRET_BYTES
"""
The most bytes that are read as a secret, enough for the longest secret in any
encoding.
"""


class InvalidEntry(click.UsageError):
    """The name, a role or the secret of a new user is invalid."""


def generated() -> str:
    """Return a new random password."""
    return base64.urlsafe_b64encode(os.urandom(24)).decode()


def new_password(generate: bool) -> str:
    """
    Generate or ask for the password of an account.

    @raise InvalidEntry: what was entered cannot be a password.
    """
    password = generated() if generate else ask("password")
    try:
        length = len(password.encode())
    except UnicodeEncodeError:
        raise InvalidEntry("the password is not UTF-8") from None
    if not 0 < length <= MAX_SECRET_BYTES:
        raise InvalidEntry(
            f"a password has 1 to {MAX_SECRET_BYTES} bytes: enter one, pass it on"
            " standard input, or use --generate"
        )
    return password


def _first_line() -> str:
    """Read the first line of standard input, decoded like a `--password-file`."""
    data = sys.stdin.buffer.readline(MAX_INPUT_BYTES)
    if not json.detect_encoding(data).startswith("utf-8"):
        data += sys.stdin.buffer.read(MAX_INPUT_BYTES)  # a line end has several bytes
    try:
        return decode_text(data).rstrip("\n")
    except ValueError:
        return os.fsdecode(data).rstrip("\r\n")  # a secret may be any bytes


def ask(what: str) -> str:
    """Read a secret from standard input, or twice from the terminal as `what`."""
    if not sys.stdin.isatty():
        return _first_line()
    secret = getpass.getpass(f"{what}: ")
    if getpass.getpass("again: ") != secret:
        raise InvalidEntry(f"the two {what}s differ")
    return secret
