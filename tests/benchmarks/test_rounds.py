"""Medians, ratios and tables."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest
from attrs import evolve

from benchmarks import report
from benchmarks.__main__ import parse
from benchmarks.attempts import Attempt
from benchmarks.availability import longest_silence
from benchmarks.latency import Latency
from benchmarks.load import Figures, Kind, Load
from benchmarks.rounds import (
    Cost,
    Measurement,
    Point,
    Results,
    median,
    rate,
    ratio,
    ratios_by_round,
)
from benchmarks.run import CLIENT_FAULT, MAX_REPEATS, Run
from benchmarks.settings import SUITES

POINT = Point("put", Load(Kind.PUT, 8, 64, 100))


def measurement(
    system: str, number: int, requests: int, errors: dict[str, int] | None = None
) -> Measurement:
    figures = Figures(requests, 1.0, Latency(100, 200, 300, 400), errors or {})
    return Measurement("scale", system, POINT, number, figures)


def test_the_ratio_follows_from_the_printed_rates() -> None:
    ours = [measurement("kvdb", n, count) for n, count in enumerate((150, 10, 40))]
    theirs = [measurement("etcd", n, count) for n, count in enumerate((50, 20, 16))]
    details, ratios = report.tables(Results(ours + theirs))
    assert [row[3] for row in details.rows] == ["40.0", "20.0"]
    assert ratios.rows == [["put", "2.00 (0.5 to 3.00)"]]  # the rounds: 3, 0.5, 2.5


def test_the_geometric_mean_needs_every_point() -> None:
    def mean(last: Measurement) -> list[str]:
        other = evolve(POINT, label="get")
        measured = [measurement("kvdb", 1, 800), measurement("etcd", 1, 100)]
        measured += [evolve(m, point=other) for m in (measurement("kvdb", 1, 50), last)]
        results = Results([evolve(m, suite="tls") for m in measured])
        return report.tables(results)[1].rows[-1]

    assert mean(measurement("etcd", 1, 100)) == ["geometric mean", "2.00"]
    assert mean(measurement("etcd", 1, 100, {"time-outs": 1})) == [
        "geometric mean",
        "–",
    ]


def test_invalid_measurements_are_ignored() -> None:
    ours = [measurement("kvdb", 1, 100), measurement("kvdb", 2, 900, {"time-outs": 1})]
    theirs = [measurement("etcd", 1, 50), measurement("etcd", 2, 30)]
    assert ratio(ours, theirs) == 100 / 40
    assert ratios_by_round(ours, theirs) == [2]
    assert median(ours, rate) == 100
    assert median(ours[1:], rate) is None
    assert ratio(ours[1:], theirs) is None


@pytest.mark.parametrize(
    ("errors", "is_valid"),
    [
        ([{CLIENT_FAULT: 1}, {}], True),
        ([{CLIENT_FAULT: 1}] * (1 + MAX_REPEATS), False),
        ([{CLIENT_FAULT: 1, "time-outs": 1}], False),
    ],
)
def test_only_the_fault_of_the_go_client_is_repeated(errors, is_valid) -> None:
    system = Mock(usage=dict)
    system.run.side_effect = [measurement("kvdb", 1, 9, one).figures for one in errors]
    run = Run(parse([]), Mock(), Mock())
    assert run.measure("tls", system, POINT, 1).valid == is_valid
    assert system.run.call_count == len(errors)
    assert bool(run.results.notes) == (len(errors) > 1)


def test_options_override_a_preset() -> None:
    settings = parse(["--preset", "performance", "--quick", "--seconds", "4"])
    assert {"tls", "http", "failover"} < set(settings.suites) < set(SUITES)
    assert (settings.rounds, settings.seconds) == (1, 4)


def test_tables() -> None:
    results = Results(
        [
            measurement("kvdb", 1, 100),
            measurement("etcd-http", 1, 50),
            measurement("etcd-http", 2, 50, {"time-outs": 3}),
            Measurement("scale", "kvdb", POINT, 2, None, "kvdb has ended"),
        ],
        [
            Cost("failover", "killed", "kvdb", "ms", 1, 100.0),
            Cost("failover", "killed", "kvdb", "ms", 2, 300.0),
            Cost("failover", "killed", "etcd-http", "ms", 1, 400.0),
            Cost("failover", "back", "etcd-http", "s", 1, None, "it is not"),
        ],
    )
    details, ratios, costs, problems = report.tables(results)
    assert details.rows[0][:4] == ["put", "kvdb", "1 of 2", "100"]
    assert ratios.columns == ["point", "kvdb / etcd-http"]
    assert ratios.rows == [["put", "2.00"]]
    assert costs.rows == [
        ["killed", "200 ms (300 of 2)", "400 ms", "0.5"],
        ["back", "–", "failed", "–"],
    ]
    assert [why for _, why in problems.rows] == [
        "3 time-outs",
        "kvdb has ended",
        "it is not",
    ]
    assert report.markdown(ratios).splitlines()[2:] == [
        "| point | kvdb / etcd-http |",
        "| --- | ---: |",
        "| put | 2.00 |",
    ]
    told = json.loads(json.dumps(results.as_json()))
    assert told["measurements"][0]["point"]["load"]["kind"] == "put"


def test_longest_silence() -> None:
    attempts = [Attempt(0.0, 0.5, 204), Attempt(0.0, 1.2, 204), Attempt(1.3, 1.9, 204)]
    attempts += [Attempt(1.0, 1.6, 503), Attempt(1.0, 2.5, None)]
    assert round(longest_silence(attempts, 1.0), 6) == 0.7
