"""
Measurements, grouped in rounds.

A round measures each system once at each point, one directly after the other, so that
changes of the machine affect all systems alike.  Medians are over rounds.  A ratio is
the quotient of two medians, so that a reader can check it against the printed rates;
the ratios within single rounds show how far it can be trusted.

The systems take turns to go first.  A measurement with a failed request is left out of
the median, and listed in the report.  Only one with `unexpected EOF`, with which etcd's
Go client fails an occasional page of either store, is repeated.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Sequence

from attrs import asdict, define, field, frozen

from benchmarks.cliffs.pieces import Timing
from benchmarks.flood.figures import Flood
from benchmarks.load import Figures, Load
from benchmarks.process import Failed, Usage
from benchmarks.slow.cells import Outcome
from benchmarks.systems.base import System


@frozen(slots=True)
class Point:
    """
    A load that is measured on all systems.

    @ivar size: the number of members of a cluster.
    """

    label: str
    load: Load
    size: int = 3


@frozen(slots=True)
class Measurement:
    """
    @ivar figures: None if the measurement failed; then `failure` says why.
    @ivar usage: the resources used by each process during the measurement.
    """

    suite: str
    system: str
    point: Point
    round: int
    figures: Figures | None
    failure: str | None = None
    usage: dict[str, Usage] = field(factory=dict)

    @property
    def problem(self) -> str | None:
        """Why it is invalid, or None."""
        return self.failure if self.figures is None else self.figures.problem

    @property
    def valid(self) -> bool:
        """Whether it is valid."""
        return self.problem is None


@frozen(slots=True)
class Cost:
    """
    A single value: a resource or a duration.

    @ivar what: its name, a row in the table.
    """

    suite: str
    what: str
    system: str
    unit: str
    round: int
    value: float | None
    failure: str | None = None


@define(slots=True)
class Results:
    """
    All results.

    @ivar outcomes: the results of the suite slow.
    @ivar timings: the results of the suite cliffs.
    @ivar floods: the results of the suite flood.
    @ivar skipped: suites and systems that were not measured, with the reason.
    @ivar notes: remarks needed to interpret the results.
    """

    measurements: list[Measurement] = field(factory=list)
    costs: list[Cost] = field(factory=list)
    skipped: dict[str, str] = field(factory=dict)
    notes: list[str] = field(factory=list)
    outcomes: list[Outcome] = field(factory=list)
    timings: list[Timing] = field(factory=list)
    floods: list[Flood] = field(factory=list)

    def note(self, lines: Iterable[str]) -> None:
        """Add notes, without duplicates."""
        self.notes += [line for line in lines if line not in self.notes]

    def as_json(self) -> dict[str, object]:
        """The results for the JSON file."""
        return asdict(
            self,
            value_serializer=lambda _, __, value: getattr(value, "value", value),
        )


def measure(
    suite: str,
    system: System,
    point: Point,
    number: int,
    seconds: int,
    *,
    follower: bool = False,
) -> Measurement:
    """Measure a running system."""
    try:
        before = system.usage()
        figures = system.run(point.load, seconds, follower=follower)
        used = since(before, system.usage())
    except Failed as error:
        return Measurement(suite, system.name, point, number, None, str(error))
    return Measurement(suite, system.name, point, number, figures, None, used)


def since(before: dict[str, Usage], after: dict[str, Usage]) -> dict[str, Usage]:
    """What each process used in the meantime."""
    return {name: usage.since(before[name]) for name, usage in after.items()}


Value = Callable[[Measurement], float]


def of(
    measurements: Iterable[Measurement], system: str, label: str
) -> list[Measurement]:
    """The measurements of one system at one point."""
    return [m for m in measurements if m.system == system and m.point.label == label]


def median(measurements: Iterable[Measurement], value: Value) -> float | None:
    """The median of the valid measurements; None if there are none."""
    values = [value(m) for m in measurements if m.valid]
    return statistics.median(values) if values else None


def rate(measurement: Measurement) -> float:
    """Requests per second of a valid measurement."""
    assert measurement.figures is not None, "a measurement without figures"
    return measurement.figures.rate


def ratio(ours: Sequence[Measurement], theirs: Sequence[Measurement]) -> float | None:
    """The median rate of `ours` divided by that of `theirs`; None without both."""
    mine, other = median(ours, rate), median(theirs, rate)
    return None if mine is None or other is None else mine / other


def mean_ratio(measured: Sequence[Measurement], ours: str, theirs: str) -> float | None:
    """
    The geometric mean, over all points, of the rate of the system `ours` divided by
    that of `theirs`; None if a point has no ratio.
    """
    ratios = [
        ratio(of(measured, ours, label), of(measured, theirs, label))
        for label in dict.fromkeys(m.point.label for m in measured)
    ]
    known = [one for one in ratios if one is not None]
    return statistics.geometric_mean(known) if known == ratios else None


def median_cost(costs: Iterable[Cost], system: str, what: str) -> float | None:
    """The median of a system's valid values of `what`; None if there are none."""
    values = [
        cost.value
        for cost in costs
        if cost.system == system and cost.what == what and cost.value is not None
    ]
    return statistics.median(values) if values else None


def ratios_by_round(
    ours: Sequence[Measurement], theirs: Sequence[Measurement]
) -> list[float]:
    """The ratio within each round in which both measurements are valid."""
    return [
        rate(mine) / rate(other)
        for mine in ours
        for other in theirs
        if mine.round == other.round and mine.valid and other.valid
    ]
