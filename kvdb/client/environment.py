"""
Reads the settings of a client that was given no endpoints from the environment
variables that `kvdbctl` also uses.

Rules: arguments take precedence; an empty variable is not set; a client that is given
endpoints reads none, so the secrets of one cluster are not sent to another.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from kvdb.client import arguments
from kvdb.client.addresses import endpoint_urls
from kvdb.client.tls import TLS
from kvdb.saved_text import read_secret_file, typed_path

DEFAULT_ENDPOINTS: Final = "http://127.0.0.1:12380"

Credentials = tuple[str | None, str | None, str | None]
"""A client's credentials as (token, user, password), each None if it is not set."""


class Completed(NamedTuple):
    """
    The arguments of a client after environment variables have filled in missing ones.
    """

    endpoints: list[str]
    tls: TLS | None
    timeout: float | None
    credentials: Credentials


def completed(
    environment: Mapping[str, str],
    tls: TLS | None,
    timeout: float | None,
    credentials: Credentials,
) -> Completed:
    """
    Return a client's arguments, taking those that are None from `environment`.

    @raise ValueError: a variable is invalid, or names a file that cannot be read.
    """
    variables = {name: value for name, value in environment.items() if value}
    files = [variables.get(name) for name in ("KVDB_CACERT", "KVDB_CERT", "KVDB_KEY")]
    if tls is None and any(files):
        tls = TLS.from_files(*files)
    if timeout is None and (text := variables.get("KVDB_TIMEOUT")):
        try:
            timeout = arguments.seconds("timeout", float(text))
        except ValueError:
            raise ValueError(
                f"KVDB_TIMEOUT: requires a positive number of seconds, not {text!r}"
            ) from None
    named = variables.get("KVDB_ENDPOINTS", DEFAULT_ENDPOINTS)
    try:
        urls = endpoint_urls(named, tls is not None)
    except ValueError as error:
        raise ValueError(f"KVDB_ENDPOINTS: {error}") from None
    return Completed(urls, tls, timeout, _credentials(variables, credentials))


def _credentials(variables: Mapping[str, str], given: Credentials) -> Credentials:
    token, user, password = given
    if token is not None:
        return given
    if user is None:
        user = variables.get("KVDB_USER")
    if user is None and password is None:
        token = _secret(variables, "KVDB_TOKEN")
        if token is not None:
            return token, None, None
    if password is None:
        password = _secret(variables, "KVDB_PASSWORD")
    if user is None and password is not None:
        raise ValueError("a password requires a user: set KVDB_USER")
    if user is not None and password is None:
        raise ValueError(
            "a user requires a password: set KVDB_PASSWORD or KVDB_PASSWORD_FILE"
        )
    return None, user, password


def _secret(variables: Mapping[str, str], name: str) -> str | None:
    path = variables.get(f"{name}_FILE")
    if path is None:
        return variables.get(name)
    try:
        return read_secret_file(typed_path(path))
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else error
        raise ValueError(f"{name}_FILE: {path} cannot be read: {why}") from None
