"""Members compare their clocks."""

import pytest
from twisted.internet.task import Clock

from kvdb.core.node.health.clocks import READING_SECONDS, Clocks
from kvdb.core.peer.report import decode_report, encode_report
from kvdb.core.store.commands import Member
from tests.core.node.cluster import Cluster

NOON = 1_700_000_000


def member_1(members, own_error, *errors_of_others):
    clock = Clock()
    own = NOON + own_error
    known = {node: Member(node, "") for node in range(1, members + 1)}
    clocks = Clocks(clock, lambda: own + clock.seconds(), lambda: known)
    for node, error in enumerate(errors_of_others, 2):
        clocks.received(node, int(1000 * (NOON + error)))
    return clock, clocks


@pytest.mark.parametrize(
    ("members", "errors", "used"),
    [
        (3, (3600, 0, 0), 0),
        (3, (-3600, 0, 0), 0),
        (3, (0, 3600, 0), 0),
        (3, (5, 0, 0), 5),  # perhaps only a congested link
        (3, (0, 3600), 0),
        (2, (0, 3600), 0),
        (5, (0, 3600, 3600, 0, 0), 0),
        (5, (3600, 0, 60, 0, 0), 0),
    ],
)
def test_only_a_majority_outvotes_a_clock(members, errors, used):
    assert member_1(members, *errors)[1].now() == NOON + used


def test_a_delayed_report_is_no_wrong_clock():
    clock, clocks = member_1(3, 0, 0)
    clock.advance(20)
    clocks.received(2, 1000 * (NOON + 1))
    assert list(clocks.warnings()) == []


def test_a_silent_member_is_forgotten():
    clock, clocks = member_1(3, 3600, 0, 0)
    clock.advance(READING_SECONDS + 1)
    clocks.ticked()
    assert (clocks.offsets(), clocks.now()) == ({}, NOON + 3600 + clock.seconds())


def test_a_wrong_clock_is_named_in_the_status():
    cluster = Cluster(3)
    cluster.leader()
    first, wrong = cluster.node(1), cluster.node(3)
    wrong.time_of_day = lambda: cluster.clock.seconds() + 7200
    for sender in (2, 3):
        report = decode_report(encode_report(cluster.node(sender).report()))
        first.report_received(sender, report)
    [warning] = first.status().warnings
    assert "the clock of member 3 is 7200 s ahead of this member's" in warning
