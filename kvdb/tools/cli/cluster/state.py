"""
`leader`, `status`, `health`: the state of the cluster.

The `member` commands are in `kvdb.tools.cli.cluster.members`, and can be imported from
here too.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import click
from attrs import asdict

from kvdb.client.errors import ClientError
from kvdb.client.model import BackupStatus, Health, Member, Status
from kvdb.common.escaping import printable
from kvdb.core.store.membership.peer_urls import read_url
from kvdb.tools.cli.cluster.abandoned_addresses import (
    abandoned_in_profile,
    report_returned,
)
from kvdb.tools.cli.cluster.findings import findings
from kvdb.tools.cli.cluster.members import (
    ID,
    MEMBER_POLL_SECONDS,
    role_text,
    snapshot_text,
    with_priorities,
)
from kvdb.tools.cli.cluster.separate_clusters import clusters_among, separation_text
from kvdb.tools.cli.runtime.console import DONE, FAILED, size_text
from kvdb.tools.cli.runtime.options import Amount, Command, Group, profile_path
from kvdb.tools.cli.runtime.session import Job, Session, ShortJob, short_job

if TYPE_CHECKING:
    from pathlib import Path

NO_LEADER_LINE: Final = (
    "there is no leader: start a majority of the voters, or, if their data is lost for"
    ' good, run "kvdbctl apply --recover"'
)


@click.group("leader", cls=Group)
def leader() -> None:
    """Show the leader, and transfer leadership."""


@leader.command("show")
@short_job
async def show(session: Session) -> int:
    """Print which member leads.  The exit status is 1 if none does."""
    found = await session.client.status()
    urls = {one.id: one.client_url for one in found.members}
    if session.as_json:
        url = None if found.leader is None else urls.get(found.leader)
        session.json({"leader": found.leader, "client_url": url})
    elif found.leader is not None:
        session.line(f"member {found.leader} leads")
    else:
        session.note(NO_LEADER_LINE)
    return FAILED if found.leader is None else DONE


@leader.command("transfer")
@click.argument("node", metavar="[ID]", type=ID, required=False)
@short_job
async def transfer(session: Session, node: int | None) -> None:
    """
    Transfer leadership to member ID; by default, to the best other voter.

    A member with a higher --leader-priority takes it back only after some minutes.
    """
    found = await session.client.transfer_leadership(node)
    session.result({"leader": found}, f"member {found} leads")


@click.command(
    "status",
    cls=Command,
    epilog="With --check, it is also 1 if a member is down or cannot be asked, and"
    " for every alarm or warning that needs a person, such as a certificate"
    " that expires soon or a backup that fails.  With the administrator's "
    "profile, --check also checks the users of the machines.\n\n"
    "The leader's row is current, and the others come from reports that "
    "members exchange every second.  A dash is an unknown value.",
)
@click.option(
    "--check",
    is_flag=True,
    help="Print only what needs a person, and exit with status 1 if anything does.",
)
def status(check: bool = False) -> Job:
    """
    Print the state of all members, with alarms and warnings.

    The exit status is 1 if there is no leader, if the endpoints belong to separate
    clusters, or if a machine that `apply --recover` recorded as lost serves the old
    cluster.
    """
    abandoned = abandoned_in_profile()
    local = _local_findings() if check else []
    directory = _administrator_directory() if check else None

    async def job(session: Session) -> int:
        exit_status = await (
            _check(session, local, directory) if check else _print_status(session)
        )
        return FAILED if await report_returned(session, abandoned) else exit_status

    return ShortJob(job)


def _local_findings() -> list[str]:
    """Return the findings about the certificates on this machine."""
    # This loads ssl, which the other commands should not pay for.
    from kvdb.tools.cli.cluster.client_certificates import certificate_findings

    options = click.get_current_context().ensure_object(dict)
    return list(certificate_findings(options, datetime.now(UTC)))


def _administrator_directory() -> Path | None:
    """Return the administrator's directory, if the profile is in one."""
    # Only the check should pay for this import.
    from kvdb.tools.deploy.record import administrator_path

    options = click.get_current_context().ensure_object(dict)
    return administrator_path(profile_path(options))


async def _survey(
    session: Session,
) -> tuple[Sequence[Member], list[Status], list[list[str]]]:
    """Return the members, the status of each that gives one, and their clusters."""
    members = await session.client.members(of_leader=True)
    statuses = await _statuses(session, member_endpoints(session, members))
    # An advertised URL, such as one on localhost, may lead elsewhere from this machine,
    # so only the given endpoints are compared.
    given = {url: statuses[url] for url in session.client.endpoints if url in statuses}
    by_id = {view.id: view for view in statuses.values()}
    return members, [by_id[node] for node in sorted(by_id)], clusters_among(given)


