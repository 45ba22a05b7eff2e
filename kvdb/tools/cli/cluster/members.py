"""
`member`: the commands that list and change the members of a cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click
from attrs import asdict

from kvdb.client.errors import NotFound, OutcomeUnknown, Refused, Unavailable
from kvdb.client.model import Member
from kvdb.common.api_limits import MAX_MEMBER_ID
from kvdb.common.escaping import shell_word
from kvdb.core.store.membership.peer_urls import SCHEMES, read_url, url_problem
from kvdb.core.store.snapshots.progress import PROGRESS_SECONDS, progress_text
from kvdb.tools.cli.cluster.join_instructions import (
    MAX_PORT,
    NewMember,
    print_instructions,
)
from kvdb.tools.cli.cluster.last_of_release import remove_with_warning
from kvdb.tools.cli.cluster.member_changes import (
    add_at,
    id_at,
    refuse_client_url,
    replace_member,
)
from kvdb.tools.cli.runtime.console import DONE, FAILED
from kvdb.tools.cli.runtime.options import Amount, Count, Group, is_json, profile_path
from kvdb.tools.cli.runtime.session import Job, Session, ShortJob, short_job

if TYPE_CHECKING:
    from kvdb.tools.cli.cluster.recorded_machines import RecordedMachines

MEMBER_POLL_SECONDS: Final = 0.5
"""Seconds between two polls of the cluster by `member promote` and `health --wait`."""

ID: Final = Count(1, MAX_MEMBER_ID)


@click.group("member", cls=Group)
def member() -> None:
    """List, add, replace, update, remove and promote members."""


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
        (m.id, role_text(m), m.url, m.client_url, m.lag, _yes_no(m.connected))
        for m in members
    ]
    right, spare = ("ID", "LAG", "PRIORITY"), ("CONNECTED", "LAG", "PEERS")
    session.table(*with_priorities(heads, rows, members), right, spare)


def role_text(one: Member) -> str:
    """Return a member's role for a table, in which a `learner` is always joining."""
    return "replica" if one.replica else one.role


def snapshot_text(one: Member, members: Sequence[Member]) -> str | None:
    """Describe the snapshot that `one` of `members` is receiving; None without one."""
    if one.snapshot_bytes is None:
        return None
    size = next((m.store_bytes for m in members if m.role == "leader"), None)
    return progress_text(one.snapshot_bytes, size)


def with_priorities(
    heads: Sequence[str], rows: Sequence[Sequence[Any]], members: Sequence[Member]
) -> tuple[Sequence[str], Sequence[Sequence[Any]]]:
    """Add the column PRIORITY to a table of `members`, if any has a priority."""
    if not any(one.leader_priority for one in members):
        return heads, rows
    pairs = zip(rows, members, strict=True)
    return (*heads, "PRIORITY"), [(*row, one.leader_priority) for row, one in pairs]


def _checked_url(url: str) -> str:
    if problem := url_problem(url):
        # The reason quotes the URL, in which a secret must not be repeated.
        scheme, host, port = read_url(url)
        is_bare = not set("@/?#") & set(url.partition("://")[2].rstrip("/"))
        has_reason = scheme in SCHEMES and host and port and is_bare
        raise click.UsageError(
            "invalid peer URL: use http://HOST:PORT or https://HOST:PORT"
            + (f"; {problem}" if has_reason else "")
        )
    return url.rstrip("/")


def _peer_url(
    context: click.Context, parameter: click.Parameter, url: str | None
) -> str | None:
    return None if url is None else _checked_url(url)


def _id_or_url(
    context: click.Context, parameter: click.Parameter, text: str
) -> int | str:
    if ":" in text:
        return _checked_url(text)
    return int(ID.convert(text, parameter, context))


def _recorded_machines() -> RecordedMachines | None:
    """Return the record of machines, if the profile is an administrator's from init."""
    kept = click.get_current_context().ensure_object(dict)
    profile = profile_path(kept)
    if profile is None:
        return None
    from kvdb.tools.deploy.record import administrator_path

    if (path := administrator_path(profile)) is None:
        return None
    # This loads cryptography, which only an administrator's command should need.
    from kvdb.tools.cli.cluster.recorded_machines import RecordedMachines

    return RecordedMachines(path, is_json(kept))


_PORT_OPTION: Final = click.option(
    "--port",
    type=Count(1, MAX_PORT),
    help="The new member's port for clients, in the printed command.",
)


