"""
Conditions: each cause leads to its condition, and each condition has the effects that
the manual lists, on every consumer.
"""

import re
from types import SimpleNamespace

import pytest
from twisted.internet.defer import maybeDeferred

from kvdb.core.access.guard import Guard
from kvdb.core.database import NoSpace, Unavailable
from kvdb.core.health import EFFECTS, Ability, Condition, Unhealthy, from_bits, to_bits
from kvdb.core.node.health.peer_leads import PeerLeads
from kvdb.core.node.node import Node
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.peer.handshake import Refusal, RefusalCode
from kvdb.core.raft.messages import Entry
from kvdb.core.store.commands import Compact, Delete, Put
from kvdb.core.store.engine.base import FULL_BACKLOG
from kvdb.core.store.engine.memory import CORRUPT_BLOCK, MemoryEngines
from kvdb.core.store.releases import MIN_VERSION
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import STORE_FORMAT
from tests.core.node.cluster import Cluster, Wire
from tests.core.node.health.conditions import force, settled
from tests.core.node.served import KEY, Served, exchange_reports, run_with_reports
from tests.support import ROOT
from tests.support.accounts import account_changes

pytestmark = pytest.mark.logs_errors

MIB = 1 << 20


def table_of_the_manual():
    """The rows of the table of conditions by name, each with its cells by heading."""
    page = (ROOT / "docs/guides/troubleshooting.md").read_text()
    table = re.search(r"^\| condition \| ready \|.*?\n\n", page + "\n", re.M | re.S)[0]
    heads, _, *rows = [
        [cell.strip(" `") for cell in line.strip("|").split("|")]
        for line in table.strip().splitlines()
    ]
    return {row[0]: dict(zip(heads, row, strict=True)) for row in rows}


def machine_of(cluster, node):
    return cluster.machines[node.raft.node_id]


def served_or_refused(statuses):
    """Whether all requests were served, or all were refused as unavailable."""
    kinds = {"no" if status == 503 else "yes" for status in statuses.values()}
    assert len(kinds) == 1 and set(statuses.values()) <= {200, 204, 503}, statuses
    return kinds.pop()


def test_every_condition_has_effects_a_row_in_the_manual_and_a_cause():
    assert set(EFFECTS) == set(CAUSES) == set(Condition)
    page = (ROOT / "docs/guides/troubleshooting.md").read_text()
    meanings = re.findall(r"(?m)^\| `([a-z-]+)` \| [A-Z]", page)
    assert meanings == [one.value for one in Condition]


def test_the_bits_of_conditions_never_change():
    names = [one.value for one in from_bits(0b1_1111_1111_1111_1111)]
    assert names == [
        *("replaying", "catching-up", "no-leader", "leaving", "no-space", "disk-full"),
        *("disk-hung", "engine-stalled", "behind", "store-damaged", "data-gone"),
        *("disk-slow", "refused", "halted", "held-back", "joining", "old-format"),
    ]
    assert from_bits(to_bits([Condition.BEHIND]) | 1 << 31) == [Condition.BEHIND]