async def _check(session: Session, local: Sequence[str], directory: Path | None) -> int:
    """
    Print the cluster's findings and the `local` ones, and return the exit status.

    @param directory: the administrator's directory, if the profile is in one.
    """
    try:
        members, views, clusters = await _survey(session)
    except ClientError as error:
        found = [
            f"the cluster cannot be asked: {error}.  Check that its members run, and"
            " this command's endpoints and login"
        ]
    else:
        found = list(findings(members, views))
        if not any(one.role == "leader" for one in members):
            found.insert(0, NO_LEADER_LINE)
        elif directory is not None:
            # This loads cryptography, which only an administrator's check should need.
            from kvdb.tools.cli.cluster.user_findings import user_findings

            found += await user_findings(session, directory, members)
        if len(clusters) > 1:
            found.insert(0, separation_text(clusters))
    found += local
    if session.as_json:
        session.json({"findings": found})
    else:
        for line in found:
            session.line(printable(line))
    return FAILED if found else DONE


async def _print_status(session: Session) -> int:
    """Print the state of the endpoints' cluster, and return the exit status."""
    members, views, clusters = await _survey(session)
    leads = any(one.role == "leader" for one in members)
    if session.as_json:
        session.json(
            {
                "members": [asdict(one) for one in members],
                "status": [asdict(view) for view in views],
            }
        )
        return _conclude(session, leads, clusters)
    heads = (
        "ID",
        "ROLE",
        "CLIENTS",
        "TERM",
        "INDEX",
        "LAG",
        "REVISION",
        "SIZE",
        "VERSION",
    )
    rows = [
        (
            m.id,
            _state_text(m),
            m.client_url,
            m.term,
            m.applied_index,
            m.lag,
            m.revision,
            size_text(m.store_bytes),
            m.version,
        )
        for m in members
    ]
    right = ("ID", "TERM", "INDEX", "LAG", "REVISION", "SIZE", "PRIORITY")
    spare = ("VERSION", "TERM", "INDEX", "SIZE", "REVISION", "LAG")
    session.table(*with_priorities(heads, rows, members), right, spare)
    # The leader writes the backup, so its figures are the newest.
    for view in sorted(views, key=lambda one: one.role != "leader"):
        if view.backup is not None:
            session.line(_backup_line(view.backup))
            break
    for view in views:
        if view.memory_mib is not None:
            source = printable(view.memory_source or "")
            session.line(f"memory, member {view.id}: {view.memory_mib} MiB ({source})")
        if note := _snapshot_room_note(view):
            session.line(f"note, member {view.id}: {note}")
    for one in members:
        if progress := snapshot_text(one, members):
            session.line(f"note, member {one.id}: it is {progress}")
    # A member's own status is newer than its last report to the leader.
    conditions = {one.id: one.conditions for one in members}
    conditions |= {view.id: view.conditions for view in views}
    for node, names in conditions.items():
        if names:
            listed = printable(", ".join(names))
            session.line(f"conditions, member {node}: {listed}", "yellow")
    for view in views:
        for kind, texts, colour in (
            ("alarm", view.alarms, "red"),
            ("warning", view.warnings, "yellow"),
        ):
            for text in texts:
                line = f"{kind}, member {view.id}: {printable(text)}"
                session.line(line, colour)
    if not leads:
        session.note(NO_LEADER_LINE)
    return _conclude(session, leads, clusters)


def _snapshot_room_note(view: Status) -> str | None:
    """Say so if a member has too little free space to catch up by a snapshot."""
    free, needed = view.free_bytes, view.store_bytes
    if len(view.members) < 2 or free is None or free >= needed:
        return None
    if any(m.id == view.id and m.snapshot_bytes is not None for m in view.members):
        return None  # the second store already takes a part of the free space
    return (
        f"it could not catch up after an absence: a snapshot needs about"
        f" {size_text(needed)} beside its store, and {size_text(free)} are free."
        "  Enlarge its disk"
    )


def _conclude(session: Session, is_well: bool, clusters: list[list[str]]) -> int:
    """Report the endpoints' clusters if they are several; return the exit status."""
    if len(clusters) > 1:
        session.note(separation_text(clusters), clusters=clusters)
        return FAILED
    return DONE if is_well else FAILED


def _state_text(one: Member) -> str:
    if one.connected is False:
        return "unreachable replica" if one.replica else "unreachable"
    return role_text(one)


