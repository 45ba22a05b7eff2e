"""Writers that fill a thin link delay no renewal, and cost nobody a write."""

from itertools import permutations

import pytest
from twisted.internet.defer import Deferred

from kvdb.core.node.writes.link_room import (
    AVERAGED_TICKS,
    SMALLEST_PORTION_BYTES,
    LinkRoom,
)
from kvdb.core.raft.progress import ProgressState
from kvdb.core.store.commands import EndLease, GrantLease, Put, RenewLease
from simulation.machine import address
from simulation.network import Line
from tests.core.node.cluster import Cluster
from tests.simulation.stable import cluster_of

FULL = SMALLEST_PORTION_BYTES
RATE = 500_000
VALUE = bytes(64_000)


@pytest.mark.parametrize(
    ("queued", "probed", "is_free"),
    [
        ({2: 0, 3: FULL - 1}, (), True),
        ({2: 0, 3: FULL}, (), True),
        ({2: 0}, (), True),
        ({2: FULL, 3: FULL}, (), False),
        ({2: FULL}, (), False),
        ({2: FULL, 3: 0}, (3,), False),
        ({2: FULL, 3: FULL, 4: 0}, (), False),
        ({2: 0, 3: 0, 4: FULL}, (), True),
    ],
)
def test_only_a_full_link_that_the_majority_needs_holds_writes_back(
    queued, probed, is_free
):
    tracker = Cluster(3).node(1).raft.core.tracker
    for node, progress in tracker.progress.items():
        is_probed = node in probed
        progress.state = ProgressState.PROBE if is_probed else ProgressState.REPLICATE
    room = LinkRoom(1, lambda: queued)
    room.measure(tracker)
    assert room.free == (FULL if is_free else 0)


def test_the_portion_follows_the_average_tick_and_not_the_last_one():
    tracker = Cluster(3).node(1).raft.core.tracker
    room = LinkRoom(1, dict)
    room.applied(AVERAGED_TICKS * FULL)
    room.ticked()
    room.measure(tracker)
    assert room.free == FULL
    for _ in range(10 * AVERAGED_TICKS):
        room.applied(5 * FULL)
        room.ticked()
    room.measure(tracker)
    assert room.free == pytest.approx(5 * FULL, rel=0.01)


class ThinCluster:
    """Three simulated members on links of `RATE`, of which one may be down."""

    def __init__(self, is_one_down):
        self.cluster, self.leader = cluster_of(1, 3)
        self.followers = [
            one for one in self.cluster.machines.values() if one is not self.leader
        ]
        if is_one_down:
            self.followers.pop().kill()
        for lease in 7, 8:
            self.leader.node.write(GrantLease(lease, 60))
        self.run(1.0)
        for hosts in permutations(map(address, self.cluster.machines), 2):
            self.cluster.network.lines[hosts] = Line(RATE)

    def run(self, seconds):
        self.cluster.run(self.cluster.timeline.now + seconds)

    def write(self, machine, command):
        """Return a list that gets the outcome or failure, and the seconds until it."""
        done, result, timeline = Deferred(), [], self.cluster.timeline
        sent = timeline.now
        done.addBoth(lambda one: result.extend([one, timeline.now - sent]))
        machine.reactor.arrange(machine.node.write_for, command, done)
        return result

    def fill_links(self, machines, seconds):
        return [
            self.write(machines[n % len(machines)], Put(b"/bulk/%d" % n, VALUE))
            for n in range(int(seconds * RATE / len(VALUE)))
        ]


@pytest.mark.slow
@pytest.mark.parametrize("is_one_down", [False, True])
@pytest.mark.parametrize("where", ["leader", "followers", "all"])
def test_a_renewal_overtakes_the_writes_that_wait_for_a_thin_link(where, is_one_down):
    """
    Writers that fill a slow link do not make a renewal wait for all their values, and
    nothing that a follower has forwarded is dropped for them.
    """
    thin = ThinCluster(is_one_down)
    machines = [thin.leader] * (where != "followers")
    machines += thin.followers * (where != "leader")
    puts, renewals = thin.fill_links(machines, 4.0), []
    for _ in range(12):
        thin.run(0.5)
        renewals.append(thin.write(thin.leader, RenewLease(7)))
    thin.run(2.0)
    assert max(seconds for _, seconds in renewals) < 1.5
    assert all(outcome.revision for outcome, _ in puts)


@pytest.mark.slow
@pytest.mark.parametrize("is_one_down", [False, True])
def test_full_links_drop_nothing_that_a_follower_has_forwarded(is_one_down):
    thin = ThinCluster(is_one_down)
    follower, store = thin.followers[0], thin.leader.node.store
    renewed = store.leases.by_id[7].renewed_index
    thin.fill_links([thin.leader], 30.0)
    thin.fill_links(thin.followers, 6.0 * len(thin.followers))
    thin.run(5.0)
    for command in EndLease(8), RenewLease(7):
        thin.write(follower, command)
    thin.run(25.0)
    assert 8 not in store.leases.by_id
    assert store.leases.by_id[7].renewed_index > renewed


@pytest.mark.slow
def test_the_leaders_writes_and_forwarded_ones_cross_in_the_order_of_their_arrival():
    thin = ThinCluster(is_one_down=False)
    earlier = thin.fill_links([thin.leader], 3.0)
    thin.run(0.1)
    later = thin.fill_links(thin.followers, 2.0)
    thin.run(7.0)
    assert max(one.revision for one, _ in earlier) < min(
        one.revision for one, _ in later
    )
