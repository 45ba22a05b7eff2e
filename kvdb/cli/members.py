"""
`member`: the commands that list and change the members of a cluster.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import click
from attrs import asdict

from kvdb.api_limits import MAX_MEMBER_ID
from kvdb.cli.console import DONE, FAILED
from kvdb.cli.options import Amount, Count, Group
from kvdb.cli.session import Session, reactor_job, short_job
from kvdb.client.addresses import endpoint_url
from kvdb.client.errors import Forbidden, NotFound, Refused
from kvdb.client.model import Member

MEMBER_POLL_SECONDS: Final = 0.5
"""Seconds between two polls of the cluster by `member promote` and `health --wait`."""

ID: Final = Count(1, MAX_MEMBER_ID)


@click.group("member", cls=Group)
def member() -> None:
    """List, add, update, remove and promote members."""


@member.command("list")
@short_job
async def list_members(session: Session) -> None:
    """List the members."""
    members = await session.client.members(of_leader=True)
    if session.as_json:
        session.json({"members": [asdict(one) for one in members]})
        return
    heads = ("ID", "ROLE", "PEERS", "CLIENTS", "LAG", "CONNECTED")
    rows = [
        (m.id, m.role, m.url, m.client_url, m.lag, _yes_no(m.connected))
        for m in members
    ]
    session.table(heads, rows, ("ID", "LAG"), ("CONNECTED", "LAG", "PEERS"))


def _peer_url(context: click.Context, parameter: click.Parameter, url: str) -> str:
    try:
        if "://" in url and endpoint_url(url).rpartition(":")[2].isdigit():
            return url
    except ValueError:
        pass
    raise click.UsageError(
        "invalid peer URL: use http://HOST:PORT or https://HOST:PORT"
    )


def _address(url: str) -> str:
    """
    Return a URL's host and port for comparisons, with loopback addresses as
    `localhost`.
    """
    host, _, port = url.lower().partition("://")[2].rstrip("/").rpartition(":")
    return f"{'localhost' if host in ('127.0.0.1', '[::1]') else host}:{port}"


async def _refuse_client_url(session: Session, url: str) -> None:
    """
    Check that a URL given as a peer URL is not a member's client URL.

    @raise Refused: a member serves clients at `url`.
    """
    owners = {
        _address(one): "a member in --endpoints" for one in session.client.endpoints
    }
    with suppress(Forbidden):
        for one in await session.client.members():
            if one.client_url:
                owners[_address(one.client_url)] = f"member {one.id}"
    if owner := owners.get(_address(url)):
        raise Refused(
            f"{url} is where {owner} serves clients",
            hint="Use the member's own peer URL, as in its --cluster.",
        )


@member.command("add")
@click.argument("node", metavar="ID", type=ID)
@click.argument("url", callback=_peer_url)
@click.option("--idempotency-key", help="Requests with this key are applied once.")
@short_job
async def add(
    session: Session, node: int, url: str, idempotency_key: str | None
) -> None:
    """
    Add member ID as a learner.  URL is its peer URL.

    The leader promotes it to a voter once it has caught up; "member promote" waits for
    that.
    """
    await _refuse_client_url(session, url)
    await session.client.add_member(node, url, idempotency_key=idempotency_key)
    if session.as_json:
        session.json({"id": node, "url": url})
    else:
        session.line(f"member {node} is added, as a learner")
        session.note(f"start it with --id {node} --join, and an empty --data-dir")


@member.command("update")
@click.argument("node", metavar="ID", type=ID)
@click.argument("url", callback=_peer_url)
@short_job
async def update(session: Session, node: int, url: str) -> None:
    """
    Change the peer URL of member ID.

    The member listens there from its next start.  To move all members at once, see
    "readdress".
    """
    await _refuse_client_url(session, url)
    await session.client.update_member(node, url)
    if session.as_json:
        session.json({"id": node, "url": url})
    else:
        session.line(f"the peer URL of member {node} is {url}")
        session.note(f"restart member {node}, so that it listens there")


@member.command("remove")
@click.argument("node", metavar="ID", type=ID)
@short_job
async def remove(session: Session, node: int) -> None:
    """Remove member ID.  Its process stops by itself."""
    await session.client.remove_member(node)
    session.result({"id": node}, f"member {node} is removed")


@member.command("promote")
@click.argument("node", metavar="ID", type=ID)
@click.option(
    "--wait",
    type=Amount(0),
    default=600.0,
    show_default=True,
    metavar="SECONDS",
    help="Timeout.",
)
@reactor_job
async def promote(session: Session, node: int, wait: float) -> int:
    """
    Wait until learner ID is a voter.

    The leader promotes a learner by itself, as soon as it has caught up.
    """
    clock = session.reactor
    deadline = clock.seconds() + wait
    told = ""
    with _Lag(session) as shown:
        while True:
            found = await _find(session, node)
            if found.role != "learner":
                break
            if told != _awaited(found) and not session.as_json:
                told = _awaited(found)
                session.note(told)
            if found.connected is not False:
                shown.tell(found.lag)
            if clock.seconds() >= deadline:
                far = "" if found.lag is None else f", {found.lag} entries behind"
                session.note(
                    f"member {node} is still a learner{far}: check that it runs"
                )
                return FAILED
            await session.sleep(MEMBER_POLL_SECONDS)
    session.result({"id": node, "role": found.role}, f"member {node} is a voter")
    return DONE


def _awaited(learner: Member) -> str:
    """Describe what a learner still needs before it can become a voter."""
    if learner.connected is False:
        return (
            f"waiting for member {learner.id} to answer at {learner.url}: start it with"
            f" --id {learner.id} --join"
        )
    return f"waiting for member {learner.id} to catch up with the leader"


async def _find(session: Session, node: int) -> Member:
    for one in await session.client.members(of_leader=True):
        if one.id == node:
            return one
    raise NotFound(
        f"member {node} is not in the cluster", hint='See "kvdbctl member list".'
    )


class _Lag:
    """Shows the lag of a learner: a progress bar on a terminal, otherwise lines."""

    def __init__(self, session: Session) -> None:
        from rich.progress import BarColumn, Progress, TextColumn

        self._session = session
        self._most = 0
        self._told: int | None = None
        console = session.console
        self._bar = Progress(
            TextColumn("catching up"),
            BarColumn(),
            TextColumn("{task.fields[lag]} entries behind"),
            console=console,
            disable=not console.is_terminal,
            transient=True,
        )
        self._moves = console.is_terminal
        self._task: Any = None

    def __enter__(self) -> _Lag:
        self._bar.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._bar.stop()

    def tell(self, lag: int | None) -> None:
        """Show by how many entries the learner is now behind the leader."""
        if lag is None:
            return
        self._most = max(self._most, lag)
        if not self._moves:
            if lag != self._told and not self._session.as_json:
                self._session.note(f"catching up: {lag} entries behind")
            self._told = lag
            return
        if self._task is None:
            self._task = self._bar.add_task("", total=1, lag=lag)
        done = self._most - lag
        self._bar.update(self._task, total=self._most or 1, completed=done, lag=lag)


def _yes_no(flag: bool | None) -> str | None:
    return None if flag is None else "yes" if flag else "no"
