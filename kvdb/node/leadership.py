"""
Leadership transfer: on request, when the leader stops, and while one of its conditions
speaks against leading (`kvdb.health`).  A leader with a full disk, for example, could
still send heartbeats, but accept no write, not even one forwarded by a member with
space.

Rules: an unhealthy leader transfers leadership only to a member that is fit to lead.
It keeps leading, for the sake of reads, if no such member reaches a majority of members
that could vote for it (with a full disk it cannot vote itself, since it could not write
its vote).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from collections.abc import Set as AbstractSet
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.database import MembershipRefused, NoLeader, Unavailable, UnknownMember
from kvdb.health import Ability
from kvdb.node.pump import Pump, PumpObserver
from kvdb.node.reports import Reports
from kvdb.raft.messages import NO_NODE
from kvdb.store.member_rules import voters_of

log = Logger(namespace="kvdb.node")

AGAIN_SECONDS: Final = 5.0
"""Seconds between the attempts of an unhealthy leader, such as one with a full disk, to
transfer its leadership."""


def _log_failed_transfer(failure: Failure) -> None:
    log.info(
        "leadership was not transferred: {reason}", reason=failure.getErrorMessage()
    )


@define(slots=True, eq=False)
class Leadership(PumpObserver):
    """
    Transfers leadership on request, before a stop, and away from an unhealthy leader.

    @ivar connected: returns the ids of the members that this one is connected to.
    """

    pump: Pump
    reports: Reports
    connected: Callable[[], Collection[int]]
    _transfers: list[tuple[float, int, Deferred[int]]] = field(factory=list)
    _retry_at: float = 0.0

    def transfer(self, to: int | None) -> Deferred[int]:
        """
        Transfer leadership to the member `to`, or to the best voter if `to` is None.
        The result fires with the new leader's id, or fails after an election timeout.
        """
        try:
            to = self._target(to)
        except (MembershipRefused, Unavailable) as error:
            return fail(error)
        if to == self.pump.leader:
            return succeed(to)
        deadline = self.pump.clock.seconds() + self.pump.settings.election_timeout
        changed: Deferred[int] = Deferred()
        self._transfers.append((deadline, to, changed))
        self.pump.transfer_leadership(to)
        return changed

    def _target(self, to: int | None) -> int:
        if to is None:
            to = self.successor()
        elif to not in self.pump.store.members:
            raise UnknownMember(f"member {to} is not in the cluster")
        elif to not in self._voters():
            raise MembershipRefused(
                f"member {to} is a learner, and cannot lead",
                "It is made a voter once it has caught up.",
            )
        if self.pump.leader == NO_NODE:
            raise NoLeader("no leader is known", "Retry.")
        return to

    def _voters(self) -> set[int]:
        return voters_of(self.pump.store.conf_state)

    def successor(self, among: AbstractSet[int] | None = None) -> int:
        """
        The id of the voter, other than the leader, that could take over leadership
        soonest.

        @param among: if given, only these members are considered.
        @raise Unavailable: there is no such voter.
        """
        others = sorted(self._voters() - {self.pump.leader})
        if among is not None:
            others = [node for node in others if node in among]
        if not others:
            raise Unavailable("there is no other voter to transfer leadership to")
        connected = self.connected()
        reached = {*connected, self.pump.node_id}
        fit = [n for n in others if n in reached and self.reports.is_fit_to_lead(n)]
        others = fit or others
        if not self.pump.leading:
            own = self.pump.node_id
            return max(others, key=lambda node: (node == own, node in connected, -node))
        progress = self.pump.status().progress
        return max(
            others, key=lambda node: (node in connected, progress[node].match, -node)
        )

    def before_stop(self) -> Deferred[None]:
        """
        Transfer leadership if this member leads and another member can.  The result
        fires when the transfer is done or has failed, within an election timeout.
        """
        if not self.pump.leading or not self.pump.running:
            return succeed(None)
        return self.transfer(None).addCallbacks(lambda _: None, _log_failed_transfer)

    def leader_changed(self) -> None:
        leader = self.pump.leader
        if leader == NO_NODE:
            return
        awaited, self._transfers = self._transfers, []
        for deadline, to, changed in awaited:
            if leader == to:
                changed.callback(leader)
            else:
                self._transfers.append((deadline, to, changed))

    def ticked(self) -> None:
        now = self.pump.clock.seconds()
        awaited, self._transfers = self._transfers, []
        for deadline, to, changed in awaited:
            if deadline > now:
                self._transfers.append((deadline, to, changed))
            else:
                changed.errback(
                    Unavailable(f"member {to} did not take over in time", "Retry.")
                )
        if not self.pump.leading or self.pump.health.allows(Ability.LEAD):
            self._retry_at = 0.0
        elif now >= self._retry_at:
            self._retry_at = now + AGAIN_SECONDS
            self._transfer_to_healthy_member()

    def _transfer_to_healthy_member(self) -> None:
        """
        Transfer leadership from this unhealthy member to a healthy voter, if there is
        one that reaches enough voters to win the election.
        """
        voters = self._voters()
        reached = {self.pump.node_id, *self.reports.connected()}
        able = voters & {n for n in reached if self._could_vote(n)}
        ready = {
            node
            for node in able - {self.pump.node_id}
            if self.reports.is_fit_to_lead(node)
            and len(able & self._reached(node)) > len(voters) // 2
        }
        if not ready:
            return
        to = self.successor(ready)
        log.warn(
            "transferring leadership to member {to}, because this member is unfit to"
            " lead: {state}",
            state=", ".join(self.pump.health.names()),
            to=to,
        )
        self.transfer(to).addErrback(_log_failed_transfer)

    def _could_vote(self, node: int) -> bool:
        found = self.reports.latest(node)
        return found is not None and found[1].takes_writes and not found[1].is_full

    def _reached(self, node: int) -> set[int]:
        """The ids of `node` and of the members that it reports being connected to."""
        found = self.reports.latest(node)
        return {node} if found is None else {node, *found[1].links}
