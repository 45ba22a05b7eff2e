"""
Describes a data directory for the cluster, and tells a loss of data from other errors.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Final

from attrs import field, frozen

from kvdb.node.storage.log_and_store import ForeignStore, LogAndStore
from kvdb.peer.handshake import MemberIdentity, is_older_copy
from kvdb.peer.rejoining import History, RejoinRequest, Verdict
from kvdb.raft.log import AcknowledgedLost
from kvdb.store.engine.base import EngineCorrupt
from kvdb.wal.filesystem import FileSystem
from kvdb.wal.instance import InstanceFile, PartsDiffer
from kvdb.wal.log import WalIdentity
from kvdb.wal.salvage import SalvagedLog
from kvdb.wal.segment import CorruptLog
from kvdb.wal.starts import PeerStart
from kvdb.wal.unsynced import PowerWasLost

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
    """There is no data.  The process asks, and starts if no member can tell."""
    USABLE = enum.auto()
    """The data opens.  The process asks briefly, and starts if no member can tell."""
    REJOINING = enum.auto()
    """There is no data, but the cluster is known to exist.  The process asks until a
    member can tell, or all say that they have no data either."""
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
    @ivar peer_starts: the starts of other members that its log has seen.
    @ivar member_urls: the peer URLs of the other members in its store.
    @ivar is_older_copy: whether its log says that a member has called it an older copy.
    """

    state: State = field(eq=False)
    request: RejoinRequest
    error: Exception | None = field(default=None, eq=bool)
    peer_starts: Mapping[int, PeerStart] = field(factory=dict, eq=False)
    member_urls: Sequence[str] = field(default=(), eq=False)
    is_older_copy: bool = field(default=False, eq=False)

    def history(self, verdict: Verdict) -> History:
        """Whether the directory's history has forked, as far as `verdict` shows it."""
        # The member that called this directory an older copy may be the only one that
        # knows of the fork, and `verdict` need not include its response.
        if self.is_older_copy:
            return History.FORKED
        # If the cluster runs on older copies, it has forgotten starts of this one.
        if is_older_copy(verdict.sender, self.peer_starts):
            return History.FORKED
        # The starts in a log say nothing about a store that does not belong to it.
        if isinstance(self.error, PartsDiffer) and self.request.store_instance_id:
            return History.UNCHECKED
        return verdict.history


def is_loss(error: BaseException | None) -> bool:
    """
    Whether `error` shows that a member's own data is corrupt or incomplete.  A failed
    read, a full disk, missing permissions and a newer format do not.
    """
    return isinstance(error, _LOSSES) and not isinstance(error, ForeignStore)


def describe(
    url: str,
    identity: WalIdentity,
    *,
    has_data: bool,
    store_instance_id: int = 0,
    last_entry: tuple[int, int] = (0, 0),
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
        last_entry=last_entry,
    )


def is_left_to_a_person(identity: WalIdentity) -> bool:
    """Whether a log's flags rule out that its member is replaced automatically."""
    return identity.has_conflict or (identity.diverged and not identity.is_older_copy)


def examine_open(url: str, data: LogAndStore) -> Found:
    """Describe the directory of the process at `url` whose log and store are open."""
    identity, store = data.log.identity, data.store
    assert identity is not None, "the log has an identity"
    last = data.log.last_index()
    has_data = not store.has_no_data(last)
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
        describe(
            url, identity, has_data=has_data, last_entry=(last, data.log.term(last))
        ),
        peer_starts=data.log.peer_starts,
        member_urls=[
            one.url for one in store.members.values() if one.id != identity.node_id
        ],
        is_older_copy=identity.is_older_copy,
    )


def examine_damaged(
    url: str, filesystem: FileSystem, data_dir: str, error: Exception
) -> Found:
    """
    Describe the directory of the process at `url`, which `error` keeps from being
    opened.  The log must be closed.
    """
    identity, peer_starts, last_entry = _NO_IDENTITY, {}, (0, 0)
    # With a store that is ahead of any log, no entry is kept in memory.
    with (
        suppress(CorruptLog),
        closing(
            SalvagedLog.read(filesystem, f"{data_dir}/log", 1 << 63, 0, lambda _: None)
        ) as salvaged,
    ):
        identity = salvaged.identity or identity
        peer_starts, last_entry = dict(salvaged.peer_starts), salvaged.newest_entry
    of_store = InstanceFile(filesystem, f"{data_dir}/store").instance_id()
    if not identity.node_id:
        identity = _NO_IDENTITY  # a log without a member holds nothing to protect
    request = describe(
        url, identity, has_data=True, store_instance_id=of_store, last_entry=last_entry
    )
    is_replaceable = request.instance_ids and not is_left_to_a_person(identity)
    state = State.DAMAGED if is_replaceable else State.LEFT_TO_A_PERSON
    return Found(
        state, request, error, peer_starts, is_older_copy=identity.is_older_copy
    )