@member.command("add")
@click.argument("first", metavar="[ID] URL", callback=_id_or_url)
@click.argument("url", metavar="", required=False, callback=_peer_url)
@click.option(
    "--idempotency-key",
    help="A token that makes the command safe to repeat: it is applied once.",
)
@click.option(
    "--learner",
    is_flag=True,
    help='Add a replica, which has no vote until "member promote".',
)
@_PORT_OPTION
def add(
    first: int | str,
    url: str | None,
    idempotency_key: str | None,
    learner: bool,
    port: int | None,
) -> Job:
    """
    Add a member with the peer URL URL, and print the command that starts it.

    Without ID, it gets an unused id.  It begins as a learner, which the leader promotes
    once it has caught up.
    """
    if isinstance(first, int) == (url is None):
        raise click.UsageError("expected a peer URL, or an id and a peer URL")
    if url is None and idempotency_key is not None:
        raise click.UsageError(
            "--idempotency-key requires ID; without it, the command can be repeated"
            " until the member has started"
        )
    peer_url = url or str(first)
    machines = _recorded_machines()

    async def job(session: Session) -> None:
        await refuse_client_url(session, peer_url)
        if machines:
            await machines.check(session, peer_url, port)
        if isinstance(first, int):
            client = session.client
            others = [one for one in await client.members() if one.id != first]
            await client.add_member(
                first, peer_url, learner=learner, idempotency_key=idempotency_key
            )
            new = NewMember(
                first, peer_url, others, port, has_chosen_id=True, is_replica=learner
            )
        else:
            new = await add_at(session, peer_url, port, learner)
        await print_instructions(session, new, [_added(new)], machines)

    return ShortJob(job)


def _added(new: NewMember) -> str:
    return (
        f"member {new.id} is added, as a {'replica' if new.is_replica else 'learner'}"
    )


@member.command(
    "replace",
    epilog="A replica is replaced by a replica.",
)
@click.argument("target", metavar="ID_OR_URL", callback=_id_or_url)
@click.argument("url", metavar="[NEW_PEER_URL]", required=False, callback=_peer_url)
@_PORT_OPTION
@click.option("--force", is_flag=True, help="Replace the member even if it is healthy.")
@click.option(
    "--learner/--no-learner",
    default=None,
    help="Whether the member was a replica, if it is removed already.",
)
def replace(
    target: int | str,
    url: str | None,
    port: int | None,
    force: bool,
    learner: bool | None,
) -> Job:
    """
    Replace a dead or damaged member, and print the command that starts the new one.

    The new one gets an unused id, and by default the same peer URL.  A majority of the
    voters must run.
    """
    machines = _recorded_machines()
    kept = click.get_current_context().ensure_object(dict)
    # The command that resumes a replacement repeats the profile, unless it is empty.
    profile = kept.get("profile") if profile_path(kept) else None

    async def job(session: Session) -> None:
        is_replica = learner
        if machines:
            urls = await machines.check(session, url, port, old=target)
            if is_replica is None:
                is_replica = machines.was_replica(target, urls)
        held = machines.held_urls() if machines else []
        new = await replace_member(
            session, target, url, port, force, profile, is_replica, held
        )
        lines = [] if new.replaces is None else [f"member {new.replaces} is removed"]
        lines.append(_added(new))
        await print_instructions(session, new, lines, machines, removed=new.replaces)

    return ShortJob(job)


@member.command("update")
@click.argument("node", metavar="ID", type=ID)
@click.argument("url", callback=_peer_url)
def update(node: int, url: str) -> Job:
    """
    Change the peer URL of member ID.

    The member listens there from its next start.  To move all members at once, see
    "readdress".
    """
    machines = _recorded_machines()

    async def job(session: Session) -> None:
        await refuse_client_url(session, url)
        before = await machines.check(session, url, None, old=node) if machines else {}
        await session.client.update_member(node, url)
        if session.as_json:
            session.json({"id": node, "url": url})
        else:
            session.line(f"the peer URL of member {node} is {url}")
        if machines:
            old_url = before.pop(node, url)
            found = machines.move(old_url, url, list(before.values()))
            if session.as_json:
                session.note(f"restart member {node}", **found._asdict())
            else:
                for text in (*found.notes, *found.commands):
                    session.note(text)
        elif not session.as_json:
            session.note(f"restart member {node}, so that it listens there")

    return ShortJob(job)


@member.command("remove")
@click.argument("target", metavar="ID_OR_URL", callback=_id_or_url)
def remove(target: int | str) -> Job:
    """
    Remove a member, given by its id or its peer URL.

    Its process stops by itself.
    """
    machines = _recorded_machines()

    async def job(session: Session) -> None:
        node = target if isinstance(target, int) else await id_at(session, target)
        before = await session.client.members(of_leader=True) if machines else []
        held = machines.held_urls() if machines else []
        await remove_with_warning(session, node, held)
        if machines:
            session.note(machines.keep([one.url for one in before if one.id != node]))
            await machines.update_users(session)
        session.result({"id": node}, f"member {node} is removed")

    return ShortJob(job)


