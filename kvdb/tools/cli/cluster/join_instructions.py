"""
What `member add` and `member replace` tell the operator to run for the new member.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from kvdb.client.errors import ClientError
from kvdb.client.model import Member
from kvdb.core.store.membership.peer_urls import read_url
from kvdb.tools.cli.access.account_calls import Accounts, NotEnabled, UsesAccessFile
from kvdb.tools.cli.runtime.session import Session

MAX_PORT: Final = 65535
"""The highest TCP port."""

_CA_FILE: Final = "ca.crt"
_ACCESS_FILE: Final = "access.toml"


class NewMember(NamedTuple):
    """
    A member that was added to the cluster, and has yet to be started.

    @ivar url: its peer URL.
    @ivar others: the other members of the cluster.
    @ivar port: its port for clients; None to choose one like those of the others.
    @ivar has_chosen_id: whether the operator chose the id, and so expects `--id`.
    @ivar replaces: the id of the member that it replaces, if that is known.
    @ivar is_replica: whether it stays a learner until `member promote`.
    """

    id: int
    url: str
    others: Sequence[Member]
    port: int | None = None
    has_chosen_id: bool = False
    replaces: int | None = None
    is_replica: bool = False


class Instructions(NamedTuple):
    """
    How to start a new member.

    @ivar notes: what the operator must do or check first, one sentence each.
    @ivar commands: the commands to run, in order, quoted for a POSIX shell.
    """

    notes: Sequence[str]
    commands: Sequence[str]


class Machines(Protocol):
    """A record of the cluster's machines, such as the administrator's directory."""

    def add(self, new: NewMember) -> Instructions:
        """Write the directory of `new`, and return how to install it."""

    async def update_users(self, session: Session) -> None:
        """Create the users of new machines, and delete those of removed ones."""


async def instructions_for(session: Session, new: NewMember) -> Instructions:
    """Return the instructions for starting `new` on its machine."""
    return _plain_instructions(new, await _uses_access_file(session))


async def print_instructions(
    session: Session,
    new: NewMember,
    lines: Sequence[str],
    machines: Machines | None,
    **fields: object,
) -> None:
    """
    Print the result of adding `new`, followed by the instructions for starting it.

    If the operator chose the id, the instructions go to standard error, so that the
    standard output of `member add ID URL` has only the result.

    @param lines: the result as text.
    @param machines: where to write its machine's directory; None to print a `kvdb`
        command instead.
    @param fields: further fields of the result with `--json`.
    """
    result = {"id": new.id, "url": new.url, **fields}
    if new.is_replica:
        result["replica"] = True
    if not session.as_json:
        for line in lines:
            session.line(line)
    elif new.has_chosen_id:
        session.json(result)
    found = machines.add(new) if machines else await instructions_for(session, new)
    if machines:
        await machines.update_users(session)
    if not session.as_json:
        for note in found.notes:
            session.note(note)
        for command in found.commands:
            (session.note if new.has_chosen_id else session.line)(command)
    elif new.has_chosen_id:
        session.note(f"start member {new.id}", **found._asdict())
    else:
        session.json(result | found._asdict())


async def _uses_access_file(session: Session) -> bool | None:
    """Whether the members enforce an access file; None if they do not say."""
    try:
        await Accounts(session).are_enabled()
    except UsesAccessFile:
        return True
    except NotEnabled:
        return False
    except ClientError:
        return None
    return False


def _plain_instructions(new: NewMember, uses_access_file: bool | None) -> Instructions:
    """Return the `kvdb` command for `new`, with the files that it needs."""
    host = read_url(new.url)[1]
    cert, key = f"{host}.crt", f"{host}.key"
    words = ["kvdb", "--join", "--peer-url", new.url]
    notes = []
    if new.has_chosen_id:
        words += ["--id", str(new.id)]
        notes.append(f"start it with --id {new.id} --join, and an empty --data-dir")
    words += ["--cluster", ",".join(one.url for one in new.others)]
    words += ["--port", str(new.port or _client_port(new))]
    words += ["--data-dir", f"data/kvdb-{new.id}"]
    has_peer_tls = any(map(_is_https, [new.url, *(one.url for one in new.others)]))
    has_client_tls = any(_is_https(one.client_url or "") for one in new.others)
    if has_peer_tls:
        words += ["--peer-cert-file", cert, "--peer-key-file", key]
        words += ["--peer-trusted-ca-file", _CA_FILE, "--peer-client-cert-auth"]
    if has_client_tls:
        words += ["--cert-file", cert, "--key-file", key]
        notes.append(
            "if the other members have --trusted-ca-file or --client-cert-auth, add"
            " them to the command"
        )
    if has_peer_tls or has_client_tls:
        ca = f", and the members' CA certificate in {_CA_FILE}" if has_peer_tls else ""
        notes.append(
            f"the command needs a certificate for {host} in {cert}, its key in"
            f" {key}{ca}"
        )
    if uses_access_file:
        words += ["--access-file", _ACCESS_FILE]
        notes.append(f"the command needs a copy of the access file in {_ACCESS_FILE}")
    elif uses_access_file is None:
        notes.append("if the other members have --access-file, add it to the command")
    notes.append(
        f"unless a StatefulSet or the like starts the member, run this on {host}, with"
        " --listen-host and any tuning options if the other members have them:"
    )
    return Instructions(notes, [shlex.join(words)])


def _is_https(url: str) -> bool:
    return read_url(url)[0] == "https"


def port_of(url: str | None) -> int | None:
    """Return the port in `url`; None if it has none."""
    port = read_url(url or "")[2]
    is_number = port.isascii() and port.isdigit() and len(port) <= len(str(MAX_PORT))
    return int(port) if is_number else None


def _client_port(new: NewMember) -> int:
    """Choose a client port for `new` that no member on its host is known to use."""
    host = read_url(new.url)[1]
    neighbours = [one for one in new.others if read_url(one.url)[1] == host]
    taken = {port_of(url) for one in neighbours for url in (one.url, one.client_url)}
    taken.add(port_of(new.url))
    return next(n for n in _likely_ports(new) if 0 < n <= MAX_PORT and n not in taken)


def _likely_ports(new: NewMember) -> Iterator[int]:
    """Yield client ports for `new`, first those that follow the others' pattern."""
    own = port_of(new.url) or 0
    pairs = [(port_of(one.url), port_of(one.client_url)) for one in new.others]
    offsets = {client - peer for peer, client in pairs if peer and client}
    if len(offsets) == 1:
        yield own + offsets.pop()
    yield from range(own + 1, MAX_PORT + 1)
    yield from range(own - 1, 0, -1)
