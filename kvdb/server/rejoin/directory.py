"""
Describes a data directory for the cluster, and tells a loss of data from other errors.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

from attrs import field, frozen

from kvdb.core.node.storage.log_and_store import ForeignStore, LogAndStore
from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.peer.rejoining import RejoinRequest
from kvdb.core.raft.log import AcknowledgedLost
from kvdb.core.store.engine.base import EngineCorrupt
from kvdb.core.wal.filesystem import FileSystem
from kvdb.core.wal.instance import InstanceFile, PartsDiffer
from kvdb.core.wal.log import WalIdentity
from kvdb.core.wal.salvage import SalvagedLog
from kvdb.core.wal.segment import CorruptLog
from kvdb.core.wal.unsynced import PowerWasLost

_LOSSES: Final = (
    AcknowledgedLost,
    CorruptLog,
    EngineCorrupt,
    PartsDiffer,
    PowerWasLost,
)

_NO_IDENTITY: Final = WalIdentity(0, 0, 0)


class State(enum.Enum):
    """What a starting process has in its data directory, and what it does about it."""

    EMPTY = enum.auto()
    """There is no data.  The process asks until a member can tell, or all say that they
    have no data either.  With `--join`, it asks until one can tell or dials it."""
    USABLE = enum.auto()
    """The data opens.  The process asks briefly, and starts if no member can tell."""
    REJOINING = enum.auto()
    """There is no data, but the cluster is known to exist.  The process asks until a
    member can tell, and then joins, or until all say that they have no data either."""
    REMOVED = enum.auto()
    """The log says that its member was removed.  The process asks until a member can
    tell whether a successor awaits it."""
    OLDER_COPY = enum.auto()
    """A member has called the data lost.  The process asks to be replaced."""
    DAMAGED = enum.auto()
    """The data does not open.  The process asks to be replaced."""
    LEFT_TO_A_PERSON = enum.auto()
    """The data conflicts with the leader's, has diverged, was removed by an operator,
    or has no readable instance id.  The process asks nobody, and ends as without
    `--rejoin`."""


@frozen(slots=True)
class Found:
    """
    What a start has found in the data directory.  Two findings are equal if they
    describe the same directory.

    @ivar request: its description for the cluster.
    @ivar error: why the data cannot be opened, if it cannot.
    @ivar member_urls: the peer URLs of the other members in its store.
    """

    state: State = field(eq=False)
    request: RejoinRequest
    error: Exception | None = field(default=None, eq=bool)
    member_urls: Sequence[str] = field(default=(), eq=False)


def is_loss(error: BaseException | None) -> bool:
    """
    Whether `error` shows that a member's own data is corrupt or incomplete.  A failed
    read, a full disk, missing permissions and a newer format do not.
    """
    return isinstance(error, _LOSSES) and not isinstance(error, ForeignStore)


def describe(
    url: str, identity: WalIdentity, *, has_data: bool, store_instance_id: int = 0
) -> RejoinRequest:
    """Return the request of the process at `url` whose log has `identity`."""
    return RejoinRequest(
        identity=MemberIdentity(
            identity.node_id,
            identity.instance_id,
            identity.cluster_id,
            url,
            identity.starts,
        ),
        store_instance_id=store_instance_id,
        has_data=has_data,
        is_removed=identity.removed,
        has_conflict=identity.has_conflict,
    )


def is_left_to_a_person(identity: WalIdentity) -> bool:
    """Whether a log's flags rule out that its member is replaced automatically."""
    return identity.has_conflict or (identity.diverged and not identity.is_older_copy)


def examine_open(url: str, data: LogAndStore) -> Found:
    """Describe the directory of the process at `url` whose log and store are open."""
    identity, store = data.log.identity, data.store
    assert identity is not None, "the log has an identity"
    has_data = not store.has_no_data(data.log.last_index())
    if identity.node_id in store.removed and identity.node_id not in store.replacements:
        state = State.LEFT_TO_A_PERSON
    elif identity.is_older_copy:
        state = State.OLDER_COPY
    elif identity.removed:
        state = State.REMOVED
    else:
        state = State.USABLE if has_data else State.EMPTY
    return Found(
        state,
        describe(url, identity, has_data=has_data),
        member_urls=[
            one.url for one in store.members.values() if one.id != identity.node_id
        ],
    )


def examine_damaged(
    url: str, filesystem: FileSystem, data_dir: str, error: Exception
) -> Found:
    """
    Describe the directory of the process at `url`, which `error` keeps from being
    opened.  The log must be closed.
    """
    identity = _NO_IDENTITY
    # With a store that is ahead of any log, no entry is kept in memory.
    with (
        suppress(CorruptLog),
        closing(
            SalvagedLog.read(filesystem, f"{data_dir}/log", 1 << 63, 0, lambda _: None)
        ) as salvaged,
    ):
        identity = salvaged.identity or identity
    of_store = InstanceFile(filesystem, f"{data_dir}/store").instance_id()
    if not identity.node_id:
        identity = _NO_IDENTITY  # a log without a member holds nothing to protect
    request = describe(url, identity, has_data=True, store_instance_id=of_store)
    is_replaceable = request.instance_ids and not is_left_to_a_person(identity)
    state = State.DAMAGED if is_replaceable else State.LEFT_TO_A_PERSON
    return Found(state, request, error)
