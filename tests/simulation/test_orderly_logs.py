"""Orderly steps log no warning, and a lasting absence does."""

import pytest
from twisted.logger import LogLevel, capturedLogs, formatEvent

from kvdb.core.peer.links import ABSENT_SECONDS
from tests.simulation.stable import cluster_of


@pytest.fixture
def lines():
    """Returns the lines that have been logged at a level."""
    with capturedLogs() as events:
        yield lambda level: [formatEvent(e) for e in events if e["log_level"] is level]


def test_a_start_and_a_removal_log_no_warning(lines):
    cluster, leader = cluster_of(1, 3)
    removed = next(one for one in cluster.up() if one is not leader)
    assert cluster.operator.status_of("DELETE", f"/{removed.node_id}") in (204, 504)
    cluster.run(cluster.timeline.now + 10)
    assert not removed.is_up
    assert not [one for one in lines(LogLevel.warn) if one.startswith("member ")]
    assert 2 <= sum("membership" in one for one in lines(LogLevel.info)) <= 3


def test_a_stopped_member_is_a_warning_only_after_a_while(lines):
    def count(level):
        return sum("no connection to" in one for one in lines(level))

    cluster, leader = cluster_of(1, 3)
    before = count(LogLevel.info)
    leader.kill()
    cluster.run(cluster.timeline.now + ABSENT_SECONDS - 5)
    assert (count(LogLevel.info) - before, count(LogLevel.warn)) == (2, 0)
    cluster.run(cluster.timeline.now + 15)
    assert count(LogLevel.warn) == 2
