"""
Writes results as tables, on the terminal and in Markdown, and as JSON.
"""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from attrs import asdict, define, field
from rich import box
from rich.console import Console
from rich.table import Table as RichTable

from benchmarks.cliffs.pieces import Timing, mean_multiple, multiple
from benchmarks.flood.figures import BYSTANDERS, Flood
from benchmarks.goals import Goal, summary
from benchmarks.rounds import (
    Cost,
    Measurement,
    Results,
    mean_ratio,
    median,
    of,
    rate,
    ratio,
    ratios_by_round,
)
from benchmarks.slow.cells import Outcome
from benchmarks.slow.client import Call
from benchmarks.slow.timing import LABELS

OURS: Final = "kvdb"
OURS_OVER_GRPC: Final = "kvdb-grpc"
ETCD: Final = "etcd-grpc"
NOTHING: Final = "–"
SUITES_WITH_MEAN: Final = ("tls", "tls-open")
"""The suites whose table of ratios ends with the geometric mean of all points."""


@define(slots=True)
class Table:
    """
    @ivar columns: the first is text, the others are numbers.
    """

    title: str
    columns: list[str]
    rows: list[list[str]] = field(factory=list)


def show(table: Table, console: Console) -> None:
    """Print a table on the terminal."""
    shown = RichTable(title=table.title, box=box.SIMPLE, title_justify="left")
    for number, column in enumerate(table.columns):
        shown.add_column(
            column,
            justify="right" if number else "left",
            no_wrap=number > 0,
            overflow="fold",
        )
    for row in table.rows:
        shown.add_row(*row)
    console.print(shown, markup=False)


def markdown(table: Table) -> str:
    """The table in Markdown."""
    lines = [f"### {table.title}", ""]
    ruler = ["---", *(["---:"] * (len(table.columns) - 1))]
    for row in (table.columns, ruler, *table.rows):
        cells = (cell.replace("|", "\\|").replace("\n", " ") for cell in row)
        lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines) + "\n"


def tables(results: Results, goals: Sequence[Goal] = ()) -> list[Table]:
    """All tables, in the order of the measurements, and last that of the goals."""
    found = []
    for suite in dict.fromkeys(m.suite for m in results.measurements):
        measured = [m for m in results.measurements if m.suite == suite]
        found.append(_details(suite, measured))
        ratios = _ratios(suite, measured)
        if ratios.rows:
            found.append(ratios)
    for suite in dict.fromkeys(cost.suite for cost in results.costs):
        costs = [cost for cost in results.costs if cost.suite == suite]
        found.append(_costs(suite, costs))
    if results.timings:
        found += [_times(results.timings), _peaks(results.timings)]
    if any(timing.waits for timing in results.timings):
        found.append(_waits(results.timings))
    if (floods := _floods(results.floods)).rows:
        found.append(floods)
    if outcomes := [one for one in results.outcomes if one.problem is None]:
        found.append(_outcomes(outcomes))
    if (latencies := _latencies(outcomes)).rows:
        found.append(latencies)
    problems = _problems(results)
    if problems.rows:
        found.append(problems)
    if goals:
        found.append(_goals(goals))
    return found


def _goals(goals: Sequence[Goal]) -> Table:
    columns = ["figure", "measured", "goal", "verdict"]
    table = Table(f"goals: {summary(goals)}", columns)
    for goal in goals:
        bound = f"{'at most' if goal.is_upper_bound else 'at least'} {goal.bound:g}"
        table.rows.append([goal.what, _number(goal.measured), bound, goal.verdict])
    return table


def _labels(measured: Iterable[Measurement]) -> list[str]:
    return list(dict.fromkeys(m.point.label for m in measured))


def _systems(measured: Iterable[Measurement | Cost | Timing]) -> list[str]:
    return list(dict.fromkeys(m.system for m in measured))


