"""
kvdb's performance goals, and whether the results of a run meet them.

Every goal compares two figures of the same run, or is for a load that follows from the
measured capacity, so it does not depend on the speed of the machine.  A run has the
goals of the suites that it included.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Sequence
from typing import Final

from attrs import frozen

from benchmarks import counts, expiry, footprint, http_costs, python_client
from benchmarks.cliffs import pieces
from benchmarks.idle import suite as idle
from benchmarks.large import suite as large
from benchmarks.large.cluster import MEMORY_MIB
from benchmarks.load import Kind, Load
from benchmarks.rounds import (
    Measurement,
    Results,
    mean_ratio,
    median_cost,
    of,
    ratio,
    ratios_by_round,
)
from benchmarks.settings import Settings
from benchmarks.slow import cells
from benchmarks.systems.etcd import EtcdGrpc
from benchmarks.systems.kvdb import BASELINES, Kvdb, KvdbGrpc

MEAN_RATE: Final = 1.2
"""The least geometric mean of kvdb's rates in the suite tls, divided by etcd's."""

EVERY_RATE: Final = 0.7
"""The least rate of any load in the suite tls, divided by etcd's."""

LONE_CALLER_RATE: Final = 0.85
"""The least rate of a load with one caller in the suite tls, divided by etcd's."""

PAGE_RATE: Final = 2.0
"""The least rate of pages, divided by etcd's."""

COUNT_GROWTH: Final = 2.0
"""The most by which the CPU time of a page or a count grows with ten times the keys."""

CLIENT_CPU: Final = 1.5
"""The most CPU time of the Python client, divided by the standard library's."""

MEMORY: Final = 0.5
"""The most resident memory of a member, divided by that of a member of etcd."""

IDLE_BOUNDS: Final = {idle.CPU: 1.0, idle.SYNCS: 600, idle.REQUESTS: 43}
"""The most that the largest idle fleet costs.  CPU time is divided by etcd's."""

EXTRA_FAILURES: Final = 0.0
"""The most by which the percentage of failed requests in a slow cell exceeds etcd's."""

FLOOD_RECOVERY_SECONDS: Final = 5
"""The longest time from the end of a flood until puts are normal."""

FLOOD_SUCCESS_PERCENT: Final = 33
"""The least rate of successful puts during a flood, as a percentage of the capacity."""

LOCK_LATE_SECONDS: Final = 2.0
"""The longest time by which a burst of expiring keys may delay the end of a lock."""

LARGE_GROWTH: Final = 15
"""The most by which the CPU time of a step grows with ten times the data."""

LEAST_CPU_SECONDS: Final = 0.05
"""A shorter step counts as this long, because its CPU time is mostly other clients'."""

LARGE_PUT_SECONDS: Final = 1.0
"""The longest put of another client during the steps of the suite large."""

CLEAR_LOSS_OF_LOAD: Final = 0.85
"""A load is clearly slower than in the baseline if it is below this share of its rate
in every round.  Single rounds of equal installations differ by more than that."""

CLEAR_LOSS_OF_MEAN: Final = 0.93
"""All loads together are clearly slower than in the baseline if the geometric mean of
their ratios is below this."""

LEAST_ROUNDS: Final = 3
"""The fewest paired rounds from which a load is judged against the baseline."""


@frozen(slots=True)
class Goal:
    """
    A bound on a ratio or a difference, with the value that was measured.

    @ivar measured: None if one of the two figures is missing or invalid.
    @ivar is_upper_bound: whether the value must be at most `bound`, not at least.
    """

    what: str
    measured: float | None
    bound: float
    is_upper_bound: bool = False

    @property
    def verdict(self) -> str:
        """`met`, `missed` or `not measured`."""
        if self.measured is None:
            return "not measured"
        if self.is_upper_bound:
            return "met" if self.measured <= self.bound else "missed"
        return "met" if self.measured >= self.bound else "missed"


def goals(results: Results, settings: Settings) -> list[Goal]:
    """The goals of the suites in `settings`, with their figures from `results`."""
    return [
        *_rates(results),
        *_growth(results, settings),
        *_http_costs(results, settings),
        *_client(results, settings),
        *_memory(results, settings),
        *_cliffs(results, settings),
        *_idle(results, settings),
        *_floods(results),
        *_expiry(results, settings),
        *_failures(results, settings),
        *_large(results, settings),
    ]


def summary(judged: Sequence[Goal]) -> str:
    """Say how many of the goals `judged` are met."""
    return f"{sum(goal.verdict == 'met' for goal in judged)} of {len(judged)} met"


