"""
Decides which peers may connect to this member, and whose refusals it believes.

Clusters that were founded with the same peer URLs and token have the same cluster id,
and an address can pass from one to the other.  Only the instance ids, the random ids of
the data directories, tell their members apart.

Rules:

* A member whose data directory is not the recorded one, or is an older copy of it, is
  refused: it may have forgotten a vote, or entries that it has acknowledged.
* A founding member is refused if its release starts a cluster at a different revision
  than this member's did.
* A peer that knows this member's id by another instance id is never recorded.
* A refusal is believed if its sender has the instance id of the member that was
  dialled, and ignored if it has another.  If either id is unknown, most of the other
  members must send the same refusal.
"""

from __future__ import annotations

from typing import Final

from attrs import define, evolve, field
from twisted.logger import Logger

from kvdb.core.node.members.peer_starts import PeerStarts
from kvdb.core.node.raft_state import RaftObserver
from kvdb.core.peer.handshake import (
    ANONYMOUS,
    Hello,
    MemberIdentity,
    Purpose,
    Refusal,
    RefusalCode,
    admit,
    is_older_copy,
)
from kvdb.core.store.store import Store
from kvdb.core.wal.starts import NO_INSTANCE

log = Logger(namespace="kvdb.node")

_FATAL: Final = frozenset(
    {RefusalCode.REMOVED_MEMBER, RefusalCode.WRONG_INSTANCE, RefusalCode.ROLLED_BACK}
)
"""The refusals that stop a member which believes them."""

_MISDIRECTED: Final = frozenset({RefusalCode.WRONG_CLUSTER, RefusalCode.WRONG_TARGET})
"""The refusals for a HELLO whose cluster id or target is not this member's."""