def _details(suite: str, measured: list[Measurement]) -> Table:
    columns = ["point", "system", "rounds", "requests/s"]
    columns += ["p50 ms", "p90 ms", "p99 ms", "max ms", "CPU µs", "client CPU"]
    table = Table(f"{suite}: medians over rounds", columns)
    for label in _labels(measured):
        for system in _systems(measured):
            one = of(measured, system, label)
            if one:
                table.rows.append([label, system, *_figures(one)])
    return table


def _figures(measured: list[Measurement]) -> list[str]:
    valid = [m for m in measured if m.valid]
    rounds = (
        f"{len(valid)}"
        if len(valid) == len(measured)
        else (f"{len(valid)} of {len(measured)}")
    )
    if not valid:
        return [rounds, "invalid", *([NOTHING] * 6)]
    return [
        rounds,
        _number(median(valid, rate)),
        *(_milliseconds(valid, name) for name in ("p50", "p90", "p99", "max")),
        _cpu(valid),
        _number(median([m for m in valid if _client(m) is not None], _client_share)),
    ]


def _milliseconds(measured: list[Measurement], name: str) -> str:
    def value(measurement: Measurement) -> float:
        assert measurement.figures is not None, "a measurement without figures"
        taken: int = getattr(measurement.figures.latency, name)
        return taken / 1000

    return _number(median(measured, value))


def _cpu(measured: list[Measurement]) -> str:
    """
    The CPU time per request of each process, the busiest first, in microseconds: in
    the program + in the kernel.
    """
    rounds = []
    for measurement in measured:
        assert measurement.figures is not None, "a measurement without figures"
        used = sorted(measurement.usage.values(), key=lambda one: -one.cpu_seconds)
        requests = measurement.figures.requests
        rounds.append(
            [
                (one.user_seconds / requests, one.system_seconds / requests)
                for one in used
            ]
        )
    cells = []
    for processes in zip(*rounds, strict=True):
        user, system = (
            statistics.median(part) * 1e6 for part in zip(*processes, strict=True)
        )
        cells.append(f"{user:,.0f}+{system:,.0f}")
    return ", ".join(cells) or NOTHING


def _client(measurement: Measurement) -> float | None:
    return measurement.figures.client_cpu_seconds if measurement.figures else None


def _client_share(measurement: Measurement) -> float:
    """The mean number of CPUs used by the client."""
    assert measurement.figures is not None, "a measurement without figures"
    return (_client(measurement) or 0.0) / measurement.figures.seconds


def _ratios(suite: str, measured: list[Measurement]) -> Table:
    """The ratios of kvdb's rates to those of the other systems."""
    systems = _systems(measured)
    ours_is = OURS if OURS in systems else OURS_OVER_GRPC
    others = [system for system in systems if system != ours_is]
    table = Table(
        f"{suite}: ratio of the median requests/s (lowest to highest of single rounds)",
        ["point", *(f"{ours_is} / {system}" for system in others)],
    )
    for label in _labels(measured):
        ours = of(measured, ours_is, label)
        cells = [_ratio(ours, of(measured, system, label)) for system in others]
        if any(cell != NOTHING for cell in cells):
            table.rows.append([label, *cells])
    if table.rows and suite in SUITES_WITH_MEAN:
        means = (mean_ratio(measured, ours_is, system) for system in others)
        table.rows.append(["geometric mean", *map(_number, means)])
    return table


def _ratio(ours: list[Measurement], theirs: list[Measurement]) -> str:
    """Format the ratio of two medians, with the range of the ratios within rounds."""
    text = _number(ratio(ours, theirs))
    singles = ratios_by_round(ours, theirs)
    if len(singles) > 1:
        text += f" ({_number(min(singles))} to {_number(max(singles))})"
    return text


