"""The state at a time, from a backup whose clock was wrong for a while."""

import re
from random import Random

import pytest

from kvdb.core.backup.file_format import BadBackup
from kvdb.core.store.commands import Put
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.tools.offline.backups.point_in_time import rebuilt
from tests.core.backup.memory import MemoryStorage
from tests.core.backup.shipped import HOUR_MS, START_MS, Shipped
from tests.support.marks import mostly_slow

WRITES = 120
NOW = START_MS / 1000 + 10**8


def backed_up(random, pause_ms, error_ms, wrong, lost=()):
    """
    Return a storage, and the true time of each revision.  The clock is off by
    `error_ms` during the writes in `wrong`, and those in `lost` are not shipped.
    """
    cluster, true_ms, times = Shipped(MemoryStorage()), START_MS, {1: START_MS}
    cluster.full()
    full_every = random.choice([3, 10, 40, 1000])
    for number in range(WRITES):
        true_ms += random.randint(pause_ms // 2, pause_ms)
        cluster.now_ms = true_ms + (error_ms if number in wrong else 0) - HOUR_MS
        cluster.write(Put(b"/k", b"%d" % number))
        times[cluster.store.revision] = true_ms
        if number in lost:
            cluster.unshipped = len(cluster.log)
            if number == lost[-1]:
                cluster.full()
            continue
        cluster.segment()
        if number % full_every == 0:
            cluster.full()
    return cluster.storage, times


def found_at(storage, time_ms):
    """Return the revision, and the end of the backup if that is before `time_ms`."""
    with rebuilt(
        storage,
        MemoryEngines(),
        lambda _: None,
        None,
        time_ms,
        lambda download: download,
        lambda: NOW,
    ) as found:
        return found.store.revision, found.backup_end_ms


@pytest.mark.parametrize("seed", mostly_slow(range(60), quick=6))
def test_the_answer_is_right_or_the_refusal_includes_it(seed):
    random = Random(seed)
    pause_ms = random.choice([3000, 60_000, HOUR_MS])
    error_ms = random.choice([-1, 1]) * pause_ms * random.choice([4, 15, 60, 5000])
    begin = random.randrange(1, WRITES - 2)
    length = random.choice([1, 3, 30, 100])
    wrong = range(begin, min(begin + length, WRITES - 1))
    storage, times = backed_up(random, pause_ms, error_ms, wrong)
    edges = [wrong.start + 1, wrong.start + 2, wrong.stop + 1, wrong.stop + 2]
    for revision in edges + random.sample(sorted(times), 12):
        try:
            assert found_at(storage, times[revision] + 1)[0] == revision
        except BadBackup as refusal:
            low, high = map(int, re.findall(r"revision (\d+)", str(refusal)))
            assert low <= revision <= high


@pytest.mark.parametrize("error_ms", [-HOUR_MS // 4, 0, HOUR_MS // 4])
def test_times_far_from_an_error_are_answered(error_ms):
    storage, times = backed_up(Random(1), 120_000, error_ms, range(40, 80))
    for revision in 1, 10, 110, 120:
        assert found_at(storage, times[revision] + 1) == (revision, None)


@pytest.mark.parametrize(("error_ms", "revision"), [(10**12, 110), (-(10**12), 10)])
def test_a_short_huge_error_leaves_distant_times_clear(error_ms, revision):
    storage, times = backed_up(Random(1), HOUR_MS, error_ms, range(55, 57))
    assert found_at(storage, times[revision] + 1) == (revision, None)


def test_an_earlier_clock_that_was_ahead_hides_neither_a_gap_nor_the_end():
    storage, times = backed_up(
        Random(1), HOUR_MS, 10**12, range(5, 6), lost=range(100, 110)
    )
    with pytest.raises(BadBackup, match="in a gap"):
        found_at(storage, times[105])
    assert found_at(storage, times[121] + HOUR_MS) == (121, times[121])
