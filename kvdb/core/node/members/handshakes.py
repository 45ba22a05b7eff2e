"""
Acts on handshakes: answers those of peers, and draws the consequences when a peer
refuses that of this member.  `kvdb.core.node.members.admission` has the rules.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from kvdb.core.health import Condition, Health
from kvdb.core.node.members.abandoned_members import AbandonedMembers, is_abandoned
from kvdb.core.node.members.admission import Admission
from kvdb.core.node.members.membership import Membership
from kvdb.core.node.members.other_clusters import OtherClusters
from kvdb.core.node.members.refused_members import RefusedMembers
from kvdb.core.node.stops import Stops
from kvdb.core.peer.handshake import Hello, Refusal, RefusalCode


@frozen(eq=False)
class Handshakes:
    """
    Passes each handshake and refusal to the parts that it concerns.

    @ivar refresh_health: updates `health` now, instead of at the next tick.
    """

    admission: Admission
    abandoned_members: AbandonedMembers
    refused_members: RefusedMembers
    other_clusters: OtherClusters
    membership: Membership
    health: Health
    refresh_health: Callable[[], None]
    stops: Stops

    def judge(self, hello: Hello) -> Refusal | None:
        """
        Return the reason to refuse the connection of the peer that sent the handshake
        `hello`, or None to admit it.
        """
        peer = hello.identity
        if abandoned := self.abandoned_members.judge(peer, self.admission.identity):
            return abandoned
        refusal = self.admission.judge(hello)
        self.refused_members.judged(peer, refusal)
        if Condition.REFUSED in self.health.conditions:
            self.refresh_health()  # the refusal may have come from a stranger
        return refusal

    def refused(self, node_id: int, refusal: Refusal) -> None:
        """
        Handle a refusal from the address of the member `node_id`.  This member stops if
        its own cluster says that it was removed, or that its data directory is the
        wrong one or an older copy, and if a recovered cluster has abandoned it.
        """
        if is_abandoned(self.admission.identity, refusal):
            self.stops.abandoned(refusal.text)
            return
        self.other_clusters.refused(node_id, refusal)
        believed = self.admission.believed(node_id, refusal)
        if not believed:
            # This cannot wait for a tick, since a vote may be requested before it.
            if self.admission.may_have_lost_data:
                self.refresh_health()
        elif refusal.code is RefusalCode.REMOVED_MEMBER:
            for member in believed:
                self.membership.told_removed(member)
            self.refresh_health()
        elif refusal.code in (RefusalCode.WRONG_INSTANCE, RefusalCode.ROLLED_BACK):
            is_older_copy = refusal.code is RefusalCode.ROLLED_BACK
            self.stops.wrong_directory(refusal.text, is_older_copy=is_older_copy)