def _costs(suite: str, costs: list[Cost]) -> Table:
    systems = _systems(costs)
    ours = OURS if OURS in systems else OURS_OVER_GRPC
    others = [system for system in systems if system != ours] if ours in systems else []
    table = Table(
        f"{suite}: median (worst of n)",
        ["what", *systems, *(f"{ours} / {system}" for system in others)],
    )
    for what in dict.fromkeys(cost.what for cost in costs):
        row = [what]
        values: dict[str, list[float]] = {}
        for system in systems:
            found = [c for c in costs if c.what == what and c.system == system]
            values[system] = [c.value for c in found if c.value is not None]
            unit = found[0].unit if found else ""
            failed = any(c.value is None for c in found)
            row.append(_cost(values[system], unit, failed=failed))
        for system in others:
            mine, theirs = values.get(ours), values[system]
            both = bool(mine and theirs and statistics.median(theirs))
            row.append(
                _number(statistics.median(mine or [0]) / statistics.median(theirs))
                if both
                else NOTHING
            )
        table.rows.append(row)
    return table


def _cost(values: list[float], unit: str, *, failed: bool) -> str:
    if not values:
        return "failed" if failed else NOTHING
    said = f"{_number(statistics.median(values))} {unit}".strip()
    if len(values) > 1:
        said += f" ({_number(max(values))} of {len(values)})"
    return said + (", then failed" if failed else "")


def _by_piece(timings: list[Timing]) -> dict[str, list[Timing]]:
    """The timings of each piece, in the order of `_systems`, with gaps filled."""
    found = {(one.piece, one.system): one for one in timings}
    return {
        piece: [
            found.get((piece, system), Timing(piece, system))
            for system in _systems(timings)
        ]
        for piece in dict.fromkeys(one.piece for one in timings)
    }


def _times(timings: list[Timing]) -> Table:
    systems = _systems(timings)
    # With --baseline, both installations of kvdb are compared with etcd.
    compared = [one for one in systems if one != ETCD] if ETCD in systems else []
    # Headings of two lines leave room for the pieces' names on a narrow terminal.
    short = {system: system.removesuffix("-grpc") for system in systems}
    columns = ["piece", *(f"{short[system]}\ns" for system in systems)]
    columns += [f"{short[system]}\n/ {short[ETCD]}" for system in compared]
    columns += [f"{short[system]}\nCPU s" for system in systems]
    table = Table("cliffs: elapsed time, and CPU time of all members", columns)
    by_piece = _by_piece(timings)
    for piece, row in by_piece.items():
        elapsed = ["failed" if one.failure else _number(one.seconds) for one in row]
        multiples = [_number(multiple(timings, piece, one, ETCD)) for one in compared]
        cpu = ["failed" if one.failure else _number(one.cpu_seconds) for one in row]
        table.rows.append([piece, *elapsed, *multiples, *cpu])
    if compared:
        means = [_number(mean_multiple(timings, by_piece, s, ETCD)) for s in compared]
        blanks = [""] * len(systems)
        table.rows.append(["geometric mean", *blanks, *means, *blanks])
    return table


def _peaks(timings: list[Timing]) -> Table:
    columns = ["piece", *(f"{system} MB" for system in _systems(timings))]
    table = Table("cliffs: peak resident memory of the largest member", columns)
    for piece, row in _by_piece(timings).items():
        peaks = (one.peak_bytes and one.peak_bytes / 1e6 for one in row)
        table.rows.append([piece, *map(_number, peaks)])
    return table


def _waits(timings: list[Timing]) -> Table:
    columns = ["piece", "system", "puts", "failed", "median ms", "p99 ms", "longest ms"]
    table = Table("cliffs: small puts of another client during each piece", columns)
    for one in timings:
        if (waits := one.waits) is not None:
            row = [one.piece, one.system, f"{waits.puts:,}", f"{waits.failed:,}"]
            taken = (waits.latency.p50, waits.latency.p99, waits.latency.max)
            table.rows.append([*row, *(_number(each / 1000) for each in taken)])
    return table