@pytest.mark.slow
@pytest.mark.parametrize("condition", Condition)
def test_every_consumer_follows_the_table(condition, monkeypatch):
    """Probes, alarms, leadership and requests follow the table of conditions."""
    name = condition.value
    # Without the condition's cause, a request has nothing to wait for.
    row = {
        head: cell.replace("wait", "yes")
        for head, cell in table_of_the_manual()[name].items()
    }
    cluster, node, other, _ = settled()
    served = Served(cluster, node)
    watches = [
        served.begin("GET", "/_/watch?key=/k"),
        served.begin(
            "POST",
            "/v3/watch",
            b'{"create_request": {"key": "%b"}}' % KEY.encode(),
            "Grpc-Metadata-hasleader: true\r\n",
        ),
    ]
    force(monkeypatch, node, condition)
    if condition is Condition.DISK_SLOW:  # it hands over only while a sync is overdue
        monkeypatch.setattr(DiskHealth, "check", lambda disk: None)
        node.disk.stalled_for = 1.0
    if condition is Condition.BEHIND:  # it hands over only to members that are ahead
        monkeypatch.setattr(PeerLeads, "is_faster", lambda leads, node: True)
    run_with_reports(cluster, 3.5)

    is_ready = row["ready"] == "yes"
    metrics = served.text("GET", "/metrics")
    assert served.status("GET", "/_/live") == 200
    assert served.status("GET", "/_/ready") == (200 if is_ready else 503)
    alarm = row["etcd's alarm"].replace("none", "")
    passes = {
        "/livez": True,
        "/livez/serializable_read": True,
        "/readyz": is_ready,
        "/readyz/data_corruption": alarm != "CORRUPT",
        "/readyz/serializable_read": row["stale reads"] == "yes",
        "/health": is_ready and not alarm,
        f"/health?exclude={alarm}": is_ready,
        "/health?serializable=true": not alarm,
        f"/health?serializable=true&exclude={alarm}": True,
    }
    for probe, is_passed in passes.items():
        assert served.status("GET", probe) == (200 if is_passed else 503), probe
    assert not alarm or served.json("/health")["reason"] == f"ALARM {alarm}"
    assert served.is_serving() == is_ready
    assert f"\nkvdb_server_ready {is_ready:.1f}\n" in metrics
    assert is_ready or served.json("/_/ready")["conditions"] == [name]
    reason = "the node is stopping" if condition is Condition.HALTED else name
    assert is_ready or served.json(f"/health?exclude={alarm}")["reason"] == reason

    alarms = [f"the reason for {name}"] if row["alarm"] == "yes" else []
    status = served.json("/_/status")
    assert (status["conditions"], status["alarms"]) == ([name], alarms)
    assert f"\nkvdb_server_alarms {len(alarms):.1f}\n" in metrics
    assert re.findall(r'_condition\{condition="(.*)"\} 1', metrics) == [name]
    assert ('"errors"' in served.text("POST", "/v3/maintenance/status", b"{}")) == (
        bool(alarms) or node.raft.leader == 0
    )
    seen = {member.id: member.conditions for member in other.status().members}
    assert seen[node.raft.node_id] == [name]

    assert node.raft.leading == (row["leads"] == "yes")
    assert len(node.watches) == (len(watches) if row["watches"] == "yes" else 0)
    assert served_or_refused(served.stale_reads()) == row["stale reads"]
    assert served_or_refused(served.backups()) == row["stale backups"]
    reads = {
        "GET": served.status("GET", "/k"),
        "list": served.status("GET", "/_/kv"),
        "Range": served.call("kv/range", key=KEY),
    }
    assert served_or_refused(reads) == row["linearizable reads"]
    # These follow from the cause: see test_write_gate.py and test_old_data.py.
    if row["writes"] not in ("507", "409"):
        writes = {
            "PUT": served.status("PUT", "/k", b"w"),
            "DELETE": served.status("DELETE", "/k"),
            "Put": served.call("kv/put", key=KEY),
        }
        assert served_or_refused(writes) == row["writes"]
    for watch in watches:
        watch.hang_up()


# Each cause returns the node that is then in the condition.


def restart_after_a_crash(cluster, leader, node):
    machine = machine_of(cluster, node)
    cluster.until(node.store.engine.flushed)  # that flush has the store's format
    machine.crash()
    return machine.start()


def isolate(cluster, leader, node):
    cluster.isolate(node.raft.node_id)
    return node


def remove(cluster, leader, node):
    node.stops.stop = lambda why, status: None
    node.refused(leader.raft.node_id, Refusal(RefusalCode.REMOVED_MEMBER, "removed"))
    return node


def leave_the_reserve(cluster, leader, node):
    machine_of(cluster, node).disk.space = 34 * MIB
    return node


def fill_the_disk(cluster, leader, node):
    machine_of(cluster, node).disk.space = MIB
    cluster.put(leader, b"/k", bytes(2 * MIB))
    return node


def hang_the_disk(cluster, leader, node):
    machine_of(cluster, node).disk.hung = True
    cluster.put(leader, b"/k", b"w")
    return node


def stall_the_engine(cluster, leader, node):
    node.store.engine.backlog = FULL_BACKLOG
    return node


