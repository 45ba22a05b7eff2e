"""
Remembers why absent members cannot return, for the status.

A refused member usually exits at once, so only the others can tell an operator why.

Rules: a reason is kept in memory until its member is back or removed.  It is only
shown, and decides nothing, since the refused process may have been a copy elsewhere.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Final

from attrs import define, field

from kvdb.common.manual import manual_page
from kvdb.core.health import Condition, from_bits
from kvdb.core.node.raft_state import RaftState
from kvdb.core.peer.handshake import MemberIdentity, Refusal, RefusalCode
from kvdb.core.peer.report import MemberReport
from kvdb.core.raft.messages import NO_NODE
from kvdb.core.store.store import Store

_REFUSALS: Final = {
    RefusalCode.WRONG_INSTANCE: "its data directory was empty, or is not its own",
    RefusalCode.ROLLED_BACK: "its data directory is an older copy",
}

_DAMAGES: Final = {
    Condition.STORE_DAMAGED: "its store is corrupt",
    Condition.DATA_GONE: "files of its data directory are gone",
}

_CONFLICT: Final = (
    "has exited with committed entries that the leader lacks, so it may hold the last"
    " copy of acknowledged writes"
)


@define(slots=True, eq=False)
class RefusedMembers:
    """
    Says why members are refused, and which command repairs the cluster.

    @ivar connected: returns the ids of the members that this one is connected to.
    @ivar _reasons: by member id, the rest of a sentence that begins with the member.
    """

    store: Store
    raft: RaftState
    connected: Callable[[], Collection[int]]
    _reasons: dict[int, str] = field(factory=dict)

    def judged(self, peer: MemberIdentity, refusal: Refusal | None) -> None:
        """Note this member's response to the handshake of `peer`."""
        store = self.store
        if refusal is None:
            self._reasons.pop(peer.node_id, None)
        elif refusal.code in _REFUSALS:
            self.note(peer.node_id, f"was refused: {_REFUSALS[refusal.code]}")
        elif refusal.code in (RefusalCode.REMOVED_MEMBER, RefusalCode.WRONG_TARGET):
            # Without its data, a member takes all ids from its options, and those are
            # out of date after a replacement.
            for member in store.members.values():
                is_other = member.instance_id not in (0, peer.instance_id)
                if member.url == peer.url and is_other:
                    why = _REFUSALS[RefusalCode.WRONG_INSTANCE]
                    self.note(member.id, f"was refused: {why}")

    def reported(self, node_id: int, report: MemberReport) -> None:
        """Note a member's report, which supersedes all that was known of its data."""
        conditions = from_bits(report.conditions)
        if Condition.HALTED in conditions and self._reasons.get(node_id) == _CONFLICT:
            return  # it keeps reporting until it has told all members why it exits
        self._reasons.pop(node_id, None)
        for condition in conditions:
            if condition in _DAMAGES:
                self.note(node_id, f"last reported that {_DAMAGES[condition]}")

    def note(self, node_id: int, reason: str) -> None:
        """Remember `reason`, the rest of a sentence about the member `node_id`."""
        reasons = self._reasons | {node_id: reason}
        self._reasons = {n: reasons[n] for n in self.store.members if n in reasons}

    def note_conflict(self, node_id: int) -> None:
        """Remember that others have contradicted the committed entries of a member."""
        self.note(node_id, _CONFLICT)

    def warnings(self) -> Iterator[str]:
        """Yield the reason and the remedy for each absent member that has a reason."""
        present = {self.raft.node_id, *self.connected()}
        for node, reason in sorted(self._reasons.items()):
            if node in self.store.members and node not in present:
                yield f"member {node} {reason}.  {self._remedy(node)}"

    def _remedy(self, node_id: int) -> str:
        if self._reasons[node_id] == _CONFLICT:
            page = manual_page("guides/troubleshooting.md", "Conflicting members")
            return f"Keep its data directory, and see {page}"
        remedy = (
            "Mount its volume and start it with its intact data directory, or run"
            f" kvdbctl member replace {node_id}"
        )
        if self.raft.leader != NO_NODE:
            return remedy
        return (
            f"{remedy} once there is a leader.  If no majority of the voters has its"
            " data any more, run kvdbctl apply --recover"
        )