def _backup_line(backup: BackupStatus) -> str:
    """Describe the continuous backup; its errors appear among the warnings."""
    if backup.age_seconds is None:
        return f"backup: none yet, in {printable(backup.url)}"
    parts = [f"{_age_text(backup.age_seconds)} old", f"revision {backup.revision}"]
    if backup.full_age_seconds is not None:
        parts.append(f"full backup {_age_text(backup.full_age_seconds)} old")
    if backup.gaps:
        parts.append("1 gap" if backup.gaps == 1 else f"{backup.gaps} gaps")
    if backup.history:
        parts.append(f"history {printable(backup.history)}")
    return f"backup: {', '.join(parts)}, in {printable(backup.url)}"


def _age_text(seconds: float) -> str:
    for unit, length in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


def member_endpoints(session: Session, members: Sequence[Member]) -> list[str]:
    """The given endpoints, and the members' client URLs that are safe to use."""
    endpoints = list(session.client.endpoints)
    secure = endpoints[0].startswith("https:")
    for one in members:
        url = one.client_url
        # Credentials sent over TLS must not be sent in plain text.
        if url is not None and (url.startswith("https:") or not secure):
            endpoints.append(url)
    return list(dict.fromkeys(endpoints))


async def _statuses(session: Session, endpoints: Sequence[str]) -> dict[str, Status]:
    """The status of each of `endpoints` that gives one."""

    async def view(endpoint: str) -> Status | None:
        try:
            return await session.client.status(endpoint)
        except (ClientError, ValueError):  # a reported client URL may be invalid
            return None

    found = await session.gather([view(url) for url in endpoints])
    return {url: one for url, one in zip(endpoints, found, strict=True) if one}


@click.command(
    "health",
    cls=Command,
    epilog="A replica that fails is only reported, provided that another endpoint "
    "is healthy.",
)
@click.option(
    "--wait",
    type=Amount(0),
    default=0.0,
    metavar="SECONDS",
    help="How long to wait until all endpoints are healthy.",
)
def health(wait: float) -> Job:
    """
    Check whether each endpoint can serve a linearizable read.

    Members that are not among the endpoints are not checked: use `status --check` for
    those.  The exit status is 1 if an endpoint fails, or if they belong to separate
    clusters.
    """

    async def job(session: Session) -> int:
        deadline = session.reactor.seconds() + wait
        while True:
            found = await _health(session)
            replicas = await _failed_replicas(session, found)
            is_healthy = all(
                one.healthy or url in replicas for url, one in found.items()
            )
            if is_healthy or session.reactor.seconds() >= deadline:
                break
            await session.sleep(MEMBER_POLL_SECONDS)
        for endpoint, one in found.items():
            if session.as_json:
                kind = {"replica": True} if endpoint in replicas else {}
                session.json({"endpoint": endpoint, **asdict(one), **kind})
            elif one.healthy:
                session.line(f"{endpoint} is healthy")
            elif endpoint in replicas:
                reason = printable(str(one.reason))
                session.line(
                    f"{endpoint}, a replica, is not healthy: {reason}", "yellow"
                )
            else:
                reason = printable(str(one.reason))
                session.line(f"{endpoint} is not healthy: {reason}", "red")
        healthy = [url for url, one in found.items() if one.healthy]
        statuses = await _statuses(session, healthy) if len(healthy) > 1 else {}
        return _conclude(session, is_healthy, clusters_among(statuses))

    return job if wait else ShortJob(job)


async def _failed_replicas(session: Session, found: dict[str, Health]) -> list[str]:
    """Return the unhealthy endpoints that a healthy one shows to be replicas."""
    failed = [url for url, one in found.items() if not one.healthy]
    healthy = [url for url in found if url not in failed]
    if not (failed and healthy):
        return []
    try:
        members = (await session.client.status(healthy[0])).members
    except ClientError:
        return []
    return [url for url in failed if _is_replica_at(url, members)]


def _is_replica_at(endpoint: str, members: Sequence[Member]) -> bool:
    """Whether all members that may serve at `endpoint` are replicas, and one may."""
    address = read_url(endpoint)[1:]
    owners = [m for m in members if read_url(m.client_url or "")[1:] == address]
    # The client URL of a member that is down is unknown, but not the host of its peers.
    owners = owners or [
        m for m in members if not m.client_url and read_url(m.url)[1] == address[0]
    ]
    return bool(owners) and all(one.replica for one in owners)


async def _health(session: Session) -> dict[str, Health]:
    """The health of each endpoint."""
    client = session.client

    async def ask(url: str) -> Health:
        try:
            return await client.health(url)
        except ClientError as error:
            return Health(False, str(error))

    asked = [ask(url) for url in client.endpoints]
    return dict(zip(client.endpoints, await session.gather(asked), strict=True))