def lose_its_responses(cluster, leader, node):
    """It hears the leader's heartbeats and reports, but is sent no entries."""
    cluster.isolate(node.raft.node_id)
    cluster.put(leader, b"/k", b"w")
    cluster.cut = {(node.raft.node_id, leader.raft.node_id)}
    return node


def corrupt_a_block(cluster, leader, node):
    node.store.engine.corrupt_keys = frozenset({b"k/k"})
    assert Served(cluster, node).status("GET", "/_/kv") == 503
    return node


def delete_the_log(cluster, leader, node):
    disk = machine_of(cluster, node).disk
    for name in disk.list("/data"):
        disk.remove(f"/data/{name}")
    return node


def empty_the_directory(cluster, leader, node):
    """It reaches no peer, so nothing tells it that it has lost its data."""
    machine_of(cluster, node).stop()
    cluster.isolate(node.raft.node_id)
    return cluster.add(node.raft.node_id).start(members=cluster.first)


def refuse_its_directory(cluster, leader, node):
    node = empty_the_directory(cluster, leader, node)
    refusal = Refusal(RefusalCode.WRONG_INSTANCE, "no", sender=leader.identity)
    node.refused(leader.raft.node_id, refusal)
    return node


def meet_another_cluster(cluster, leader, node):
    node = empty_the_directory(cluster, leader, node)
    node.refused(leader.raft.node_id, Refusal(RefusalCode.WRONG_CLUSTER, "no"))
    return node


def join(cluster, leader, node):
    """The leader takes its time over the promotion."""
    leader.upkeep._in_flight.add(("promote", 4))
    joiner = cluster.add(4).start()
    cluster.result(leader.add_member(4, "http://node4:1"))
    cluster.until(lambda: joiner.monitor.has_caught_up)
    return joiner


def meet_an_old_member(cluster, leader, node):
    node.store.format_version = STORE_FORMAT - 1
    node.capabilities.versions = lambda: {leader.raft.node_id: MIN_VERSION - 1}
    return node


def diverge(cluster, leader, node):
    node.stop = lambda why, status: None  # its clients' connections are still open
    node.stops.diverged("its data has diverged")
    return node


CAUSES = {
    Condition.REPLAYING: restart_after_a_crash,
    Condition.CATCHING_UP: restart_after_a_crash,
    Condition.NO_LEADER: isolate,
    Condition.LEAVING: remove,
    Condition.NO_SPACE: leave_the_reserve,
    Condition.DISK_FULL: fill_the_disk,
    Condition.DISK_HUNG: hang_the_disk,
    Condition.ENGINE_STALLED: stall_the_engine,
    Condition.BEHIND: lose_its_responses,
    Condition.STORE_DAMAGED: corrupt_a_block,
    Condition.DATA_GONE: delete_the_log,
    Condition.DISK_SLOW: hang_the_disk,
    Condition.REFUSED: refuse_its_directory,
    Condition.HALTED: diverge,
    Condition.HELD_BACK: meet_another_cluster,
    Condition.JOINING: join,
    Condition.OLD_FORMAT: meet_an_old_member,
}


def wait_for(cluster, node, condition, seconds=8):
    end = cluster.clock.seconds() + seconds
    while condition not in node.health.conditions:
        assert cluster.clock.seconds() < end, node.health.conditions
        run_with_reports(cluster, 0.5)


@pytest.mark.slow
@pytest.mark.parametrize("condition", Condition)
def test_each_cause_leads_to_its_condition(condition):
    cluster, leader, node, other = settled()
    assert not node.health.conditions
    wait_for(cluster, CAUSES[condition](cluster, leader, node), condition)
    assert not leader.health.conditions and not other.health.conditions


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    # The causes of these two are those of "replaying" and "disk-hung".
    [one for one in Condition if one.value not in ("catching-up", "disk-slow")],
)
@pytest.mark.parametrize(
    ("column", "method"), [("writes", "PUT"), ("linearizable reads", "GET")]
)
def test_requests_wait_where_the_table_says_so(condition, column, method):
    cell = table_of_the_manual()[condition.value][column]
    cluster, leader, node, _ = settled()
    node = CAUSES[condition](cluster, leader, node)
    wait_for(cluster, node, condition)
    if condition is Condition.ENGINE_STALLED:  # a read waits only for unapplied entries
        cluster.put(leader, b"/k", b"w")
    began = cluster.clock.seconds()
    status = Served(cluster, node).status(method, "/k", b"x" * (method == "PUT"))
    has_waited = cluster.clock.seconds() - began > 1
    has_ended = condition not in node.health.conditions
    assert (has_waited or has_ended) == (cell == "wait")
    assert cell == "wait" or (status < 300) == (cell == "yes")


