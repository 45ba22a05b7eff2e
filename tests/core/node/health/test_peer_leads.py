"""A leader that is behind hands over only if it is slow by itself."""

import pytest

from kvdb.core.health import Condition
from kvdb.core.node.pump import Pump
from kvdb.core.node.storage.applier import Applier
from kvdb.core.store.commands import Put
from tests.core.node.health.conditions import settled
from tests.core.node.served import exchange_reports


def write_slowly(monkeypatch, seconds, duration):
    """
    Commit an entry whose applying takes each member its `seconds`, the leader's first,
    and go on writing.  Return the time until the leader changed, or None if it has not
    within `duration`.
    """
    cluster, *nodes = settled(len(seconds))
    leader, began, can_apply = nodes[0], cluster.clock.seconds(), Pump._can_apply
    done_at = {n.pump: began + one for n, one in zip(nodes, seconds, strict=True)}
    monkeypatch.setattr(
        Pump,
        "_can_apply",
        lambda pump: cluster.clock.seconds() >= done_at[pump] and can_apply(pump),
    )
    was_behind = False
    for second in range(1, duration + 1):
        leader.write(Put(b"/k", b"w")).addErrback(lambda _: None)
        cluster.clock.pump([0.05] * 20)
        exchange_reports(cluster)
        if not leader.raft.leading:
            return second
        was_behind |= Condition.BEHIND in leader.health.conditions
    assert was_behind
    return None


@pytest.mark.parametrize("seconds", [(60, 0, 0), (60, 0, 0, 0, 60)])
def test_a_leader_that_is_behind_a_majority_hands_over(monkeypatch, seconds):
    assert write_slowly(monkeypatch, seconds, 12) <= 9


@pytest.mark.slow
@pytest.mark.parametrize(
    "seconds",
    [
        pytest.param((12, 12, 12), id="all alike"),
        pytest.param((10, 6, 6), id="followers finish before they are behind"),
        pytest.param((9, 4.5, 4.5), id="followers finish in half the time"),
        pytest.param((18, 10, 11), id="followers recover first"),
        pytest.param((15, 0, 15), id="only a minority keeps up"),
    ],
)
def test_an_entry_that_is_long_for_a_majority_causes_no_election(monkeypatch, seconds):
    assert write_slowly(monkeypatch, seconds, max(seconds) + 2) is None


@pytest.mark.slow
@pytest.mark.parametrize(("slow", "hands_over"), [(1, True), (2, False), (3, False)])
def test_a_leader_that_is_outrun_hands_over_before_it_is_behind(
    monkeypatch, slow, hands_over
):
    """The first `slow` members apply 4 of the 10 entries that commit in a second."""
    cluster, *nodes = settled()
    leader, began, submit = nodes[0], cluster.clock.seconds(), Applier.submit

    def submit_late(applier, message):
        if any(applier is node.pump.applier for node in nodes[:slow]):
            delay = 1.5 * (cluster.clock.seconds() - began)
            cluster.clock.callLater(delay, submit, applier, message)
        else:
            submit(applier, message)

    monkeypatch.setattr(Applier, "submit", submit_late)
    for _ in range(8):
        for _ in range(10):
            leader.write(Put(b"/k", b"w")).addErrback(lambda _: None)
            cluster.clock.pump([0.02] * 5)
        exchange_reports(cluster)
    assert not leader.health.conditions
    assert leader.raft.leading != hands_over