@define(slots=True, eq=False)
class Admission(RaftObserver):
    """
    Decides whether another member may connect to this one, by checking its handshake
    against the cluster's membership, and whether a peer's refusal may stop this member.

    @ivar identity: what this member says about itself in a handshake, such as its
        member id and cluster id.
    @ivar _unconfirmed: by member id, the refusal from that member's address whose
        sender could not be identified; forgotten when the member is admitted.
    @ivar _strangers: the members at whose addresses a stranger has been logged.
    """

    identity: MemberIdentity
    store: Store
    peer_starts: PeerStarts
    _seen_instances: dict[int, int] = field(factory=dict)
    _unconfirmed: dict[int, RefusalCode] = field(factory=dict)
    _strangers: set[int] = field(factory=set)

    def judge(self, hello: Hello) -> Refusal | None:
        """
        Return the reason to refuse the connection of the peer that sent the handshake
        `hello`, or None to admit it.
        """
        refusal, peer = self._admit(hello), hello.identity
        if refusal is not None and refusal.code in _MISDIRECTED:
            return refusal
        if hello.target_instance not in (NO_INSTANCE, self.identity.instance_id):
            # Either the peer is of another cluster, or this member has lost its data.
            # A joining member finds that out only by dialling back, so it admits the
            # peer, which refuses it in turn and sends no messages.
            return self._refuse_stranger(peer) if self._is_registered else refusal
        if refusal is None and peer.node_id in self.store.members:
            self._seen_instances.setdefault(peer.node_id, peer.instance_id)
            self.peer_starts.met(peer, self.store.members)
            self._unconfirmed.pop(peer.node_id, None)
            self._strangers.discard(peer.node_id)
        return refusal

    def _admit(self, hello: Hello) -> Refusal | None:
        instances = {m.id: m.instance_id for m in self.store.members.values()}
        # Until the log has recorded a member's data directory, hold the member to the
        # first one that it has shown.
        for node, seen in self._seen_instances.items():
            if instances.get(node) == NO_INSTANCE:
                instances[node] = seen
        return admit(
            hello, self.identity, instances, self.store.removed, self.peer_starts.known
        )

    @property
    def _is_registered(self) -> bool:
        """Whether the cluster has recorded this member's data directory."""
        own = self.store.members.get(self.identity.node_id)
        return own is not None and own.instance_id == self.identity.instance_id

    def _refuse_stranger(self, peer: MemberIdentity) -> Refusal:
        return Refusal(
            RefusalCode.WRONG_CLUSTER,
            f"members {self.identity.node_id} and {peer.node_id} are of two clusters"
            f" that both have the id {self.identity.cluster_id:016x}: check to which"
            " addresses the peer URLs resolve, and give each new cluster its own"
            " --cluster-token",
        )

    def believed(self, node_id: int, refusal: Refusal) -> list[int]:
        """
        Weigh a refusal that came from the address of the member `node_id`.  Return the
        members on whose word this member must act on it; none if it must not.
        """
        sender, code = refusal.sender, refusal.code
        if code not in _FATAL:
            return []
        # A joining member that knows no members yet has no data and no role to protect.
        if sender is None or not self.store.members:
            return [node_id]
        if sender is not ANONYMOUS:
            if self._is_stranger(node_id, sender):
                self._log_stranger(node_id)
                return []
            if self.known_instance(node_id) == sender.instance_id:
                return [node_id]
        # Only a peer that has met this very data directory calls it an older copy.
        if code is RefusalCode.ROLLED_BACK:
            return [node_id]
        return self._count_unconfirmed(node_id, code)

    def _is_stranger(self, node_id: int, sender: MemberIdentity) -> bool:
        """Whether `sender` is known not to be the member `node_id` of this cluster."""
        hello = Hello(sender, self.identity.node_id, Purpose.MESSAGES)
        return (
            sender.node_id != node_id
            or self.known_instance(node_id) not in (NO_INSTANCE, sender.instance_id)
            # A cluster on copies of this one's disks differs only in its starts.
            or self._admit(hello) is not None
        )

    def _count_unconfirmed(self, node_id: int, code: RefusalCode) -> list[int]:
        """
        Note a refusal whose sender cannot be identified.  Return the members whose
        addresses have sent it, if they are too many for a stale address to explain.
        """
        others = self.store.members.keys() - {self.identity.node_id}
        is_removal = code is RefusalCode.REMOVED_MEMBER
        # This member's own cluster does not dispute a directory that it has recorded.
        if node_id not in others or (self._is_registered and not is_removal):
            self._log_stranger(node_id)
            return []
        is_news = self._unconfirmed.get(node_id) is not code
        self._unconfirmed[node_id] = code
        agreeing = sorted(n for n in others if self._unconfirmed.get(n) is code)
        # A removal is recorded for good, so one address never suffices for it.
        if 2 * len(agreeing) > len(others) and (len(agreeing) > 1 or not is_removal):
            return agreeing
        if is_news:
            log.warn(
                "cannot tell whether the peer that refuses this member is member {node}"
                " or belongs to another cluster with the same id; {consequence}",
                node=node_id,
                consequence="this member keeps running"
                if is_removal
                else f"this member takes no part until member {node_id} accepts it",
            )
        return []

    def _log_stranger(self, node_id: int) -> None:
        if node_id not in self._strangers and node_id in self.store.members:
            self._strangers.add(node_id)
            log.warn(
                "ignoring a refusal from the address of member {node}, because its"
                " sender is not that member: check to which address the peer URL"
                " resolves",
                node=node_id,
            )

    def refused_by(self) -> list[int]:
        """
        The ids of the members from whose addresses this member is refused because its
        data directory is new, and they know an earlier one.  Each may be of this
        member's own cluster, or a stranger.
        """
        refusing = sorted(
            node
            for node, code in self._unconfirmed.items()
            if code is RefusalCode.WRONG_INSTANCE
        )
        return [] if self._is_registered else refusing

    @property
    def may_have_lost_data(self) -> bool:
        """Whether a peer refuses this member for its new data directory."""
        return bool(self.refused_by())

    def known_instance(self, node_id: int) -> int:
        """
        The instance id by which this member recognizes the member `node_id`: the one
        that the cluster has recorded, or else the one that it has met; `NO_INSTANCE` if
        there is neither.
        """
        member = self.store.members.get(node_id)
        if member is not None and member.instance_id != NO_INSTANCE:
            return member.instance_id
        met = self.peer_starts.known.get(node_id)
        return self.instance_of(node_id) if met is None else met.instance_id

    def is_older_copy(self, peer: MemberIdentity) -> bool:
        """Whether this member has met a later state of the data directory of `peer`."""
        return is_older_copy(peer, self.peer_starts.known)

    def cluster_learned(self, cluster_id: int) -> None:
        """
        From now on, admit only peers of the cluster `cluster_id`, which this member has
        just joined.
        """
        self.identity = evolve(self.identity, cluster_id=cluster_id)

    def instance_of(self, node_id: int) -> int:
        """
        The random id that identifies the data directory of the member `node_id`, or
        `NO_INSTANCE` if that member has not connected yet.
        """
        if node_id == self.identity.node_id:
            return self.identity.instance_id
        return self._seen_instances.get(node_id, NO_INSTANCE)

    def ticked(self) -> None:
        self.peer_starts.ticked()
