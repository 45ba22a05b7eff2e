"""
Tells a member that is slow by itself from one that is slow together with its peers.

A leader that is behind (`kvdb.core.node.health.lag`) should hand over only in the first
case.  The conditions in the peers' reports do not decide that alone.  While all members
apply one long entry, each finds itself behind at another moment, and each recovers at
another moment.  So the applied indexes in the reports are compared too.

Rules:

* a peer's lead is the time since it reported an applied index that this member has yet
  to reach.  A peer that works on the same entry as this member has no lead;
* a peer that was behind itself does not count for `RECOVERY_PATIENCE`;
* a lead that comes from one long entry is no steady lead.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.core.health import Condition, from_bits
from kvdb.core.node.health.lag import BEHIND_PATIENCE
from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.peer.report import MemberReport
from kvdb.core.store.store import Store

LEAD_SHARE: Final = 0.6
"""The lead by which a peer counts as faster than this member, as a share of the lag at
which a member is behind.  The rest allows for the interval between reports."""

STEADY_LEAD_SHARE: Final = 0.5
"""The lead by which a peer counts as steadily faster, as a share of the lag at which a
member is behind.  A renewal waits for the leader's lag twice, in a read barrier and in
the log, so renewals time out from half of the request timeout on."""

RECOVERY_PATIENCE: Final = 30
"""The number of election timeouts for which a peer that has reported being behind does
not count as faster than this member."""

MAX_LEAD_SAMPLES: Final = 64
"""The most applied indexes that a member remembers from the reports of one peer, until
it has reached them itself.  Further ones are skipped, which understates the lead."""


@define(slots=True, eq=False)
class PeerLeads:
    """
    Follows, through their reports, how long before this member the other members apply
    the same entries.

    @ivar _ahead: by member id, the applied indexes that this member had not reached
        when they were reported, each with the time of its first report; oldest first.
    @ivar _behind_at: by member id, the time of its last report of being behind.
    @ivar _moved_at: when this member last applied an entry, or had none to apply.
    @ivar _long_entry_at: when this member was last busy with a long entry.
    """

    clock: IReactorTime
    settings: NodeSettings
    store: Store
    raft: RaftState
    _ahead: dict[int, deque[tuple[int, float]]] = field(factory=dict)
    _behind_at: dict[int, float] = field(factory=dict)
    _applied_index: int = 0
    _moved_at: float = 0.0
    _long_entry_at: float = 0.0

    def ticked(self) -> None:
        """Note whether this member has been applying the same entry for long."""
        now, applied = self.clock.seconds(), self.store.applied_index
        if applied != self._applied_index or applied >= self.raft.commit_index:
            self._applied_index, self._moved_at = applied, now
        elif now - self._moved_at >= STEADY_LEAD_SHARE * self._behind_seconds():
            self._long_entry_at = now

    def received(self, sender: int, report: MemberReport) -> None:
        """Note the progress that the member `sender` has just reported."""
        now = self.clock.seconds()
        if Condition.BEHIND in from_bits(report.conditions):
            self._behind_at[sender] = now
        ahead = self._unreached(sender)
        newest = ahead[-1][0] if ahead else self.store.applied_index
        if report.applied_index > newest and len(ahead) < MAX_LEAD_SAMPLES:
            ahead.append((report.applied_index, now))

    def is_faster(self, node: int) -> bool:
        """Whether the member `node` keeps up, and is well ahead of this member."""
        return self._lead(node) >= LEAD_SHARE * self._behind_seconds()

    def is_steadily_faster(self, node: int) -> bool:
        """
        Whether the member `node` keeps up, and has gained its lead over this member in
        the course of many entries.
        """
        since_long_entry = self.clock.seconds() - self._long_entry_at
        lead = min(self._lead(node), since_long_entry)
        return lead >= STEADY_LEAD_SHARE * self._behind_seconds()

    def _lead(self, node: int) -> float:
        """The lead of the member `node` in seconds; 0 if it was behind recently."""
        now = self.clock.seconds()
        recovery = RECOVERY_PATIENCE * self.settings.election_timeout
        if node in self._behind_at and now - self._behind_at[node] < recovery:
            return 0.0
        ahead = self._unreached(node)
        return now - ahead[0][1] if ahead else 0.0

    def _behind_seconds(self) -> float:
        """The lag at which a member is behind."""
        settings = self.settings
        return max(
            BEHIND_PATIENCE * settings.election_timeout, settings.request_timeout
        )

    def forget(self, node: int) -> None:
        """Forget the reports of the removed member `node`."""
        self._ahead.pop(node, None)
        self._behind_at.pop(node, None)

    def _unreached(self, node: int) -> deque[tuple[int, float]]:
        """The indexes reported by `node` that this member has still not applied."""
        ahead = self._ahead.setdefault(node, deque())
        while ahead and ahead[0][0] <= self.store.applied_index:
            ahead.popleft()
        return ahead
