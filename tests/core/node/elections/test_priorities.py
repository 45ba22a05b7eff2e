"""Leadership moves to the fit voter with the highest priority, and not too often."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve

from kvdb.core.health import Condition, to_bits
from kvdb.core.node.elections import priorities
from kvdb.core.node.elections.priorities import WAIT_SECONDS
from kvdb.core.store.commands import GrantLease, Put
from tests.core.node.cluster import Cluster

pytestmark = pytest.mark.slow

STEP = 0.02
"""The seconds by which these tests advance the time, since they span minutes."""


class Sites(Cluster):
    """
    A cluster whose members have the given priorities, and report once a second.

    @ivar changes: by member id, fields that replace those in its reports.
    """

    def __init__(self, *given: int) -> None:
        super().__init__(len(given))
        self.changes: dict[int, dict[str, object]] = {}
        for machine, priority in zip(self.machines.values(), given, strict=True):
            machine.stop()
            machine.settings = evolve(self.settings, leader_priority=priority)
            machine.start()
        self._report()
        self.leader()

    def _report(self) -> None:
        self.clock.callLater(1, self._report)
        for sender in self.nodes():
            own = sender.raft.node_id
            report = evolve(sender.report(), **self.changes.get(own, {}))
            for to in sender.network.connected():
                self.node(to).report_received(own, report)

    def seconds_until(self, condition: Callable[[], bool], limit: float) -> float:
        """Run until `condition` holds, or for `limit`; return the time that passed."""
        began = self.clock.seconds()
        while not condition() and self.clock.seconds() < began + limit:
            self.clock.advance(STEP)
        return self.clock.seconds() - began

    def wait_for(self, node: int) -> float:
        """Run until `node` leads, and return the time that passed."""
        seconds = self.seconds_until(lambda: self.node(node).raft.leading, 100)
        assert self.node(node).raft.leading
        self.settle()
        return seconds

    def is_calm_for(self, seconds: float) -> bool:
        """Run for `seconds`, and return whether there was no election."""
        leader = self.leader().raft
        term = leader.term
        self.seconds_until(lambda: False, seconds)
        return leader.leading and leader.term == term

    def crash_and_return(self, node: int) -> float:
        """Crash the leader `node`; return the time from its restart until it leads."""
        self.machines[node].crash()
        self.seconds_until(lambda: False, 4)
        self.machines[node].start()
        return self.wait_for(node)

    def stop_leader(self) -> int:
        """Let the leader hand over as before a stop, and return its successor."""
        self.settle()
        self.result(self.leader().hand_over())
        return self.leader().raft.node_id


@pytest.mark.parametrize("best", [1, 2, 3])
def test_the_highest_priority_leads_and_no_write_fails(best: int) -> None:
    cluster = Sites(*(2 if node == best else 1 for node in (1, 2, 3)))
    cluster.result(cluster.leader().leadership.transfer(best % 3 + 1))
    writes = []

    def write() -> bool:
        writes.append(cluster.node(len(writes) % 3 + 1).write(Put(b"k", b"v")))
        return cluster.node(best).raft.leading

    assert WAIT_SECONDS - 1 < cluster.seconds_until(write, 30) < 15
    assert len({cluster.result(one).revision for one in writes}) == len(writes)
    assert cluster.is_calm_for(20)
    status = cluster.node(1).status()
    assert sorted(one.leader_priority for one in status.members) == [1, 1, 2]
    assert status.warnings == []


@pytest.mark.parametrize("priority", [0, 4])
def test_equal_priorities_and_round_trips_start_no_transfer(priority: int) -> None:
    cluster = Sites(priority, priority, priority)
    cluster.round_trips = {1: 0.001, 2: 0.001, 3: 0.001}
    cluster.round_trips[cluster.leader().raft.node_id] = 0.08
    assert cluster.is_calm_for(20)


def test_the_wait_doubles_with_each_crash_up_to_a_bound_and_decays(monkeypatch) -> None:
    monkeypatch.setattr(priorities, "MAX_SETBACKS", 2)
    monkeypatch.setattr(priorities, "FORGIVE_SECONDS", 30)
    cluster = Sites(0, 0, 1)
    cluster.wait_for(3)
    assert cluster.is_calm_for(3)
    waits = [cluster.crash_and_return(3) for _ in range(3)]
    assert cluster.is_calm_for(45)
    waits.append(cluster.crash_and_return(3))
    assert waits == pytest.approx([11.5, 21.5, 21.5, 11.5], abs=1.6)


def test_a_member_that_keeps_giving_up_leadership_waits_ever_longer() -> None:
    """A leader that its peers outrun hands over, although it reports no condition."""
    cluster = Sites(0, 0, 1)
    cluster.wait_for(3)
    assert cluster.is_calm_for(3)
    for least in (10, 20):
        cluster.stop_leader()
        assert least < cluster.wait_for(3) < least + 5


@pytest.mark.parametrize(
    ("change", "wait"),
    [
        ({"conditions": to_bits([Condition.DISK_SLOW])}, 10),
        ({"is_full": True}, 10),
        ({"applied_index": 0}, 5),
        ({"links": ()}, 0),
    ],
    ids=["slow", "full", "not caught up", "without a majority"],
)
def test_a_member_that_would_lead_badly_gets_no_transfer(change, wait: int) -> None:
    cluster = Sites(0, 0, 1)
    cluster.changes[3] = {"leader_priority": 0}
    cluster.run(1.1)
    cluster.result(cluster.leader().leadership.transfer(1))
    cluster.changes.clear()
    assert cluster.is_calm_for(2)
    cluster.changes[3] = change
    assert cluster.is_calm_for(20)
    cluster.changes.clear()
    assert wait <= cluster.wait_for(3) < wait + 2


def test_a_failed_transfer_is_tried_again_ever_later(monkeypatch) -> None:
    cluster = Sites(0, 0, 1)
    cluster.wait_for(3)
    leader = cluster.node(cluster.stop_leader())
    tries: list[float] = []
    monkeypatch.setattr(
        type(leader.raft),
        "transfer_leadership",
        lambda *_: tries.append(cluster.clock.seconds()),
    )
    assert cluster.is_calm_for(45)
    assert len(tries) == 2
    assert tries[1] - tries[0] > 20


@pytest.mark.parametrize("via", [1, 2, 3])
def test_a_requested_transfer_is_held(monkeypatch, via: int) -> None:
    monkeypatch.setattr(priorities, "HOLD_SECONDS", 30)
    cluster = Sites(0, 1, 2)
    cluster.wait_for(3)
    assert cluster.result(cluster.node(via).transfer_leadership(1)) == 1
    if via != 1:
        cluster.machines[via].stop()
        cluster.machines[via].start()
    assert cluster.is_calm_for(29)
    assert cluster.wait_for(3) < 6


def test_a_priority_does_not_cut_short_the_time_to_renew_after_an_outage() -> None:
    cluster = Sites(2, 1, 1)
    cluster.result(cluster.leader().write(GrantLease(7, 30)))
    cluster.seconds_until(lambda: False, 20)
    for machine in cluster.machines.values():
        machine.crash()
    cluster.machines[2].start()
    cluster.machines[3].start()
    leases = cluster.leader().store.leases
    cluster.seconds_until(lambda: False, 1)
    cluster.machines[1].start()  # it finds a leader, and so knows of no outage
    assert 29 <= cluster.seconds_until(lambda: 7 not in leases.by_id, 60) < 32
    assert cluster.wait_for(1) < 2


def test_a_stopping_leader_chooses_by_priority_before_distance() -> None:
    cluster = Sites(0, 1, 2)
    cluster.round_trips = {1: 0.001, 2: 0.08}
    cluster.wait_for(3)
    assert cluster.stop_leader() == 2


@pytest.mark.parametrize(("to_first", "successor"), [(0.08, 2), (0.0004, 1)])
def test_a_stopping_leader_prefers_a_near_member(to_first, successor) -> None:
    cluster = Sites(0, 0, 0)
    cluster.round_trips = {1: to_first, 2: 0.0002}
    cluster.result(cluster.leader().transfer_leadership(3))
    assert cluster.is_calm_for(2)
    assert cluster.stop_leader() == successor


def test_a_far_member_that_is_more_current_succeeds_a_stopping_leader() -> None:
    cluster = Sites(0, 0, 0)
    cluster.round_trips = {1: 0.0002, 2: 0.08}
    cluster.result(cluster.leader().transfer_leadership(3))
    cluster.cut.add((1, 3))
    cluster.put(cluster.node(3), b"k", b"v")
    assert cluster.node(3).leadership.successor() == 2
