"""The event `confirmed`, which only the watches get that ask for it."""

import pytest

from tests.core.node.cluster import Cluster
from tests.core.node.served import Served


@pytest.fixture
def served():
    cluster = Cluster(3)
    cluster.until(lambda: all(node.is_ready() for node in cluster.nodes()))
    return Served(cluster, cluster.leader())


def watch(served, period_ms=None):
    header = "" if period_ms is None else f"X-Kvdb-Confirm-Ms: {period_ms}\r\n"
    return served.begin("GET", "/_/watch?key=/k", headers=header)


def test_each_watch_is_confirmed_at_its_own_period(served):
    talks = [watch(served, period) for period in (None, 500, 1499, 2000)]
    served.cluster.run(4)
    counts = [talk.transport.value().count(b"event: confirmed") for talk in talks]
    assert counts == [0, 8, 4, 2]


def test_all_periods_share_a_timer_that_ends_with_the_last_watch(served):
    def timers():
        calls = served.cluster.clock.getDelayedCalls()
        return sum(
            "Confirmations" in getattr(c.func, "__qualname__", "") for c in calls
        )

    talks = [watch(served, 500 * n) for n in range(1, 50)]
    assert timers() == 1
    for talk in talks:
        talk.hang_up()
    assert timers() == 0


@pytest.mark.parametrize("period", ["499", "-1", "soon", "1e3", "9" * 99])
def test_an_invalid_period_is_refused(served, period):
    assert (
        b"must be a number of at least 500" in watch(served, period).transport.value()
    )
