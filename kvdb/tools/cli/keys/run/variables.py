"""
Turns the keys under some prefixes into environment variables.

Rules:

* All keys are read at one revision.
* A value is passed on byte for byte.  It may be a secret, so no message contains it.
"""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

import click

from kvdb.client.errors import NotFound, Unavailable
from kvdb.common.escaping import escaped
from kvdb.tools.cli.keys.run.overrides import (
    AMBIGUOUS_VARIABLES,
    is_deliberate,
    is_of_kubernetes,
    other_spellings,
)
from kvdb.tools.cli.runtime.session import Session
from kvdb.tools.cli.runtime.stale_reads import stale_reads
from kvdb.tools.cli.runtime.wrapping import inherited_environment

MAX_VARIABLE_BYTES: Final = 128 * 1024
"""
The most bytes of `NAME=VALUE` with its final NUL, which is Linux's `MAX_ARG_STRLEN`.
A larger variable is refused.
"""

MAX_ENVIRONMENT_BYTES: Final = 6 * 1024 * 1024
"""
The most bytes of variables that are read before the prefixes are refused.  Linux starts
no program with more, whatever the size of its stack.
"""

CURRENT_READ_SECONDS: Final = 4.0
"""Seconds for which `run --stale` looks for a majority before it reads stale data."""


def variable_names(path: bytes) -> list[bytes]:
    """
    Return the names of the variables for `path`, which is a key without its prefix: the
    one in capitals, and then the path itself if a `.env` file may have had that name.
    """
    path = path.removeprefix(b"/")
    name = re.sub(rb"[-/.]", b"_", path).upper()
    # Programs tell http_proxy from HTTP_PROXY, and nothing says where a key came from.
    return [name, path] if re.fullmatch(rb"\w+", path) and path != name else [name]


async def read_variables(
    session: Session, prefixes: Sequence[bytes], stale: bool
) -> dict[str, str]:
    """
    Return the variables under `prefixes`, except those that are already set.

    @param stale: whether to read stale data if no majority responds.
    @raise NotFound: none of the prefixes has a key.
    @raise click.ClickException: the keys cannot become an environment.
    """
    stored = None
    if stale:
        from kvdb.tools.cli.runtime.command_client import with_one_round

        with suppress(Unavailable):
            # This also moves the client to an endpoint that has a majority.
            hurried = with_one_round(session.client, CURRENT_READ_SECONDS)
            await anext(hurried.pages(prefixes[0], page_keys=1, keys_only=True))
            stored = await _read_prefixes(session, prefixes, stale=False)
    if stored is None:
        stored = await _read_prefixes(session, prefixes, stale)
    if not stored:
        raise NotFound(
            f"no key begins with {' or '.join(map(escaped, prefixes))}",
            hint="Check the prefix of --env. Its own folder does not count.",
        )
    if empty := set(prefixes) - stored.keys():
        session.note(f"no key begins with {' or '.join(map(escaped, sorted(empty)))}")
    variables: dict[str, str] = {}
    for later in (stored.get(prefix, {}) for prefix in prefixes):
        replaced = other_spellings(variables, later)
        if replaced:
            session.note(f"set by a later prefix: {', '.join(_described(replaced))}")
        variables |= later | {name: later[other] for name, other in replaced.items()}
    return _without_inherited(session, variables)


def _described(replaced: dict[str, str]) -> list[str]:
    return [f"{name} (as {other})" for name, other in sorted(replaced.items())]


