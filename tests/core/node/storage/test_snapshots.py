"""A snapshot in transit: its progress, and a change of leader."""

from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred

from kvdb.core.health import Ability
from kvdb.core.node.storage import snapshots
from kvdb.core.peer.snapshots import SnapshotRefused
from kvdb.core.raft.messages import Message, MessageType
from kvdb.core.store.snapshots.progress import PROGRESS_SECONDS
from tests.core.node.cluster import Cluster, Wire, url

MIB = 1 << 20


def shown_by(node):
    return {one.id: one.snapshot_bytes for one in node.status().members}


@pytest.fixture
def transfer(monkeypatch):
    """A cluster whose leader has offered its snapshot to member 2, and that offer."""
    offers, done = [], Deferred()

    def hold(wire, to, message, chunks):
        offers.append((message, chunks))
        return done

    monkeypatch.setattr(Wire, "send_snapshot", hold)
    cluster = Cluster(1, snapshot_count=5, catch_up_entries=1)
    leader = cluster.leader()
    for number in range(20):
        cluster.put(leader, b"%d" % number, bytes(MIB // 4))
    cluster.run(0.5)
    cluster.add(2).start()
    cluster.result(leader.add_member(2, url(2)))
    cluster.run(1)
    [(message, chunks)] = offers
    return cluster, message, chunks, done


def test_a_transfer_ends_with_the_term_of_its_sender(transfer):
    cluster, message, chunks, _ = transfer
    joiner = cluster.node(2)
    sink = joiner.snapshots.begin(message)
    sink.chunk(next(chunks))
    joiner.snapshots.receive([Message(MessageType.HEARTBEAT, 2, 1, message.term + 1)])
    with pytest.raises(SnapshotRefused, match="term"):
        sink.chunk(next(chunks))
    sink.abort()


@pytest.mark.parametrize("arrives", [True, False])
def test_both_ends_show_the_progress_until_the_transfer_ends(
    transfer, monkeypatch, arrives
):
    monkeypatch.setattr(snapshots, "log", log := Mock())
    cluster, message, chunks, done = transfer
    leader, joiner = cluster.leader(), cluster.node(2)
    before = joiner.status()

    sink, size = joiner.snapshots.begin(message), 0
    while size < 2 * MIB:
        sink.chunk(chunk := next(chunks))
        size += len(chunk)
    cluster.run(2.5 * PROGRESS_SECONDS)
    assert shown_by(leader) == {1: None, 2: size}
    progress = "receiving a snapshot: 2 MiB so far"
    assert progress in str(joiner.health.refusal(Ability.CHECK_RIGHTS))
    lines = [call.kwargs.get("progress", "") for call in log.info.call_args_list]
    assert sum(progress in line for line in lines) == 2
    after = joiner.status()
    assert (after.alarms, after.warnings) == (before.alarms, before.warnings)

    if arrives:
        for chunk in chunks:
            sink.chunk(chunk)
        sink.finish()
        done.callback(None)
    else:
        sink.abort()
        done.errback(ConnectionError("cut"))
    assert shown_by(leader) == {1: None, 2: None}
    assert joiner.snapshots.progress() is None
