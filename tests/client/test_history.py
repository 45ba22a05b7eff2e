"""The history of a key, and the revision at a time."""

from datetime import UTC, datetime

import pytest

from kvdb.client import Compacted, KeyChange
from kvdb.client.testing import FakeCluster

START = 1_790_000_000


@pytest.fixture
def cluster():
    """The key /k is written, deleted and written, ten seconds apart."""
    cluster = FakeCluster(1)
    client = cluster.client()
    changes = client.put("/k", "a"), client.delete("/k"), client.put("/k", "b")
    for number, change in enumerate(changes):
        cluster.reactor.rightNow = START + 10 * number + 0.25
        cluster.run(change)
    return cluster


def history(cluster, **options):
    async def collect():
        return [one async for one in cluster.client().history("/k", **options)]

    return cluster.run(collect())


@pytest.mark.parametrize("page_changes", [1, 2, 100])
def test_changes_are_newest_first(cluster, page_changes):
    assert history(cluster, page_changes=page_changes) == [
        KeyChange(4, b"b", START + 20.25),
        KeyChange(3, None, START + 10.25),
        KeyChange(2, b"a", START + 0.25),
    ]
    older = history(cluster, before=4, page_changes=page_changes, stale=True)
    assert [one.revision for one in older] == [3, 2]


@pytest.mark.parametrize(
    ("time", "revision"),
    [
        (START + 10.2499, 2),
        (START + 10.25, 3),
        (START + 99, 4),
        (datetime.fromtimestamp(START + 15, UTC), 3),
    ],
)
def test_the_revision_at_a_time(cluster, time, revision):
    assert cluster.run(cluster.client().revision_at(time)) == revision


def test_a_time_before_the_history(cluster):
    cluster.run(cluster.client().compact(4))
    with pytest.raises(Compacted):
        cluster.run(cluster.client().revision_at(START + 1))


@pytest.mark.parametrize(
    "time", [datetime.fromisoformat("2026-01-01"), -1, float("nan"), "10m", True]
)
def test_what_is_not_a_time_is_refused(cluster, time):
    with pytest.raises((TypeError, ValueError), match=r"^time: "):
        cluster.run(cluster.client().revision_at(time))