def clear_losses(results: Results) -> list[str]:
    """Describe each loss against the baseline that is too large to be noise."""
    losses, medians = [], []
    for measured in _points(results):
        suite, label = measured[0].suite, measured[0].point.label
        for ours, baseline in BASELINES.items():
            paired = of(measured, ours, label), of(measured, baseline, label)
            ratios = ratios_by_round(*paired)
            if len(ratios) >= LEAST_ROUNDS:
                medians.append(statistics.median(ratios))
                if max(ratios) < CLEAR_LOSS_OF_LOAD:
                    losses.append(f"{suite}: {label}: {medians[-1]:.2f} of {baseline}")
    if medians and (mean := statistics.geometric_mean(medians)) < CLEAR_LOSS_OF_MEAN:
        losses.append(f"all loads: {mean:.2f} of the baseline")
    return losses


def _points(results: Results) -> list[list[Measurement]]:
    """Group the measurements of all systems and rounds by their suite and point."""
    by_point: dict[tuple[str, str], list[Measurement]] = {}
    for one in results.measurements:
        by_point.setdefault((one.suite, one.point.label), []).append(one)
    return list(by_point.values())


def _rate_goal(
    measured: list[Measurement], ours: str, theirs: str, bound: float
) -> Goal:
    label = measured[0].point.label
    found = ratio(of(measured, ours, label), of(measured, theirs, label))
    return Goal(f"{measured[0].suite}: {label}: rate / {theirs}", found, bound)


def _rates(results: Results) -> Iterator[Goal]:
    ours, etcd = KvdbGrpc.name, EtcdGrpc.name
    if table := [one for one in results.measurements if one.suite == "tls"]:
        mean = mean_ratio(table, ours, etcd)
        yield Goal(f"tls: geometric mean: rate / {etcd}", mean, MEAN_RATE)
    for measured in _points(results):
        if measured[0].suite in ("tls", "small-pages"):
            yield _rate_goal(measured, ours, etcd, _least_rate(measured[0].point.load))


def _least_rate(load: Load) -> float:
    if load.kind is Kind.PAGE:
        return PAGE_RATE
    callers = load.callers or load.connections
    return LONE_CALLER_RATE if callers == 1 else EVERY_RATE


def _growth(results: Results, settings: Settings) -> Iterator[Goal]:
    if counts.SUITE not in settings.suites:
        return
    few, many = counts.sizes(settings.long_keys)
    for kind, name in counts.REQUESTS.items():
        growth = _quotient(
            median_cost(results.costs, KvdbGrpc.name, counts.row_name(kind, many)),
            median_cost(results.costs, KvdbGrpc.name, counts.row_name(kind, few)),
        )
        what = f"{counts.SUITE}: {name}: CPU time of {many:,} keys / {few:,} keys"
        yield Goal(what, growth, COUNT_GROWTH, is_upper_bound=True)


def _http_costs(results: Results, settings: Settings) -> Iterator[Goal]:
    if http_costs.SUITE not in settings.suites:
        return
    for name, shape in http_costs.SHAPES.items():
        if shape.goal is not None:
            found = median_cost(results.costs, http_costs.RATIO, name)
            what = f"{http_costs.SUITE}: {name}: CPU time / {shape.bare}"
            yield Goal(what, found, shape.goal, is_upper_bound=True)


def _client(results: Results, settings: Settings) -> Iterator[Goal]:
    if python_client.SUITE not in settings.suites:
        return
    for client, call in (
        (python_client.BLOCKING, "get"),
        (python_client.ASYNCIO, "get"),
        (python_client.BLOCKING, python_client.WHOLE_PROGRAM),
    ):
        row = python_client.row_name(call)
        found = _quotient(
            median_cost(results.costs, client, row),
            median_cost(results.costs, python_client.STANDARD, row),
        )
        what = f"{python_client.SUITE}: {client} {row} / {python_client.STANDARD}"
        yield Goal(what, found, CLIENT_CPU, is_upper_bound=True)


def _memory(results: Results, settings: Settings) -> Iterator[Goal]:
    if "memory" not in settings.suites:
        return
    row = footprint.resident_row_name(settings.memory_keys)
    share = _quotient(
        median_cost(results.costs, KvdbGrpc.name, row),
        median_cost(results.costs, EtcdGrpc.name, row),
    )
    yield Goal(f"memory: {row} / {EtcdGrpc.name}", share, MEMORY, is_upper_bound=True)