def _floods(floods: list[Flood]) -> Table:
    columns = ["system", "factor", "capacity\nputs/s", "offered\n/ capacity"]
    columns += ["normal\nafter s", f"sessions\nended of {BYSTANDERS}"]
    columns += ["successful\n/ capacity", "refusals", "client\nCPU"]
    table = Table("flood: puts beyond the capacity, and then half of it", columns)
    for one in floods:
        if (figures := one.figures) is not None:
            row = [one.system, f"{one.factor:g}", _number(figures.capacity)]
            row.append(_number(figures.offered_rate / figures.capacity))
            row += [figures.recovery_text, str(figures.sessions_ended)]
            row += [f"{figures.success_share:.0%}", f"{figures.refusals:,}"]
            table.rows.append([*row, f"{figures.client_cpus:.2f}"])
    return table


def _latencies(outcomes: list[Outcome]) -> Table:
    table = Table(
        "slow: latency of one request at a time",
        ["cell", "request", "system", "median ms", "99% ms"],
    )
    for label in LABELS:
        for one in outcomes:
            if latency := one.latencies.get(label):
                taken = (_number(each / 1000) for each in (latency.p50, latency.p99))
                table.rows.append([one.cell, label, one.system, *taken])
    return table


def _outcomes(outcomes: list[Outcome]) -> Table:
    columns = ["cell", "system", "requests", "failed %", "elections"]
    table = Table(
        "slow: failures, and the median (maximum) latency of successful requests",
        [*columns, *(f"{call.value} ms" for call in Call)],
    )
    for one in outcomes:
        row = [one.cell, one.system, f"{one.requests:,}"]
        row += [_number(one.failed_percent), str(one.elections)]
        for call in Call:
            if latency := one.latencies.get(call.value):
                p50, longest = _number(latency.p50 / 1000), _number(latency.max / 1000)
                row.append(f"{p50} ({longest})")
            else:
                row.append(NOTHING)
        table.rows.append(row)
    return table


def _problems(results: Results) -> Table:
    table = Table("invalid measurements", ["what", "why"])
    for measured in results.measurements:
        if not measured.valid:
            what = f"{measured.point.label}: {measured.system}, round {measured.round}"
            table.rows.append([what, str(measured.problem)])
    for cost in results.costs:
        if cost.value is None:
            table.rows.append([f"{cost.what}: {cost.system}", str(cost.failure)])
    for timing in results.timings:
        if timing.failure is not None:
            table.rows.append([f"{timing.piece}: {timing.system}", timing.failure])
    for flood in results.floods:
        if flood.failure is not None:
            table.rows.append([flood.label, flood.failure])
    for outcome in results.outcomes:
        if outcome.problem is not None:
            table.rows.append([f"{outcome.cell}: {outcome.system}", outcome.problem])
    return table


def _number(value: float | None) -> str:
    """Format a number with about three significant digits."""
    if value is None:
        return NOTHING
    if value >= 100 or value == 0:
        return f"{value:,.0f}"
    if value >= 10:
        return f"{value:.1f}"
    return f"{value:.2f}" if value >= 1 else f"{value:.3g}"


def write(
    results: Results,
    goals: Sequence[Goal],
    machine: dict[str, str],
    settings: dict[str, object],
    directory: Path,
) -> None:
    """Write `results.json` and `results.md`."""
    told = {"machine": machine, "settings": settings, **results.as_json()}
    told["goals"] = [{**asdict(goal), "verdict": goal.verdict} for goal in goals]
    (directory / "results.json").write_text(json.dumps(told, indent=1) + "\n")
    lines = ["# Measurements", ""]
    lines += [f"* {name}: {value}" for name, value in machine.items()]
    lines += [f"* skipped: {what}: {why}" for what, why in results.skipped.items()]
    lines += [f"* {note}" for note in results.notes]
    parts = ["\n".join(lines) + "\n", *map(markdown, tables(results, goals))]
    (directory / "results.md").write_text("\n".join(parts))
