"""
Reports between members.

They let operators see the whole cluster from any member, and carry what members compare
to find one that has diverged (`kvdb.core.node.health.divergence`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.common.version import __version__
from kvdb.core.health import Ability, Fitness, Health, fitness_of, from_bits, to_bits
from kvdb.core.node.health.peer_leads import PeerLeads
from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import FRESH_SECONDS, NodeSettings
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.log_writer import LogWriter
from kvdb.core.peer.report import MemberReport
from kvdb.core.raft.messages import Role
from kvdb.core.raft.status import Status
from kvdb.core.store.membership.member_rules import can_commit, voters_of
from kvdb.core.store.store import Store
from kvdb.core.wal.log import WriteAheadLog

REPORTED_WINDOWS: Final = 8
"""How many of its newest hashes of applied entries a member includes in the status
report that it sends to its peers, which compare them to detect diverged data.  Each
hash covers a fixed number of consecutive entries, and usually fewer hashes than this
are completed between two reports."""


_ROLES: Final = {
    Role.FOLLOWER: "follower",
    Role.CANDIDATE: "candidate",
    Role.PRE_CANDIDATE: "candidate",
    Role.LEADER: "leader",
}


def own_role(core: Status) -> str:
    """
    This member's role as its status shows it: leader, follower, candidate or learner.
    """
    return "learner" if core.is_learner else _ROLES[core.role]


@define(slots=True, eq=False)
class Reports:
    """
    Creates the status reports that this member regularly sends to its peers, and keeps
    the reports that it receives.

    @ivar client_url: the URL at which this member serves clients; empty until it does.
    @ivar connected: returns the ids of the members that this one is connected to.
    @ivar access_digest: returns the digest of this member's access file; 0 without one.
    @ivar leads: how far the other members are ahead of this one in applying entries.
    """

    clock: IReactorTime
    settings: NodeSettings
    store: Store
    log: WriteAheadLog
    raft: RaftState
    health: Health
    disk: DiskHealth
    writer: LogWriter
    connected: Callable[[], Collection[int]]
    client_url: str = ""
    access_digest: Callable[[], int] = lambda: 0
    _latest: dict[int, tuple[float, MemberReport, int]] = field(factory=dict)
    leads: PeerLeads = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.leads = PeerLeads(self.clock, self.settings, self.store, self.raft)

    def set_client_url(self, url: str) -> None:
        """
        Include `url`, at which this member serves clients, in the status reports that
        it sends to its peers from now on.
        """
        self.client_url = url

    def own(self) -> MemberReport:
        """
        Create the report of this member's state.  Before it is sent, the node adds what
        only the other members need.
        """
        core, store = self.raft.status(), self.store
        newest = [*store.rolling_hash.hashes.items()][-REPORTED_WINDOWS:]
        return MemberReport(
            role=own_role(core),
            term=core.term,
            leader=core.leader,
            commit_index=core.commit_index,
            applied_index=store.applied_index,
            last_index=core.last_index,
            revision=store.revision,
            store_bytes=store.size_bytes,
            log_bytes=self.log.size_bytes,
            version=__version__,
            client_url=self.client_url,
            links=tuple(self.connected()),
            windows=tuple(newest),
            checksums=store.log_checksum.reported(index for index, _ in newest),
            takes_writes=self.health.allows(Ability.CAMPAIGN),
            syncs_first=not self.settings.sync_interval,
            is_full=(self.writer.full or self.disk.full) is not None,
            conditions=to_bits(self.health.conditions),
            access_digest=self.access_digest(),
            options=self.settings.shared_options,
            leader_priority=self.settings.leader_priority,
        )

    def full_voters(self) -> list[int]:
        """
        The ids of the other voters whose disks are full, if no majority can commit
        without them.  Otherwise the list is empty.
        """
        full = [n for n, (_, report, _) in self._latest.items() if report.is_full]
        if not full:
            return full
        voters = voters_of(self.store.conf_state)
        full = sorted(n for n in full if n in voters and self.latest(n) is not None)
        with_space = {node for node in voters if self._can_append(node)}
        return [] if can_commit(voters, with_space) else full

    def _can_append(self, node: int) -> bool:
        """Whether a member has space for new entries, and the leader reaches it."""
        of_leader = self.latest(self.raft.leader)
        reached = self.connected() if of_leader is None else of_leader[1].links
        if node not in (self.raft.node_id, self.raft.leader, *reached):
            return False
        found = self.latest(node)
        if found is None:
            # A member whose reports have stopped is frozen, unless it is only this one
            # that it does not reach.
            return node not in self._latest or node not in self.connected()
        return found[1].takes_writes and not found[1].is_full

    def fitness(self, node: int) -> Fitness:
        """
        How good a leader the member `node` would be, judging by the last status report
        that it sent.  A member without a recent report counts as fit.
        """
        found = self.latest(node)
        if found is None:
            return Fitness.FIT
        report = found[1]
        # The flags also cover conditions that only a later release knows.
        if report.is_full or not report.takes_writes:
            return Fitness.UNFIT
        return fitness_of(from_bits(report.conditions))

    def is_fit_to_lead(self, node: int) -> bool:
        """Whether nothing is known that speaks against the member `node` as leader."""
        return self.fitness(node) is Fitness.FIT

    def store_bytes(self, node: int) -> int:
        """
        The size of the store of member `node` according to the last status report that
        it sent, or 0 if unknown.
        """
        found = self.latest(node)
        return 0 if found is None else found[1].store_bytes

    def received(self, sender: int, report: MemberReport) -> None:
        """Keep the status report of the member `sender`."""
        if sender not in self.store.members:
            return
        own_last = self.raft.status().last_index
        self._latest[sender] = (self.clock.seconds(), report, own_last)
        self.leads.received(sender, report)

    def latest(self, node: int) -> tuple[float, MemberReport] | None:
        """
        The age in seconds and the content of the last status report from the member
        `node`, or None if no report has arrived within `FRESH_SECONDS`.
        """
        if node == self.raft.node_id:
            return 0.0, self.own()
        found = self._latest.get(node)
        if found is None:
            return None
        age = self.clock.seconds() - found[0]
        return None if age > FRESH_SECONDS else (age, found[1])

    def behind(self, node: int) -> int | None:
        """
        The number of entries by which the log of the member `node` was behind this
        member's when its last status report arrived, or None if there is no recent
        report.
        """
        found = self._latest.get(node)
        if found is None or self.latest(node) is None:
            return None
        _, report, own_last = found
        return max(0, own_last - report.last_index)

    def ticked(self) -> None:
        """Forget the status reports of removed members."""
        for node in self._latest.keys() - self.store.members.keys():
            del self._latest[node]
            self.leads.forget(node)
