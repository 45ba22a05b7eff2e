"""A member that has missed part of a lease's life ends it in time when it leads."""

from __future__ import annotations

import pytest
from twisted.internet.task import Clock

from kvdb.core.node.leases import lease_expiry
from kvdb.core.node.leases.lease_expiry import LeaseExpiry
from kvdb.core.node.leases.working_time import LONG_OUTAGE_SECONDS, WorkingTime
from kvdb.core.store.commands import AdvanceLeaseClock, GrantLease
from simulation.absences import LATE_SECONDS, LEADER_CHANGE_SECONDS
from tests.core.node.cluster import Cluster, Machine
from tests.support.local_database import LocalDatabase

TTL = 40
ABSENT_SECONDS = 25


def miss_writes(cluster: Cluster) -> None:
    for _ in range(2 * ABSENT_SECONDS):
        cluster.put(cluster.leader(), b"/other", b"")
        cluster.run(0.5)


def crashed(cluster: Cluster, machine: Machine) -> None:
    machine.crash()
    miss_writes(cluster)
    machine.start()


def cut_off(cluster: Cluster, machine: Machine) -> None:
    cluster.isolate(machine.node_id)
    miss_writes(cluster)
    cluster.cut.clear()


def disk_hung(cluster: Cluster, machine: Machine) -> None:
    machine.disk.hung = True
    miss_writes(cluster)
    machine.disk.hung = False


@pytest.mark.slow
@pytest.mark.logs_errors
@pytest.mark.parametrize("needs_snapshot", [False, True])
@pytest.mark.parametrize("absence", [crashed, cut_off, disk_hung])
def test_a_lease_ends_in_time_under_a_leader_that_was_absent(absence, needs_snapshot):
    """
    Under a leader that was absent, a lease that is not renewed ends within 5 s after
    its TTL, plus 2 s for each change of leader.
    """
    short_log = {"snapshot_count": 10, "catch_up_entries": 0}
    cluster = Cluster(3, **(short_log if needs_snapshot else {}))
    cluster.until(lambda: all(node.is_ready() for node in cluster.nodes()))
    cluster.result(cluster.leader().write(GrantLease(7, TTL)))
    granted = cluster.clock.seconds()
    cluster.run(1)
    machine = next(m for m in cluster.machines.values() if not m.node.raft.leading)
    absence(cluster, machine)
    cluster.run(2)
    assert cluster.snapshots or not needs_snapshot or absence is disk_hung
    cluster.result(cluster.leader().transfer_leadership(machine.node_id))
    cluster.until(lambda: not machine.node.store.leases.by_id, 2 * TTL)
    assert machine.node.raft.leading
    late = cluster.clock.seconds() - granted - TTL
    assert 0 <= late <= LATE_SECONDS + LEADER_CHANGE_SECONDS


def record_seconds(database: LocalDatabase, seconds: int) -> None:
    for _ in range(seconds):
        database.write(AdvanceLeaseClock(database.store.applied_term, 1000))


def test_after_a_backlog_all_leases_are_older_a_page_at_a_time(monkeypatch):
    database = LocalDatabase(Clock())
    leases = range(1, 6)
    for lease in leases:
        database.write(GrantLease(lease, 100))
    monkeypatch.setattr(lease_expiry, "MAX_NOTED_AT_ONCE", 2)
    record_seconds(database, 50)
    for reviewed in (2, 4, 5):
        database.lease_expiry.ticked(None)
        left = [database.seconds_left(lease) for lease in leases]
        assert left == [53] * reviewed + [100] * (5 - reviewed)


def test_members_that_keep_up_do_not_review_their_leases(monkeypatch):
    cluster = Cluster(3)
    cluster.until(lambda: all(node.is_ready() for node in cluster.nodes()))
    cluster.result(cluster.leader().write(GrantLease(7, TTL)))
    cluster.run(1)
    computed = []
    monkeypatch.setattr(LeaseExpiry, "_end_of", lambda *call: computed.append(call))
    cluster.run(10)
    assert not computed


@pytest.mark.parametrize(
    ("recorded", "reconnect_seconds"),
    [(0, 30), (3, 30), (13, 20), (32, LONG_OUTAGE_SECONDS)],
)
def test_only_the_time_that_the_log_rules_out_is_deducted_from_an_outage(
    recorded, reconnect_seconds
):
    clock = Clock()
    time = WorkingTime(clock, election_timeout=1.0)
    time.start(after_outage=False)
    time.note_recorded(500)
    clock.advance(30)
    for part in (0.5, 1, 1):  # a backlog is applied in several turns
        time.progressed(was_expected=True)
        time.note_recorded(500 + part * recorded)
    assert time.reconnect_until(60) - time.seconds() == pytest.approx(reconnect_seconds)


def test_the_time_to_reconnect_also_passes_while_a_member_is_cut_off():
    clock = Clock()
    time = WorkingTime(clock, election_timeout=1.0)
    time.start(after_outage=True)
    time.note_recorded(0)
    before = time.reconnect_until(25) - time.seconds()
    clock.advance(20)
    time.progressed(was_expected=True)
    time.note_recorded(20)
    assert time.reconnect_until(25) - time.seconds() == pytest.approx(
        before - 17, abs=0.2
    )