@pytest.mark.parametrize("cause", [fill_the_disk, hang_the_disk, stall_the_engine])
def test_a_member_that_cannot_apply_falls_behind_and_recovers(cause):
    """
    A member that misses changes for so long that it is `behind`, for example because
    its disk is full, ends its watches, so that their clients move to another member.
    """
    cluster, leader, node, _ = settled()
    watch = Served(cluster, node).begin("GET", "/_/watch?key=/k")
    cause(cluster, leader, node)
    cluster.run(0.2)
    cluster.put(leader, b"/k", b"missed")
    wait_for(cluster, node, Condition.BEHIND)
    assert len(node.watches) == 0 and b"does not keep up" in watch.transport.value()
    disk = machine_of(cluster, node).disk
    disk.space, disk.hung, node.store.engine.backlog = None, False, 0
    run_with_reports(cluster, 1)
    assert set(node.health.conditions) <= {Condition.DISK_SLOW}
    assert cluster.read(node, b"/k") == b"missed"
    watch.hang_up()


def test_the_only_member_serves_reads_and_backups_on_a_full_disk():
    cluster, node = settled(1)
    machine_of(cluster, node).disk.space = 0  # before a tick has noticed it
    node.write(Put(b"/big", bytes(2 * MIB))).addErrback(lambda _: None)
    cluster.run(7)
    assert list(node.health.conditions) == [Condition.DISK_FULL]
    assert cluster.read(node, b"/k") == b"v"
    assert served_or_refused(Served(cluster, node).backups()) == "yes"


def test_a_damaged_leader_hands_over_and_still_counts_for_the_majority():
    cluster, damaged, healthy, down = settled()
    machine_of(cluster, down).stop()
    corrupt_a_block(cluster, damaged, damaged)
    run_with_reports(cluster, 1)
    assert healthy.raft.leading
    cluster.put(healthy, b"/other", b"v")
    with pytest.raises(Unavailable, match="did not take over"):
        cluster.result(healthy.transfer_leadership(damaged.raft.node_id))
    alarms = Served(cluster, damaged).text("POST", "/v3/maintenance/alarm", b"{}")
    assert "CORRUPT" in alarms


def test_a_leader_that_stops_prefers_a_healthy_successor():
    cluster, leader, first, second = settled()
    corrupt_a_block(cluster, leader, first)
    run_with_reports(cluster, 1)
    cluster.result(leader.hand_over())
    assert second.raft.leading


def test_a_watch_that_meets_damage_in_the_history_is_ended():
    cluster, _, node, _ = settled()
    engine = node.store.engine
    engine.corrupt_keys = frozenset(key for key, _ in engine.scan(b"", b"\xff"))
    watch = Served(cluster, node).begin("GET", "/_/watch?key=/k&since=1")
    cluster.until(lambda: b"corrupt block" in watch.transport.value(), 0.05)
    watch.hang_up()


def test_a_member_without_its_files_does_not_count_for_the_majority():
    cluster, leader, gone, down = settled()
    delete_the_log(cluster, leader, gone)
    machine_of(cluster, down).stop()
    cluster.run(0.1)
    committed = leader.raft.commit_index
    leader.write(Put(b"/k", b"w")).addErrback(lambda _: None)
    cluster.run(6)
    assert leader.raft.commit_index == committed
    with pytest.raises(Unhealthy, match="was deleted or moved"):
        cluster.put(gone, b"/k", b"w")


