"""The rule that maps a time to a revision."""

import random

import pytest

from kvdb.common.recorded_times import TOLERANCE_MS, choose, sample

HOUR = 3600


def candidates(seconds, wanted, now=None):
    """The earliest and latest candidate, where the writes have the revisions 2, 3..."""
    records = enumerate((int(1000 * one) for one in seconds), 2)
    choice = choose(1, records, int(1000 * wanted), now and 1000 * now)
    return choice.place, choice.latest


@pytest.mark.parametrize(
    ("seconds", "wanted", "expected"),
    [
        ([], 5, (1, 1)),
        ([10, 20, 30], 20, (3, 3)),
        ([10, 20.005, 19.995, 30], 20, (2, 2)),  # ordinary skew
        ([100, 10, 120], 105, (2, 3)),  # behind
        ([100, 999, 120], 105, (2, 3)),  # ahead
        ([100, 999, 120, 130, 140], 135, (2, 5)),
        ([100, 10, 120, 130], 125, (4, 4)),  # the wrong time decides nothing
        ([100, 110, 999, 130], 105, (2, 2)),
    ],
)
def test_choices(seconds, wanted, expected):
    assert candidates(seconds, wanted) == expected


def test_a_time_in_the_future_exposes_its_clock():
    assert candidates([100, 999, 1000], 110, now=120) == (2, 4)


@pytest.mark.parametrize("seed", range(200))
def test_the_truth_is_among_the_candidates(seed):
    rng = random.Random(seed)
    count = rng.choice([20, 3000])
    true = [10 * HOUR + n * HOUR / 2 / count for n in range(count)]
    begin = rng.randrange(1, count - 2)
    wrong = range(begin, rng.randrange(begin + 1, count - 1))
    error, share = rng.choice([-HOUR, HOUR]), rng.choice([0.3, 1])
    recorded = [
        int(1000 * (time + (error if n in wrong and rng.random() < share else 0)))
        for n, time in enumerate(true)
    ]
    at = rng.randrange(count)
    wanted = int(1000 * true[at]) + 1
    choice = choose(-1, sample(recorded.__getitem__, -1, count - 1, wanted), wanted)
    assert choice.place <= at <= choice.latest


def test_a_long_history_with_skew_is_sampled_and_not_ambiguous():
    def time_of(revision):
        reads.append(revision)
        return 10**6 + revision + 40 * (revision % 3)

    reads, wanted = [], 10**6 + 10**8
    choice = choose(1, sample(time_of, 1, 10**9, wanted), wanted)
    assert not choice.is_ambiguous
    assert 0 <= wanted - choice.time_ms < TOLERANCE_MS
    assert len(reads) < 10_000
