"""
Tells a member that is slow by itself from one that is slow together with its peers.

A leader that is behind (`kvdb.node.health.lag`) should hand over only in the first
case.  The conditions in the peers' reports do not decide that alone.  While all members
apply one long entry, each finds itself behind at another moment, and each recovers at
another moment.  So the applied indexes in the reports are compared too.

Rules:

* a peer's lead is the time since it reported an applied index that this member has yet
  to reach.  A peer that works on the same entry as this member has no lead;
* a peer that was behind itself does not count for `RECOVERY_PATIENCE`.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from attrs import define, field

from kvdb.health import Condition, from_bits
from kvdb.node.health.lag import BEHIND_PATIENCE
from kvdb.node.pump import Pump
from kvdb.peer.report import MemberReport

LEAD_SHARE: Final = 0.6
"""The lead by which a peer counts as faster than this member, as a share of the lag at
which a member is behind.  The rest allows for the interval between reports."""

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
    """

    pump: Pump
    _ahead: dict[int, deque[tuple[int, float]]] = field(factory=dict)
    _behind_at: dict[int, float] = field(factory=dict)

    def received(self, sender: int, report: MemberReport) -> None:
        """Note the progress that the member `sender` has just reported."""
        now = self.pump.clock.seconds()
        if Condition.BEHIND in from_bits(report.conditions):
            self._behind_at[sender] = now
        ahead = self._unreached(sender)
        newest = ahead[-1][0] if ahead else self.pump.store.applied_index
        if report.applied_index > newest and len(ahead) < MAX_LEAD_SAMPLES:
            ahead.append((report.applied_index, now))

    def is_faster(self, node: int) -> bool:
        """Whether the member `node` keeps up, and is well ahead of this member."""
        now, settings = self.pump.clock.seconds(), self.pump.settings
        recovery = RECOVERY_PATIENCE * settings.election_timeout
        if node in self._behind_at and now - self._behind_at[node] < recovery:
            return False
        lag = max(BEHIND_PATIENCE * settings.election_timeout, settings.request_timeout)
        ahead = self._unreached(node)
        return bool(ahead) and now - ahead[0][1] >= LEAD_SHARE * lag

    def forget(self, node: int) -> None:
        """Forget the reports of the removed member `node`."""
        self._ahead.pop(node, None)
        self._behind_at.pop(node, None)

    def _unreached(self, node: int) -> deque[tuple[int, float]]:
        """The indexes reported by `node` that this member has still not applied."""
        ahead = self._ahead.setdefault(node, deque())
        while ahead and ahead[0][0] <= self.pump.store.applied_index:
            ahead.popleft()
        return ahead