def test_a_member_that_is_down_does_not_count_as_having_space():
    cluster, leader, small, down = settled()
    machine_of(cluster, down).stop()
    leave_the_reserve(cluster, leader, small)
    run_with_reports(cluster, 1)
    with pytest.raises(NoSpace, match=f"members {small.raft.node_id}"):
        cluster.put(leader, b"/k", b"w")
    cluster.result(leader.write(Delete(b"/k")))
    machine_of(cluster, down).start()
    run_with_reports(cluster, 1)
    cluster.put(leader, b"/k", b"w")


@pytest.mark.parametrize("cause", [hang_the_disk, "silence"])
def test_nor_does_a_member_that_is_connected_but_useless(cause):
    cluster, leader, small, useless = settled()
    exchange_reports(cluster)
    if cause == "silence":
        useless.halt()  # its connections stay open, as those of a frozen process do
    else:
        cause(cluster, leader, useless)
    leave_the_reserve(cluster, leader, small)
    for _ in range(6):
        cluster.run(1)
        for sender in (small, useless):
            if sender.raft.running:
                leader.report_received(sender.raft.node_id, sender.report())
    cluster.run(0.1)
    with pytest.raises(NoSpace):
        cluster.put(leader, b"/k", b"w")


# Replay.


def hold_the_replay(cluster, node):
    """Start a member again after a crash, with an engine that applies nothing yet."""
    machine = machine_of(cluster, node)
    machine.crash()
    node = machine.start()
    node.store.engine.backlog = FULL_BACKLOG
    node.pump.gate.ticked(0, [])
    return node


def test_a_halt_keeps_the_other_conditions():
    cluster, *_, node = settled()
    node = hold_the_replay(cluster, node)
    before = node.health.names()
    node.pump.halt("the node has failed")
    assert node.health.names() == [*before, "halted"]
    assert not node.health.allows(Ability.CHECK_RIGHTS)


@pytest.mark.parametrize("size", [1, 3])
def test_nothing_old_is_served_during_a_replay(size):
    """
    A member that has just started does not serve stale reads, backups or hashes, and
    does not decide on permissions, until it has replayed its log.
    """
    cluster, *_, node = settled(size)
    node = hold_the_replay(cluster, node)
    assert node.store.get(b"/k") is None
    served = Served(cluster, node)
    assert served_or_refused(served.stale_reads() | served.backups()) == "no"
    assert served.json("/_/status")["conditions"][0] == "replaying"
    node.store.engine.backlog = 0
    cluster.until(lambda: Condition.REPLAYING not in node.health.conditions)
    assert served.text("GET", "/k?consistency=stale") == "v"


def test_a_member_that_joins_does_not_serve_its_empty_store():
    cluster, *_ = settled()
    served = Served(cluster, cluster.add(4).start())
    cluster.run(4)
    assert served_or_refused(served.stale_reads() | served.backups()) == "no"


@pytest.mark.parametrize("cause", [empty_the_directory, refuse_its_directory, diverge])
def test_a_store_that_may_not_be_the_clusters_is_never_shown(cause):
    cluster, leader, node, _ = settled()
    served = Served(cluster, cause(cluster, leader, node))
    for _ in range(2):  # at once, and when a replay would have been given up
        assert served_or_refused(served.stale_reads() | served.backups()) == "no"
        assert served.status("GET", "/_/ready") == 503
        cluster.clock.pump([0.05] * 80)


@pytest.mark.parametrize("target", ["/_/snapshot", "/_/watch?key=/k", "/health"])
def test_a_request_with_a_barrier_waits_for_the_replay(target):
    cluster, _, node, _ = settled()
    machine_of(cluster, node).crash()
    served = Served(cluster, machine_of(cluster, node).start())
    assert served.status("GET", target) == 200


