"""The soak's judgement of what its members use."""

import pytest

from tests.year.levels import MEMORY, Levels


def faults_of(use):
    """Judge an hour in which one of two members uses `use(second)` MiB."""
    levels = Levels()
    for second in range(3600):
        levels.add(second // 900 + 1, {MEMORY: [100, use(second)]})
    return list(levels.faults(judges_growth=True))


def filling(second):
    """Caches that fill in ten minutes, beside a buffer that is flushed regularly."""
    return 100 + min(second, 600) / 10 + second % 37


def test_a_member_that_levels_off_passes():
    assert faults_of(filling) == []


@pytest.mark.parametrize(
    ("extra", "fault"),
    [
        (lambda second: second * 6 / 1024, "the level grew"),  # a leak of 6 KiB/s
        (lambda second: 200 * (second == 1000), "is more than"),
    ],
)
def test_a_leak_and_a_peak_fail(extra, fault):
    [found] = faults_of(lambda second: filling(second) + extra(second))
    assert fault in found