def _without_inherited(session: Session, variables: dict[str, str]) -> dict[str, str]:
    """Let the inherited variables win over `variables`, and name those that do."""
    # Kubernetes sets REDIS_PORT=tcp://... unasked, which must not hide a stored port.
    inherited = {
        name: text
        for name, text in inherited_environment().items()
        if not is_of_kubernetes(name, text)
    }
    deliberate = {name: text for name, text in inherited.items() if is_deliberate(name)}
    overrides = {name: text for name, text in deliberate.items() if name in variables}
    new = {name: text for name, text in variables.items() if name not in inherited}
    replaced = other_spellings(new, overrides)
    names = sorted(variables.keys() - new.keys())
    names += _described(replaced)
    if names:
        session.note(f"already set, so not taken from kvdb: {', '.join(names)}")
    doubts = other_spellings(new, deliberate)
    ambiguous = {name: inherited[name] for name in AMBIGUOUS_VARIABLES & set(inherited)}
    for name, other in other_spellings(new, ambiguous).items():
        if new[name] != ambiguous[other]:
            doubts[name] = other
    for name, other in sorted(doubts.items()):
        if name not in replaced:
            session.note(
                f"{name} is taken from kvdb although {other} is set:"
                f" set {name} to override it"
            )
    return new | {name: overrides[other] for name, other in replaced.items()}


async def _read_prefixes(
    session: Session, prefixes: Sequence[bytes], stale: bool
) -> dict[bytes, dict[str, str]]:
    """Return the variables of each of `prefixes` that has a key."""
    stored: dict[bytes, dict[str, str]] = {}
    sources: dict[tuple[bytes, bytes], bytes] = {}  # keys, by prefix and name
    total_bytes = 0
    with stale_reads(session, stale):
        async for prefix, key, value in _records(session, prefixes, stale):
            if key.endswith(b"/") and not value:
                # A folder, as Consul stores it, sets nothing.  One below the prefix
                # shows that the prefix is in use.
                if key.removeprefix(prefix).strip(b"/"):
                    stored.setdefault(prefix, {})
                continue
            names = variable_names(key.removeprefix(prefix))
            total_bytes += len(names) * _validated_size(key, names[0], value)
            if total_bytes > MAX_ENVIRONMENT_BYTES:
                raise click.ClickException(
                    f"the keys under {escaped(prefix)} are too large for an"
                    " environment: choose a narrower prefix"
                )
            if (other := sources.setdefault((prefix, names[0]), key)) != key:
                if len(names) == 1 or other != key[: -len(names[0])] + names[0]:
                    raise click.ClickException(
                        f"{escaped(other)} and {escaped(key)} would both set"
                        f" {escaped(names[0])}: rename or delete one"
                    )
                del names[0]  # a .env file has both spellings, and capitals sort first
            variables = stored.setdefault(prefix, {})
            variables |= dict.fromkeys(map(os.fsdecode, names), os.fsdecode(value))
    return stored


async def _records(
    session: Session, prefixes: Sequence[bytes], stale: bool
) -> AsyncIterator[tuple[bytes, bytes, bytes]]:
    """Yield the prefix, key and value of each record, all at one revision."""
    client = session.client
    probe = client.pages(prefixes[0], page_keys=1, keys_only=True, stale=stale)
    revision = (await anext(probe)).revision
    if revision == 0:
        return  # nothing was ever written, and a listing refuses this revision
    for prefix in prefixes:
        async for record in client.list(prefix, stale=stale, revision=revision):
            yield prefix, record.key, record.value


def _validated_size(key: bytes, name: bytes, value: bytes) -> int:
    """
    Return the bytes that the variable for `key` takes in an environment.

    @raise click.ClickException: no environment can hold the variable.
    """
    size = len(name) + len(value) + len(b"=\0")
    if not name:
        problem = "it has no name after the prefix"
    elif b"=" in name or b"\0" in name:
        problem = "its name contains = or a NUL byte"
    elif b"\0" in value:
        problem = "its value contains a NUL byte"
    elif size > MAX_VARIABLE_BYTES:
        problem = f"it is larger than {MAX_VARIABLE_BYTES // 1024} KiB"
    else:
        return size
    raise click.ClickException(
        f"{escaped(key)} cannot become a variable, because {problem}: change the key,"
        " or move it out of the prefix"
    )
