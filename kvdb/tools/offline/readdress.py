"""
Gives the members of a stopped cluster new peer URLs, for example in another subnet.

The URLs of the members are replicated state: they are in the store, in snapshots, and
in entries of the log that a member may not have applied, or not even received.
Replacing them in each directory would make the members differ.  So log and store stay
as they are, and a file beside the log records where the members are now
(`kvdb.core.wal.moves`).  The cluster elects a leader at the new URLs, which are then
recorded through the log, at the same entry on every member.

This is safe, as the new URLs affect connections alone: members recognize each other by
the ids of their cluster, member and data directory, which do not change.

Rules:

* log and store are not changed, so nothing can be lost, and it can be repeated;
* the new URL of a member stands for every one that the member has had in this
  directory, including those in entries that may not be committed, and an earlier move;
* every member must be given a URL, and none that another member has now: URLs are
  unique in the membership, also while only some of them are recorded.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from attrs import frozen

from kvdb.core.node.storage.log_and_store import continues
from kvdb.core.store.commands import Member
from kvdb.core.store.membership.peer_urls import read_url
from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import FileSystem
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.moves import Move, MovesFile
from kvdb.tools.offline.committed import apply_until
from kvdb.tools.offline.directory import (
    UnusableDirectory,
    locked,
    other_owner,
    read_log,
    read_store,
)


@frozen(slots=True)
class Readdressed:
    """
    The result of `kvdbctl readdress` for one data directory.

    @ivar node_id: the id of the member that owns the directory.
    @ivar urls: the peer URLs by member id.
    """

    cluster_id: int
    node_id: int
    urls: Mapping[int, str]


def readdress(
    filesystem: FileSystem, directory: str, urls: Mapping[int, str]
) -> Readdressed:
    """
    Record new peer URLs for all members in the data directory of one stopped member.

    @param urls: the peer URL of every member, by id.
    @raise CorruptLog, EngineError, InvalidMoves: the directory cannot be read.
    @raise DirectoryInUse: the member is running.
    @raise UnusableDirectory: the directory has no data of a member, belongs to another
        user, or the URLs do not fit its members.
    """
    with (
        locked(directory),
        read_log(directory) as log,
        read_store(directory) as store,
    ):
        if other_owner(log.directory) is not None:
            # Run as root, the command would follow links that the owner has put in the
            # directory, and could be made to overwrite any file.
            raise UnusableDirectory(
                f"{directory} belongs to another user: run this command as that user"
            )
        if log.identity is None or not store.members:
            raise UnusableDirectory(f"{directory} has no members yet")
        stored_urls = _urls_in(log, store)
        _check_urls(urls, store.members)
        file = MovesFile(filesystem, log.directory)
        for node, before in file.read().items():
            stored_urls.setdefault(node, set()).update((*before.old, before.new))
        moves = {
            node: Move(tuple(sorted(stored_urls[node] - {url})), url)
            for node, url in urls.items()
            if stored_urls.get(node, set()) - {url}
        }
        if moves:
            file.write(moves)
        else:
            file.remove()
        return Readdressed(log.identity.cluster_id, log.identity.node_id, urls)


def _urls_in(log: WriteAheadLog, store: Store) -> dict[int, set[str]]:
    """
    Return, by member id, every peer URL that the member has in the store or gets from a
    later entry of the log.
    """
    found: dict[int, set[str]] = {}

    def note(members: Iterable[Member]) -> None:
        for member in members:
            found.setdefault(member.id, set()).add(member.url)

    note(store.members.values())
    if continues(log, store):
        for index in range(store.applied_index + 1, log.last_index() + 1):
            apply_until(log, store, index)
            note(store.members.values())
    return found


def _check_urls(urls: Mapping[int, str], members: Mapping[int, Member]) -> None:
    """
    Check that `urls` has every member, and gives none the current URL of another.

    @raise UnusableDirectory: the URLs do not fit the members.
    """
    missing = [f"{n}={members[n].url}" for n in members if n not in urls]
    if missing:
        raise UnusableDirectory(
            f"--cluster requires all members: {', '.join(missing)} is missing.  Give a"
            " member that does not move, or was removed since, the URL it had"
        )
    for node, url in urls.items():
        for member in members.values():
            if member.id != node and read_url(member.url)[1:] == read_url(url)[1:]:
                raise UnusableDirectory(
                    f"{url} is the present URL of member {member.id}: use another port"
                    f" for member {node}"
                )
