"""
Judges whether the memory, disk space and open files of the soak's members level off.

A single sample says little, because flushes, compactions and backups make each figure
go up and down.  So a quarter's level is the mean of its samples, each of which is the
figure of the member that had most.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean
from typing import Final

from attrs import define, field, frozen

FILLED_MINUTES: Final = 15
"""The time within which the workload fills every cache, pool and history.  The slowest
are the abandoned leases."""


@frozen
class Resource:
    """
    Something that a member uses, and how much of it the soak allows.

    @ivar ceiling: the most that a member may use at any time.
    @ivar growth: the share by which the last quarter's level may exceed the second's.
    """

    name: str
    ceiling: int
    growth: float


MEMORY: Final = Resource("memory, MiB", 300, 0.05)
"""Its ceiling is the members' `--memory`, plus what 20,000 watches and leases take."""

DISK: Final = Resource("disk, MiB", 900, 0.10)
FILES: Final = Resource("open files", 200, 0.10)


@define
class Levels:
    """The samples of each resource, in a list for each quarter of the run."""

    _samples: dict[Resource, list[list[float]]] = field(factory=dict)

    def add(self, quarter: int, used: Mapping[Resource, Sequence[float]]) -> None:
        """Record what each member uses now, in the `quarter` from 1 to 4."""
        for resource, figures in used.items():
            quarters = self._samples.setdefault(resource, [[], [], [], []])
            quarters[quarter - 1].append(max(figures))

    def lines(self) -> Iterator[str]:
        """Yield a line for each resource, with its levels and its peak."""
        for resource, quarters in self._samples.items():
            levels = ", ".join(f"{fmean(one):.0f}" for one in quarters if one)
            yield f"{resource.name}: {levels}; at most {_peak(quarters):.0f}"

    def faults(self, *, judges_growth: bool) -> Iterator[str]:
        """Yield a sentence for each resource that has passed its ceiling, or grows."""
        for resource, quarters in self._samples.items():
            if (peak := _peak(quarters)) > resource.ceiling:
                yield f"{resource.name}: {peak:.0f} is more than {resource.ceiling}"
            if judges_growth:
                second, last = fmean(quarters[1]), fmean(quarters[3])
                if last > second * (1 + resource.growth):
                    yield (
                        f"{resource.name}: the level grew from {second:.0f} in the"
                        f" second quarter to {last:.0f} in the last"
                    )


def _peak(quarters: Sequence[Sequence[float]]) -> float:
    return max(sample for samples in quarters for sample in samples)