def test_no_permission_is_checked_during_a_replay():
    cluster, leader, node, _ = settled()
    for command in account_changes({}):
        cluster.result(leader.write(command))
    cluster.run(0.3)
    node.store.engine.flushed()
    cluster.put(leader, b"/k", b"w")
    cluster.run(0.3)
    node = hold_the_replay(cluster, node)
    assert node.store.accounts.state.is_enabled, "enabling accounts was not flushed"
    served = Served(
        cluster, node, Guard(None, cluster.clock, None, bytes, revoked=lambda why: None)
    )
    statuses = {path: served.status("GET", path) for path in ("/_/status", "/_/whoami")}
    statuses["Status"] = served.call("maintenance/status")
    assert served_or_refused(statuses) == "no"
    node.store.engine.backlog = 0
    cluster.until(node.is_ready)
    assert served.status("GET", "/_/status") == 401


def test_a_member_that_is_killed_and_restarts_alone_never_shows_an_older_state():
    cluster, _, node, _ = settled()
    cluster.put(node, b"/k", b"newest")
    assert Served(cluster, node).text("GET", "/k?consistency=stale") == "newest"
    machine = machine_of(cluster, node)
    cluster.isolate(node.raft.node_id)
    machine.stop()
    machine.engines.crash()
    node = machine.start()
    cluster.until(lambda: Condition.REPLAYING not in node.health.conditions, 1)
    assert Served(cluster, node).text("GET", "/k?consistency=stale") == "newest"


def test_a_member_alone_stops_waiting_for_entries_that_may_not_be_committed():
    cluster, leader, *others = settled()
    for node in others:
        machine_of(cluster, node).stop()
    leader.write(Put(b"/k", b"uncommitted")).addErrback(lambda _: None)
    cluster.run(0.2)
    machine_of(cluster, leader).crash()
    served = Served(cluster, machine_of(cluster, leader).start())
    cluster.run(2.5)
    assert served.status("GET", "/k?consistency=stale") == 503
    cluster.run(1)
    assert served.text("GET", "/k?consistency=stale") == "v"


# Conditions that last.


def test_a_member_stays_behind_for_as_long_as_it_lags(monkeypatch):
    """It keeps applying entries, but each of them 9 s after the leader has."""
    cluster, leader, node, _ = settled()
    receive, held = Node.messages_received, []

    def receive_late(receiver, *arguments):
        if receiver is not node:
            receive(receiver, *arguments)
            return
        now = cluster.clock.seconds()
        held.append((now + 9, arguments))
        while held[0][0] <= now:
            receive(node, *held.pop(0)[1])

    # It goes on following the leader, since its election timer does not advance.
    node.pump.election_timer = SimpleNamespace(counts_tick=lambda *_, **__: False)
    monkeypatch.setattr(Node, "messages_received", receive_late)
    is_behind = []
    for _ in range(30):
        cluster.put(leader, b"/k", b"w")
        run_with_reports(cluster, 0.5)
        is_behind.append(Condition.BEHIND in node.health.conditions)
    assert not any(is_behind[:13]) and all(is_behind[16:]), is_behind
    monkeypatch.undo()
    cluster.until(lambda: not node.health.conditions, 8)


def test_a_member_that_knows_of_damage_does_not_stop_for_its_history():
    cluster, leader, node, _ = settled()
    cluster.put(leader, b"/k", b"w")
    cluster.settle()
    engine = node.store.engine
    history = frozenset(key for key, _ in engine.scan(b"h", b"i"))
    corrupt_a_block(cluster, leader, node)
    engine.corrupt_keys = history
    cluster.put(leader, b"/other", b"v")
    cluster.result(leader.write(Compact(leader.store.revision)))
    cluster.run(0.5)
    assert machine_of(cluster, node).stopped == []
    assert node.store.compacted_revision == leader.store.revision


def test_a_member_stops_if_its_own_work_meets_the_damage():
    cluster, leader, node, _ = settled()
    cluster.put(leader, b"/k", b"w")
    cluster.settle()
    engine = node.store.engine
    engine.corrupt_keys = frozenset(key for key, _ in engine.scan(b"h", b"i"))
    cluster.result(leader.write(Compact(leader.store.revision)))
    cluster.run(0.5)
    assert machine_of(cluster, node).stopped == [(CORRUPT_BLOCK, 1)]