@member.command("promote")
@click.argument("node", metavar="ID", type=ID)
@click.option(
    "--wait",
    type=Amount(0),
    default=600.0,
    show_default=True,
    metavar="SECONDS",
    help="Give up after this time.",
)
def promote(node: int, wait: float) -> Job:
    """
    Make learner ID a voter, and wait until it is one.

    Only a replica needs this, because the leader promotes other learners by itself.
    """
    machines = _recorded_machines()

    async def job(session: Session) -> int:
        found = await _await_voter(session, node, wait)
        if found is None:
            return FAILED
        if machines:
            machines.promote(found.url)
        session.result({"id": node, "role": found.role}, f"member {node} is a voter")
        return DONE

    return job


async def _await_voter(session: Session, node: int, wait: float) -> Member | None:
    """Return member `node` once it is a voter; None if `wait` seconds pass first."""
    clock = session.reactor
    deadline = clock.seconds() + wait
    told = ""
    is_promoted = False
    with _Lag(session) as shown:
        while True:
            members = await session.client.members(of_leader=True)
            found = _among(members, node)
            snapshot = snapshot_text(found, members)
            # A promotion would wait in vain during a snapshot, and hide its progress.
            can_promote = found.connected is not False and snapshot is None
            if found.replica and can_promote and not is_promoted:
                is_promoted = await _try_promotion(session, node)
                found = await _find(session, node)
            if found.role != "learner":
                return found
            if told != _awaited(found) and not session.as_json:
                told = _awaited(found)
                session.note(told)
            if snapshot is not None:
                shown.tell_snapshot(snapshot)
            elif found.connected is not False:
                shown.tell(found.lag)
            if clock.seconds() >= deadline:
                far = "" if found.lag is None else f", {found.lag} entries behind"
                rest = f"{far}: check that it runs"
                if snapshot is not None:
                    rest = f", and is {snapshot}.  Repeat this command to wait longer"
                session.note(f"member {node} is still a learner{rest}")
                return None
            await session.sleep(MEMBER_POLL_SECONDS)


async def _try_promotion(session: Session, node: int) -> bool:
    """Ask for the promotion of a replica, and return whether it is known to be done."""
    try:
        await session.client.promote_member(node)
    except (Unavailable, OutcomeUnknown):
        return False
    except Refused:
        # Someone else may have promoted it since it was listed.
        if (await _find(session, node)).replica:
            raise
    return True


def _awaited(learner: Member) -> str:
    """Describe what a learner still needs before it can become a voter."""
    if learner.connected is False:
        return (
            f"waiting for member {learner.id} to answer at {learner.url}: start it with"
            f" --join --peer-url {shell_word(learner.url)}"
        )
    return f"waiting for member {learner.id} to catch up with the leader"


async def _find(session: Session, node: int) -> Member:
    return _among(await session.client.members(of_leader=True), node)


def _among(members: Sequence[Member], node: int) -> Member:
    for one in members:
        if one.id == node:
            return one
    raise NotFound(
        f"member {node} is not in the cluster", hint='See "kvdbctl member list".'
    )


class _Lag:
    """Shows how a learner catches up: a progress bar on a terminal, otherwise lines."""

    def __init__(self, session: Session) -> None:
        from rich.progress import BarColumn, Progress, TextColumn

        self._session = session
        self._most = 0
        self._told: int | None = None
        self._next_snapshot_line = 0.0
        console = session.console
        self._bar = Progress(
            TextColumn("catching up"),
            BarColumn(),
            TextColumn("{task.description}"),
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
        self._draw(f"{lag} entries behind", self._most - lag)

    def tell_snapshot(self, progress: str) -> None:
        """Show the progress of the snapshot that the learner is receiving."""
        now = self._session.reactor.seconds()
        if self._moves:
            self._draw(progress, 0)
        elif now >= self._next_snapshot_line and not self._session.as_json:
            self._next_snapshot_line = now + PROGRESS_SECONDS
            self._session.note(progress)

    def _draw(self, text: str, done: int) -> None:
        if self._task is None:
            self._task = self._bar.add_task(text, total=1)
        total = self._most or 1
        self._bar.update(self._task, description=text, total=total, completed=done)


def _yes_no(flag: bool | None) -> str | None:
    return None if flag is None else "yes" if flag else "no"