def _idle(results: Results, settings: Settings) -> Iterator[Goal]:
    if idle.SUITE not in settings.suites:
        return
    for system in (KvdbGrpc.name, Kvdb.name):
        for what, bound in IDLE_BOUNDS.items():
            row = idle.row_name(what, max(settings.idle_clients))
            found = median_cost(results.costs, system, row)
            if what == idle.CPU:
                found = _quotient(found, median_cost(results.costs, EtcdGrpc.name, row))
                row += f" / {EtcdGrpc.name}"
            yield Goal(f"idle, {system}: {row}", found, bound, is_upper_bound=True)


def _cliffs(results: Results, settings: Settings) -> Iterator[Goal]:
    # The goals are for one member that serves nobody else.
    is_as_set = settings.cliff_members == 1 and not settings.probe
    if pieces.SUITE not in settings.suites or not is_as_set:
        return
    ours, etcd = KvdbGrpc.name, EtcdGrpc.name
    for name in settings.pieces:
        found = pieces.multiple(results.timings, name, ours, etcd)
        what = f"{pieces.SUITE}: {name}: time / {etcd}"
        yield Goal(what, found, pieces.PIECES[name].goal, is_upper_bound=True)
    if settings.pieces == tuple(pieces.PIECES):
        mean = pieces.mean_multiple(results.timings, settings.pieces, ours, etcd)
        what = f"{pieces.SUITE}: geometric mean: time / {etcd}"
        yield Goal(what, mean, pieces.MEAN_GOAL, is_upper_bound=True)


def _floods(results: Results) -> Iterator[Goal]:
    for one in results.floods:
        if one.system not in (Kvdb.name, KvdbGrpc.name):
            continue
        seconds = ended = percent = None
        if (found := one.figures) is not None:
            ended, percent = found.sessions_ended, 100 * found.success_share
            seconds = found.recovery_seconds
            if seconds is None:
                seconds = found.observed_seconds  # a lower bound, and above the goal
        what = f"{one.label}: seconds until normal"
        yield Goal(what, seconds, FLOOD_RECOVERY_SECONDS, is_upper_bound=True)
        yield Goal(f"{one.label}: sessions ended", ended, 0, is_upper_bound=True)
        what = f"{one.label}: successful puts, % of the capacity"
        yield Goal(what, percent, FLOOD_SUCCESS_PERCENT)


def _expiry(results: Results, settings: Settings) -> Iterator[Goal]:
    if expiry.SUITE in settings.suites:
        found = median_cost(results.costs, Kvdb.name, expiry.LATENESS)
        what = f"{expiry.SUITE}: {expiry.LATENESS}, seconds"
        yield Goal(what, found, LOCK_LATE_SECONDS, is_upper_bound=True)


def _failures(results: Results, settings: Settings) -> Iterator[Goal]:
    if cells.SUITE not in settings.suites:
        return
    percent = {(one.cell, one.system): one.failed_percent for one in results.outcomes}
    for cell in settings.cells:
        ours = percent.get((cell, KvdbGrpc.name))
        theirs = percent.get((cell, EtcdGrpc.name))
        extra = None if ours is None or theirs is None else ours - theirs
        what = f"{cells.SUITE}: {cell}: % of requests failed, minus {EtcdGrpc.name}"
        yield Goal(what, extra, EXTRA_FAILURES, is_upper_bound=True)


def _quotient(dividend: float | None, divisor: float | None) -> float | None:
    return dividend / divisor if dividend is not None and divisor else None


def _large(results: Results, settings: Settings) -> Iterator[Goal]:
    if large.SUITE not in settings.suites:
        return
    columns = [large.column(data) for data in large.sizes(settings)]

    def figures(*rows: str) -> list[float]:
        """The figures of `rows` at both sizes, or none if one is missing."""
        found = [median_cost(results.costs, name, r) for r in rows for name in columns]
        return [] if None in found else [value or 0 for value in found]

    steps = (large.START, *settings.steps)
    for step in steps:
        found = figures(f"{step}: {large.CPU}")
        growth = found[1] / max(found[0], LEAST_CPU_SECONDS) if found else None
        what = f"large: {step}: growth of the CPU time"
        yield Goal(what, growth, LARGE_GROWTH, True)
    for what, rows, bound in (
        ("MiB of memory", [f"{step}: {large.MEMORY}" for step in steps], MEMORY_MIB),
        (
            "seconds of the longest put",
            [f"{step}: {large.LONGEST_PUT}" for step in settings.steps],
            LARGE_PUT_SECONDS,
        ),
        *((r, [r], 0) for r in (large.FAILED_PUTS, large.LOST_LEASES, large.ELECTIONS)),
    ):
        yield Goal(f"large: {what}", max(figures(*rows), default=None), bound, True)
