"""
Describes a data directory for the cluster, and tells a loss of data from other errors.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Final

from kvdb.node.storage.log_and_store import ForeignStore, LogAndStore
from kvdb.peer.handshake import MemberIdentity
from kvdb.peer.rejoining import RejoinRequest
from kvdb.raft.log import AcknowledgedLost
from kvdb.store.engine.base import EngineCorrupt
from kvdb.wal.filesystem import FileSystem
from kvdb.wal.instance import InstanceFile, PartsDiffer
from kvdb.wal.log import WalIdentity
from kvdb.wal.salvage import SalvagedLog
from kvdb.wal.segment import CorruptLog
from kvdb.wal.unsynced import PowerWasLost

_LOSSES: Final = (
    AcknowledgedLost,
    CorruptLog,
    EngineCorrupt,
    PartsDiffer,
    PowerWasLost,
)

_NO_IDENTITY: Final = WalIdentity(0, 0, 0)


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
    )


def describe_open(url: str, data: LogAndStore) -> RejoinRequest | None:
    """
    Return the request of the process at `url` whose log and store are open; None if the
    store shows that an operator has removed the member, which needs no verdict.
    """
    identity, store = data.log.identity, data.store
    assert identity is not None, "the log has an identity"
    if identity.node_id in store.removed and identity.node_id not in store.replacements:
        return None
    has_data = not store.has_no_data(data.log.last_index())
    return describe(url, identity, has_data=has_data)


def describe_corrupt(
    url: str, filesystem: FileSystem, data_dir: str
) -> RejoinRequest | None:
    """
    Return the request of the process at `url` whose data cannot be opened.  The log
    must be closed.

    @return: None if the directory must wait for a person, because no instance id in it
        can be read, or its data has diverged.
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
    has_diverged = identity.diverged and not identity.is_older_copy
    return request if request.instance_ids and not has_diverged else None
