"""When a member proposes the writes of clients without a read barrier."""

import pytest
from twisted.internet.defer import Deferred

from kvdb.core.database import OutcomeUnknown
from kvdb.core.health import Ability
from kvdb.core.node.pump import Pump
from kvdb.core.node.raft_state import MISSED_HEARTBEATS
from kvdb.core.node.writes.proposals import SLOW_SHARE
from kvdb.core.store.access.permit import VOID, Permit
from kvdb.core.store.commands import Delete, EndLease, GrantLease, Put
from kvdb.core.store.transaction import Transaction
from tests.core.node.cluster import Cluster


def settled(size=3):
    cluster = Cluster(size)
    cluster.settle()
    cluster.until(lambda: all(node.is_in_touch() for node in cluster.nodes()))
    return cluster


def follower_of(cluster):
    return next(node for node in cluster.nodes() if not node.raft.leading)


@pytest.mark.parametrize("size", [1, 3])
def test_idle_members_stay_in_touch(size):
    cluster = settled(size)
    for _ in range(60):
        cluster.run(0.05)
        assert all(node.is_in_touch() for node in cluster.nodes())


@pytest.mark.parametrize("choose", [Cluster.leader, follower_of])
def test_a_member_that_is_cut_off_notices_it_before_raft_does(choose):
    cluster = settled()
    node, leader = choose(cluster), cluster.leader().raft.node_id
    cluster.isolate(node.raft.node_id)
    cluster.run((MISSED_HEARTBEATS + 1.5) * cluster.settings.tick)
    assert (node.raft.leader, node.is_in_touch()) == (leader, False)
    assert cluster.node(leader).is_in_touch() == (choose is follower_of)
    cluster.cut.clear()
    cluster.until(node.is_in_touch)


def test_a_member_whose_proposals_do_not_arrive_is_not_in_touch(monkeypatch):
    cluster = settled()
    node, done = follower_of(cluster), Deferred()
    slow = SLOW_SHARE * node.proposals.timeout
    monkeypatch.setattr(Pump, "_forward", lambda *_: None)
    node.write_for(Put(b"k", b""), done)
    cluster.run(0.8 * slow)
    assert node.is_in_touch()
    cluster.run(0.4 * slow)
    assert (node.contact.is_in_touch, node.is_in_touch()) == (True, False)
    assert cluster.leader().is_in_touch()
    with pytest.raises(OutcomeUnknown):
        cluster.result(done)
    cluster.until(node.is_in_touch)


def test_an_unhealthy_member_is_not_in_touch():
    node = settled().leader()
    node.health.ruled_out = {Ability.READ}
    assert not node.is_in_touch()


def test_a_permit_travels_with_its_command():
    cluster = settled()
    node = follower_of(cluster)
    revision = node.store.accounts.state.revision
    for key, permit in (b"valid", Permit(revision)), (b"void", Permit(revision + 1)):
        done = Deferred()
        node.write_for(Put(key, b""), done, permit=permit)
        assert (cluster.result(done) == VOID) == (key == b"void")
    cluster.settle()
    for one in cluster.nodes():
        assert one.store.get(b"valid") is not None
        assert one.store.get(b"void") is None


def test_what_needs_a_current_store():
    cluster = settled()
    node = cluster.leader()
    cluster.result(node.write(GrantLease(7, 60)))
    commands = [EndLease(8), Transaction(ended_lease=8), EndLease(7), Delete(b"k")]
    commands += [Put(b"k", b"", lease=8), GrantLease(8, 60)]
    needs = node.needs_current_store
    assert [*map(needs, commands)] == [True] * 2 + [False] * 4
    node.note_pile_up(True)
    assert [*map(needs, commands)] == [True] * 4 + [False] * 2
