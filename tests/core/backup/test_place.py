"""Which clusters a place admits, which history a restore chooses, and its cost."""

import pytest
from attrs import evolve

from kvdb.core.backup.catalog import Catalog
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.histories import choose_history, read_history
from kvdb.core.backup.link import first_link, next_link
from kvdb.core.backup.names import Full, Segment
from kvdb.core.backup.owner import ForeignBackup, Owner
from kvdb.core.backup.place import Claimant, Place, VolatileNotes
from kvdb.core.backup.retention import Retention, oldest_needed
from kvdb.core.store.commands import Put
from kvdb.tools.offline.backups import fetch_ahead
from tests.core.backup.memory import MemoryStorage
from tests.core.backup.shipped import OWNER, Shipped, restored, state_of

START = first_link("0000000a", None)


def back_up(storage, cluster_id, origin=None, instance=1):
    """Claim `storage`, and put the name of a full backup into the history."""
    place = Place(storage, VolatileNotes(origin))
    owner = Owner(cluster_id, frozenset({instance}))
    name = place.claim(owner, Claimant()).history
    full = Full(1, cluster_id * 100, cluster_id, link=START)
    place.writer.storage.put(full.name, b"")
    return name


@pytest.mark.parametrize(("cluster_id", "origin"), [(2, None), (2, 9), (1, None)])
def test_an_unrelated_cluster_is_refused(cluster_id, origin):
    storage = MemoryStorage()
    back_up(storage, 1)
    with pytest.raises(ForeignBackup):
        back_up(storage, cluster_id, origin, instance=2)


def test_a_restored_cluster_succeeds_one_that_has_ended():
    storage = MemoryStorage()
    names = [back_up(storage, 1), back_up(storage, 2, 1), back_up(storage, 3, 2)]
    assert choose_history(storage)[0].name == names[2]
    assert choose_history(storage, time_ms=2)[0].name == names[1]
    assert choose_history(storage, revision=100)[0].name == names[0]


def test_a_drill_does_not_succeed_a_cluster_that_goes_on():
    storage = MemoryStorage()
    production, drill = back_up(storage, 1), back_up(storage, 2, 1)
    assert back_up(storage, 1) == production
    with pytest.raises(BadBackup, match=f"#{production}.*#{drill}"):
        choose_history(storage)


def test_overlapping_segments_of_a_deposed_leader_are_no_fork():
    cluster = Shipped(MemoryStorage())
    cluster.writer.put_full(cluster.pieces(), START)
    for number in range(5):
        cluster.write(Put(b"/%d" % number, b""))
    for first, end in (0, 3), (0, 2), (2, 5):
        parent = next_link(START, cluster.log[:first])
        cluster.writer.put_segment(cluster.log[first:end], None, 1, parent)
    assert restored(cluster.storage) == state_of(cluster.store)


def test_pruning_and_gaps_list_only_what_is_removed():
    storage = MemoryStorage()
    place = Place(storage)
    place.claim(OWNER, Claimant())
    for index in range(1, 8000):
        one = Segment(index, index, index, index, 0, START, START)
        place.writer.storage.put(one.name, b"")
        if index % 100 == 0:
            place.writer.storage.put(Full(index, index, index, link=START).name, b"")
    storage.requests.clear()
    assert place.prune(250, Retention(span_ms=1, full_interval_ms=100)) == 0
    assert storage.requests["list"] <= 6
    assert Catalog.read(place.writer.storage).fulls[0].last == 200


RETENTION = Retention(span_ms=50, full_interval_ms=10)


@pytest.mark.parametrize("wrong", [-(10**6), 0, 10**6])
@pytest.mark.parametrize("first_wrong", range(20))
def test_a_wrong_clock_prunes_nothing_early(wrong, first_wrong):
    """A full backup every 10 ms, and the clock is wrong from one of them until now."""
    times = [10 * n + (wrong if n >= first_wrong else 0) for n in range(20)]
    fulls = [Full(n + 1, n, time) for n, time in enumerate(times)]
    before = 190 + wrong - RETENTION.span_ms
    assert oldest_needed(fulls, before, RETENTION).revision <= 14
    assert oldest_needed(fulls, before + 10**9, RETENTION).revision in (12, 13, 14)


def test_rare_full_backups_are_pruned_once_the_leader_has_seen_them_age():
    fulls = [Full(n, n, 1000 * n) for n in (1, 2, 3)]
    assert oldest_needed(fulls, 2950, RETENTION) == fulls[0]
    assert oldest_needed(fulls, 2950, evolve(RETENTION, old_index=2)) == fulls[1]


@pytest.mark.parametrize(("size", "ahead"), [(1, 32), (8 << 20, 8), (100 << 20, 1)])
def test_fetching_ahead_is_bounded(size, ahead):
    storage, started = MemoryStorage(), []
    segments = [Segment(n, n, n, n, size) for n in range(1, 101)]
    storage.objects = {one.name: b"%d" % one.last for one in segments}
    fetcher = fetch_ahead.Fetcher(storage, lambda get: started.append(get) or get)
    fetcher.expect(segments)
    for done, one in enumerate(segments):
        assert len(started) == min(done + ahead, 100)
        assert fetcher.get(one) == b"%d" % one.last


def with_times(storage, name, *times):
    """Add a full backup for each of `times` to the history `name`."""
    for index, time_ms in enumerate(times, 2):
        full = Full(index, int(name[:16], 16) * 100 + index, time_ms, link=START)
        storage.put(f"{name}/{full.name}", b"")


def after_a_drill():
    """Production has backups at 1 and 50 ms, and a drill at 2 and 3 ms."""
    storage = MemoryStorage()
    production, drill = back_up(storage, 1), back_up(storage, 2, 1)
    with_times(storage, production, 50)
    with_times(storage, drill, 3)
    return storage, production, drill


@pytest.mark.parametrize("point", [{}, {"time_ms": 2}, {"time_ms": 99}])
@pytest.mark.parametrize("has_seen_the_drill", [False, True])
def test_a_cluster_gets_its_own_history(point, has_seen_the_drill):
    storage, production, drill = after_a_drill()
    if has_seen_the_drill:
        back_up(storage, 1)
    for own in production, production[:16]:
        assert choose_history(storage, own=own, **point)[0].name == production
    assert choose_history(storage, own=drill, **point)[0].name == drill
    assert choose_history(storage, time_ms=1, own=drill)[0].name == production


def test_a_drill_does_not_stand_in_for_what_a_cluster_has_pruned():
    storage, production, _ = after_a_drill()
    back_up(storage, 1)
    first, kept = read_history(storage, production).fulls
    storage.delete([f"{production}/{first.name}"])
    storage.put(f"{production}/oldest", kept.name.encode())
    for point in {"time_ms": 3}, {"revision": 200}:
        assert choose_history(storage, own=production, **point)[0].name == production


def test_a_refusal_shows_the_periods_even_before_the_drill_is_noticed():
    storage, production, drill = after_a_drill()
    periods = (
        rf"{production}' \(from \S+001Z to \S+050Z, revisions 100 to 102\).*"
        rf"{drill}' \(from \S+002Z to \S+003Z, revisions 200 to 202\)"
    )
    with pytest.raises(BadBackup, match=periods):
        choose_history(storage, time_ms=10)


def test_a_history_that_began_with_a_clock_ahead_is_not_overlooked():
    storage = MemoryStorage()
    back_up(storage, 1)
    restored_one = back_up(storage, 9000, 1)
    with_times(storage, restored_one, 20)
    assert choose_history(storage, time_ms=30)[0].name == restored_one
