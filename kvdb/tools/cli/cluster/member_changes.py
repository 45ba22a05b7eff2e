"""
The checks and steps of `member add`, `member replace` and `member remove`.

A replacement removes the old member first, and then adds the new one.  The removal
frees the peer URL, and lowers the majority that a dead voter would count against.  The
addition is also the write that makes the removal durable: once it is committed, a
majority has the removal on disk, and never needs the old member's vote again.

The removal also makes the cluster forget whether the member was a replica.  So the
command that resumes a replacement says that, and one that does not say it is refused
where the numbers suggest a replica.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final

from kvdb.client.errors import ClientError, Forbidden, NotFound, Refused
from kvdb.client.model import Member
from kvdb.common.api_limits import MAX_MEMBER_ID
from kvdb.common.names.errors import ErrorName
from kvdb.core.store.membership.peer_urls import read_url
from kvdb.tools.cli.cluster.join_instructions import NewMember, port_of
from kvdb.tools.cli.cluster.last_of_release import remove_with_warning
from kvdb.tools.cli.runtime.session import Session

MAX_ID_ATTEMPTS: Final = 1000
"""The most member ids that are tried, and found used, before a command gives up."""

DAMAGE: Final = frozenset(
    {
        "store-damaged",
        "data-gone",
        "disk-full",
        "disk-hung",
        "engine-stalled",
        "refused",
    }
)
"""The conditions with which a running member may be replaced without `--force`."""

_LIST_HINT: Final = 'See "kvdbctl member list".'


def _address(url: str) -> tuple[str, str]:
    """
    Return a URL's host and port for comparisons, with loopback addresses as
    `localhost`.
    """
    _, host, port = read_url(url)
    return "localhost" if host in ("127.0.0.1", "::1") else host, port


def _member_at(members: Sequence[Member], url: str) -> Member | None:
    return next((one for one in members if _address(one.url) == _address(url)), None)


def _is_running(member: Member) -> bool:
    return member.connected is not False  # None for the member that responded


def is_unstarted(member: Member) -> bool:
    """Whether `member` was added to the cluster, and has never run."""
    return member.role == "learner" and member.started is False


async def refuse_client_url(session: Session, url: str) -> None:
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


async def id_at(session: Session, url: str) -> int:
    """
    Return the id of the member whose peer URL is `url`.

    @raise Refused: a member serves clients at `url`.
    @raise NotFound: no member has that URL.
    """
    found = _member_at(await session.client.members(of_leader=True), url)
    if found is None:
        await refuse_client_url(session, url)
        raise NotFound(f"no member has the peer URL {url}", hint=_LIST_HINT)
    return found.id


async def add_at(
    session: Session, url: str, port: int | None, is_replica: bool = False
) -> NewMember:
    """
    Add a member at `url` under an unused id, unless one there has yet to start.

    @param port: its port for clients, if the operator chose one.
    @raise Refused: a member that has run, or one of the other kind, is at `url`.
    """
    members = await session.client.members(of_leader=True)
    found = _member_at(members, url)
    if found is None:
        node = await _add(session, url, members, is_replica)
        return NewMember(node, url, members, port, is_replica=is_replica)
    if not is_unstarted(found):
        raise Refused(
            f"{url} is the URL of member {found.id}",
            hint=f'If it is lost, run "kvdbctl member replace {found.id}".',
        )
    _check_kind(found, is_replica)
    return _waiting(found, members, port)


def _check_kind(member: Member, is_replica: bool | None) -> None:
    """Refuse a command that contradicts how `member` was added."""
    if is_replica and not member.replica:
        raise Refused(
            f"member {member.id} is not a replica",
            hint='To get a replica, remove it, and run "kvdbctl member add --learner".',
        )
    if is_replica is False and member.replica:
        raise Refused(
            f"member {member.id} is a replica",
            hint=f'Use --learner, or "kvdbctl member promote {member.id}".',
        )


def _without_replicas(members: Sequence[Member]) -> list[Member]:
    return [one for one in members if not one.replica]


def _waiting(found: Member, members: Sequence[Member], port: int | None) -> NewMember:
    """Describe `found`, which an earlier command has added."""
    others = [one for one in members if one is not found]
    return NewMember(found.id, found.url, others, port, is_replica=found.replica)


async def _add(
    session: Session,
    url: str,
    members: Sequence[Member],
    is_replica: bool,
    above: int = 0,
) -> int:
    """
    Add a member under an id above those of `members` and `above`, and return the id.
    """
    first = max([above, *(one.id for one in members)]) + 1
    if first + MAX_ID_ATTEMPTS > MAX_MEMBER_ID:
        first = 1
    # The list of members omits removed ids, but every release refuses them.
    for node in range(first, first + MAX_ID_ATTEMPTS):
        try:
            await session.client.add_member(node, url, learner=is_replica)
        except Refused as error:
            if error.reason != ErrorName.MEMBER_ID_USED:
                raise
        else:
            return node
    raise Refused(
        f"the ids {first} to {node} have all been used",
        hint='Choose one with "kvdbctl member add ID URL".',
    )


async def replace_member(
    session: Session,
    target: int | str,
    url: str | None,
    port: int | None,
    force: bool,
    profile: str | None = None,
    is_replica: bool | None = None,
    held: Collection[str] = (),
) -> NewMember:
    """
    Remove the member with the id or peer URL `target`, and add a new one; or complete
    such a replacement that was interrupted.

    @param url: the new member's peer URL; None for that of the old one.
    @param port: its port for clients, if the operator chose one.
    @param force: whether to replace a healthy member, or to change the use of TLS.
    @param profile: the value of `--profile`, for the command that resumes this one.
    @param is_replica: whether the old member is or was a replica; None if unknown.
    @param held: see `remove_with_warning`.
    @raise Refused, NotFound: a check has failed, and nothing was changed.
    """
    new = await _replace(session, target, url, port, force, profile, is_replica, held)
    return new._replace(port=new.port or await _former_port(session, new))


async def _replace(
    session: Session,
    target: int | str,
    url: str | None,
    port: int | None,
    force: bool,
    profile: str | None,
    is_replica: bool | None,
    held: Collection[str],
) -> NewMember:
    members = await session.client.members(of_leader=True)
    _check_majority(members)
    if url is not None:
        await refuse_client_url(session, url)
    if isinstance(target, int):
        old = next((one for one in members if one.id == target), None)
    else:
        old = _member_at(members, target)
    if old is None:
        return await _resume(session, members, target, url, port, is_replica)
    _check_kind(old, is_replica)
    url = url or old.url
    if is_unstarted(old) and read_url(old.url) == read_url(url):
        return _waiting(old, members, port)
    others = [one for one in members if one is not old]
    if owner := _member_at(others, url):
        raise Refused(f"{url} is the URL of member {owner.id}", hint=_LIST_HINT)
    if not force:
        _check_replacement(old, url)
    if _address(old.url) == _address(url):
        port = port or port_of(old.client_url)
    # The cluster forgets the old member's URL with the removal.
    options = [] if profile is None else ["--profile", profile]
    words = ["kvdbctl", *options, "member", "replace", str(old.id), url]
    if old.replica:
        words.append("--learner")
    elif not _lacks_voter(others):
        words.append("--no-learner")
    resume = shlex.join(words)
    session.note(f"removing member {old.id}; if this is interrupted, run: {resume}")
    await remove_with_warning(session, old.id, held)
    try:
        node = await _add(session, url, others, old.replica, old.id)
    except ClientError as error:
        error.hint = f"Member {old.id} is removed.  To finish, run: {resume}"
        raise
    return NewMember(node, url, others, port, replaces=old.id, is_replica=old.replica)


def _lacks_voter(members: Sequence[Member]) -> bool:
    """Whether `members` look like a cluster from which a voter was removed."""
    return len(_without_replicas(members)) % 2 == 0


def _check_majority(members: Sequence[Member]) -> None:
    voters = [one for one in members if one.role != "learner"]
    running = sum(map(_is_running, voters))
    if 2 * running <= len(voters):
        raise Refused(
            f"only {running} of {len(voters)} voters can be reached, and a replacement"
            " requires a majority",
            hint='Start the others; if they are lost, see "kvdbctl recover".',
        )


def _check_replacement(old: Member, url: str) -> None:
    """Refuse what is probably a mistake in the command."""
    if _is_running(old) and not DAMAGE.intersection(old.conditions):
        raise Refused(
            f"member {old.id} is running, and reports no damage",
            hint="Stop it first, or use --force.",
        )
    if (read_url(old.url)[0] == "https") != (read_url(url)[0] == "https"):
        raise Refused(
            f"only one of {old.url} and {url} uses TLS",
            hint="Correct the new URL, or use --force.",
        )


async def _former_port(session: Session, new: NewMember) -> int | None:
    """
    Return the port of the endpoint that the replaced member had on the host of `new`,
    so that clients need no new endpoint; None if `--endpoints` does not show it.
    """
    if not all(one.client_url for one in new.others):
        return None  # the endpoint could be that of another member that is down
    known = {_address(one.client_url or "") for one in new.others}
    unclaimed = [
        one
        for one in session.client.endpoints
        if _address(one)[0] == _address(new.url)[0] and _address(one) not in known
    ]
    with suppress(ClientError):
        # One that responds is a proxy, or another name of a running member.
        if (
            len(unclaimed) == 1
            and not (await session.client.health(*unclaimed)).healthy
        ):
            return port_of(unclaimed[0])
    return None


async def _resume(
    session: Session,
    members: Sequence[Member],
    target: int | str,
    url: str | None,
    port: int | None,
    is_replica: bool | None,
) -> NewMember:
    """
    Complete the replacement of `target`, which is not in the cluster.

    @raise NotFound: nothing shows that `target` was a member, or its URL is unknown.
    @raise Refused: it may have been a replica, and the command does not say.
    """
    node = target if isinstance(target, int) else None
    if node is not None:
        await _check_removed(session, node)
    elif url is None:
        url = str(target)
    unstarted = [one for one in members if is_unstarted(one)]
    if url is not None:
        unstarted = [one for one in unstarted if _address(one.url) == _address(url)]
    elif is_replica is not None:
        unstarted = [one for one in unstarted if one.replica == is_replica]
    if len(unstarted) == 1:
        _check_kind(unstarted[0], is_replica)
        return _waiting(unstarted[0], members, port)._replace(replaces=node)
    if url is None:
        raise NotFound(
            f"member {node} is removed already, and its peer URL is not known any more",
            hint=f'To add its replacement, run "kvdbctl member replace {node} URL".',
        )
    if owner := _member_at(members, url):
        raise Refused(f"{url} is the URL of member {owner.id}", hint=_LIST_HINT)
    if node is None:
        # A mistyped URL must not add a member.  After the interrupted replacement of a
        # voter, an even number of voters is left, and all of them run.
        are_running = all(map(_is_running, _without_replicas(members)))
        if not (is_replica or (_lacks_voter(members) and are_running)):
            raise NotFound(
                f"no member has the peer URL {target}",
                hint=f'{_LIST_HINT}  If it is removed already, run "kvdbctl member add'
                f' {shlex.quote(url)}", with --learner for a replica.',
            )
        await refuse_client_url(session, url)
        session.note(f"no member is at {target} any more: adding its replacement")
    elif is_replica is None and not _lacks_voter(members):
        raise Refused(
            f"member {node} is removed already, and may have been a replica",
            hint="Add --learner if it was one, and otherwise --no-learner.",
        )
    is_replica = bool(is_replica)
    added = await _add(session, url, members, is_replica, node or 0)
    return NewMember(added, url, members, port, replaces=node, is_replica=is_replica)


async def _check_removed(session: Session, node: int) -> None:
    """
    Check that `node`, which is not among the members, has been one.

    @raise NotFound: it has not.
    """
    try:
        # Only the refusal of a removal tells a former member from an unknown one.
        await session.client.remove_member(node)
    except NotFound as error:
        if error.reason != ErrorName.MEMBER_REMOVED:
            error.hint = _LIST_HINT
            raise
