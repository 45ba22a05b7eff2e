"""
Decides which peers may connect to this member.

Rule: a member whose data directory is not the recorded one, or is an older copy of it,
is refused: it may have forgotten a vote (docs/internals/architecture.md, instances).
A founding member is also refused if its release starts a cluster at a different
revision than this member's did.
"""

from __future__ import annotations

from attrs import define, evolve, field

from kvdb.node.peer_starts import PeerStarts
from kvdb.node.pump import PumpObserver
from kvdb.peer.handshake import Hello, MemberIdentity, Refusal, RefusalCode, admit
from kvdb.store.member_ids import ROTATION_FORMAT
from kvdb.store.releases import FOUNDING_VERSION, STORE_FORMATS
from kvdb.store.store import Store
from kvdb.wal.starts import NO_INSTANCE


@define(slots=True, eq=False)
class Admission(PumpObserver):
    """
    Decides whether another member may connect to this one, by checking its handshake
    against the cluster's membership.

    @ivar identity: what this member says about itself in a handshake, such as its
        member id and cluster id.
    """

    identity: MemberIdentity
    store: Store
    peer_starts: PeerStarts
    _seen_instances: dict[int, int] = field(factory=dict)

    def judge(self, hello: Hello) -> Refusal | None:
        """
        Return the reason to refuse the connection of the peer that sent the handshake
        `hello`, or None to admit it.
        """
        instances = {m.id: m.instance_id for m in self.store.members.values()}
        # Until the log has recorded a member's data directory, hold the member to the
        # first one that it has shown.
        for node, seen in self._seen_instances.items():
            if instances.get(node) == NO_INSTANCE:
                instances[node] = seen
        refusal = admit(
            hello, self.identity, instances, self.store.removed, self.peer_starts.known
        )
        peer = hello.identity
        if refusal is None and peer.node_id in self.store.members:
            if hello.max_version < FOUNDING_VERSION <= self.store.known_version:
                return self._refuse_earlier_founder(peer.node_id)
            if hello.max_version < STORE_FORMATS[ROTATION_FORMAT]:
                # This cannot wait for a tick: the peer may serve clients before it.
                self.store.id_form.expect_no_rotation()
            self._seen_instances.setdefault(peer.node_id, peer.instance_id)
            self.peer_starts.met(peer, self.store.members)
        return refusal

    def _refuse_earlier_founder(self, node_id: int) -> Refusal:
        return Refusal(
            RefusalCode.UNSUPPORTED_VERSION,
            f"member {node_id} runs release 0.1.0 or an earlier one, and member"
            f" {self.identity.node_id} has data that a later release began: see"
            " docs/operating/upgrades.md, 'New clusters'",
        )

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
