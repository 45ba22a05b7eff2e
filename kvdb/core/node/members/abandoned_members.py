"""
Stops the abandoned members, which an operator has named with `--lost` in a recovery, if
they return.  Unlike a member that has lost its data, an abandoned one never rejoins.

::

    apply --recover --lost --> the list beside each survivor's log
    abandoned member --HELLO--> survivor --REFUSE, with both ids--> it stops

Rules:

* A survivor refuses a peer as abandoned only if one line of its list has both the
  peer's cluster id and its instance id.  Clusters with equal peer URLs share a cluster
  id.
* A member stops only if the refusal names both of its own ids.
* A stopped member keeps its data, and records itself as removed, so that it neither
  serves nor joins at a later start.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.common.abandoned_members import (
    ABANDONED_MEMBERS_FILE,
    AbandonedMember,
    parse_abandoned_members,
)
from kvdb.common.manual import manual_page
from kvdb.core.peer.handshake import NO_CLUSTER, MemberIdentity, Refusal, RefusalCode
from kvdb.core.wal.filesystem import CannotRead, FileSystem

MAX_ABANDONED_LIST_BYTES: Final = 64 << 10
"""The most bytes that a member reads of its list of abandoned members, newest first."""

ABANDONED_WARNING_SECONDS: Final = 60.0
"""
How long a survivor's status reports an abandoned member after that member has dialled.
"""


def read_abandoned_members(
    filesystem: FileSystem, directory: str
) -> list[AbandonedMember]:
    """
    Return the list of abandoned members in the log's `directory`; empty if it has none.

    @raise CannotRead, OSError: the list cannot be read.
    """
    path = f"{directory}/{ABANDONED_MEMBERS_FILE}"
    if not filesystem.exists(path):
        return []
    with closing(filesystem.open(path)) as file:
        return parse_abandoned_members(file.read(0, MAX_ABANDONED_LIST_BYTES))


def is_abandoned(own: MemberIdentity, refusal: Refusal) -> bool:
    """Whether `refusal` says that an operator has named the member `own` as lost."""
    return refusal.abandoned_ids == (own.cluster_id, own.instance_id)


@define(slots=True, eq=False)
class AbandonedMembers:
    """
    Refuses and reports the abandoned members that dial a survivor of a recovery.

    @ivar read: returns the list of abandoned members, as `read_abandoned_members` does.
    @ivar _dialled_at: when each abandoned member has last dialled, by its client URL.
    """

    clock: IReactorTime
    read: Callable[[], Sequence[AbandonedMember]]
    _dialled_at: dict[str, float] = field(factory=dict)

    def judge(self, peer: MemberIdentity, own: MemberIdentity) -> Refusal | None:
        """
        Return the refusal that stops `peer` if it is abandoned, and otherwise None.
        """
        if peer.cluster_id in (own.cluster_id, NO_CLUSTER):
            return None
        try:
            # It is read each time, because a survivor that joins the recovered cluster
            # starts with an empty data directory, and gets the list while it runs.
            listed = self.read()
        except (CannotRead, OSError) as error:
            text = f"the peer is of another cluster, and may be a lost member: {error}"
            return Refusal(RefusalCode.WRONG_CLUSTER, text)
        cluster_id, instance_id = f"{peer.cluster_id:016x}", f"{peer.instance_id:016x}"
        for one in listed:
            if one.cluster_id == cluster_id and one.instance_id == instance_id:
                self._dialled_at[one.endpoint] = self.clock.seconds()
                return _abandoned_refusal(peer, own)
        return None

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each abandoned member that has dialled recently."""
        for endpoint, dialled_at in self._dialled_at.items():
            if self.clock.seconds() - dialled_at < ABANDONED_WARNING_SECONDS:
                yield (
                    f"the lost member at {endpoint} has returned with the cluster from"
                    " before the recovery, and was told to stop; if it runs release"
                    " 0.5.0 or an earlier one, stop it by hand"
                )


def _abandoned_refusal(peer: MemberIdentity, own: MemberIdentity) -> Refusal:
    return Refusal(
        RefusalCode.ABANDONED_MEMBER,
        f"member {peer.node_id} of cluster {peer.cluster_id:016x} was named as lost in"
        f" a recovery, and must not serve beside cluster {own.cluster_id:016x}.  Its"
        " data is kept, and may have writes that the recovered cluster lacks: see"
        f" {manual_page('guides/restore.md')}",
        abandoned_ids=(peer.cluster_id, peer.instance_id),
    )