def test_a_damaged_leader_pauses_between_snapshots_that_it_cannot_read(monkeypatch):
    def read_and_fail(wire, to, message, chunks):
        return maybeDeferred(list, chunks)

    cluster = Cluster(3, snapshot_count=5, catch_up_entries=1)
    leader = cluster.leader()
    lagging, other = (node for node in cluster.nodes() if node is not leader)
    machine_of(cluster, lagging).stop()
    for _ in range(20):
        cluster.put(leader, b"/k", b"v")
    cluster.run(0.5)
    monkeypatch.setattr(Wire, "send_snapshot", read_and_fail)
    leader.store.engine.corrupt_keys = frozenset({b"k/k"})
    machine_of(cluster, other).stop()
    machine_of(cluster, lagging).start()
    cluster.run(5)
    assert Condition.STORE_DAMAGED in leader.health.conditions
    attempts = leader.snapshots.count_failed
    assert 1 <= attempts <= 3


def test_a_snapshot_for_etcd_is_refused_without_the_directory_of_the_store(monkeypatch):
    cluster, node = settled(1)
    monkeypatch.setattr(MemoryEngines, "missing_file", lambda _: "/store/CURRENT")
    wait_for(cluster, node, Condition.DATA_GONE)
    assert Served(cluster, node).backups() == {"backup": 200, "Snapshot": 503}


def test_a_member_whose_files_are_gone_does_not_cut_its_log(monkeypatch):
    """Without its directory that would fail, and stop what may be the last copy."""
    cluster = Cluster(1, snapshot_count=5, catch_up_entries=1)
    node = cluster.leader()
    for _ in range(20):
        cluster.put(node, b"/k", b"v")
    assert node.store.flushing
    first = node.log.first_index()
    monkeypatch.setattr(MemoryEngines, "missing_file", lambda _: "/store/CURRENT")
    cluster.run(5)
    assert Condition.DATA_GONE in node.health.conditions
    assert node.log.first_index() == first
    assert Served(cluster, node).backups()["backup"] == 200


def test_a_member_whose_files_are_gone_does_not_blame_its_disk(monkeypatch):
    sizes = {"snapshot_bytes": 20_000, "segment_bytes": 8192, "catch_up_bytes": 4000}
    cluster = Cluster(1, max_log_bytes=60_000, **sizes)
    node = cluster.leader()
    node.store.engine.flush_polls = 30
    while not (node.store.flushing and node.pump.log_bound.is_reached()):
        cluster.put(node, b"/k", bytes(4000))
    monkeypatch.setattr(MemoryEngines, "missing_file", lambda _: "/store/CURRENT")
    cluster.run(12)
    assert Condition.DATA_GONE in node.health.conditions
    assert Condition.ENGINE_STALLED not in node.health.conditions
    assert not node.status().warnings
    node.pump.gate.space_rate = node.pump.gate.allowance = 0
    cluster.run(1)
    assert not node.status().warnings


def test_a_member_whose_files_are_gone_begins_no_flush(monkeypatch):
    """It may still apply entries that were committed before."""
    cluster = Cluster(1, snapshot_count=50)
    node = cluster.leader()
    monkeypatch.setattr(MemoryEngines, "missing_file", lambda _: "/store/CURRENT")
    wait_for(cluster, node, Condition.DATA_GONE)
    last = node.log.last_index()
    node.pump._notify_applied([Entry(index=last, term=node.raft.term)] * 50, 50)
    assert not node.store.flushing


def test_a_member_whose_files_are_gone_ends_its_sweep(monkeypatch):
    cluster = Cluster(1, history_revisions=0)
    node = cluster.leader()
    for _ in range(100):
        cluster.put(node, b"/k", b"v")
    compact_slice = Store.compact_slice

    def slice_and_lose_files(store, _events, is_over):
        monkeypatch.setattr(MemoryEngines, "missing_file", lambda _: "/store/CURRENT")
        node.pump.clock.callLater(0, node.pump._tick)
        return compact_slice(store, 1, is_over)

    monkeypatch.setattr(Store, "compact_slice", slice_and_lose_files)
    cluster.result(node.write(Compact(node.store.revision)))
    cluster.run(3)
    assert Condition.DATA_GONE in node.health.conditions
    assert not node.store.is_swept
