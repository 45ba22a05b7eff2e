"""The suite flood: its options, its table and goals, and a run on real members."""

from __future__ import annotations

import json
import os
import shutil

import pytest
from attrs import evolve

from benchmarks import report
from benchmarks.__main__ import parse
from benchmarks.flood.figures import Flood, FloodFigures
from benchmarks.goals import goals
from benchmarks.goload import BUILD_SECONDS, ETCD_CLIENT
from benchmarks.rounds import Results
from tests.benchmarks.command import benchmarks
from tests.support.processes import PATIENCE

RECOVERED = FloodFigures(
    capacity=4000,
    offered_rate=7600,
    success_rate=2000,
    refusals=70_000,
    recovery_seconds=0,
    observed_seconds=3,
    client_cpus=0.5,
    sessions_ended=0,
)
COLLAPSED = evolve(
    RECOVERED,
    success_rate=0,
    refusals=0,
    recovery_seconds=None,
    observed_seconds=60,
    sessions_ended=20,
)
RESULTS = Results(
    floods=[
        Flood("kvdb-grpc", 2.0, RECOVERED),
        Flood("kvdb", 2.0, COLLAPSED),
        Flood("etcd-grpc", 2.0, RECOVERED),
        Flood("kvdb", 1.5, failure="a member has ended"),
    ]
)


def test_a_collapse_is_a_result_and_a_failure_is_not():
    floods, problems = report.tables(RESULTS)
    assert [row[2:8] for row in floods.rows[:2]] == [
        ["4,000", "1.90", "0", "0", "50%", "70,000"],
        ["4,000", "1.90", "over 60", "20", "0%", "0"],
    ]
    assert problems.rows == [
        ["flood: 1.5 times the capacity: kvdb", "a member has ended"]
    ]


def test_each_flood_of_kvdb_has_three_goals():
    verdicts = [goal.verdict for goal in goals(RESULTS, parse(["--suites", "flood"]))]
    assert verdicts == 3 * ["met"] + 3 * ["missed"] + 3 * ["not measured"]


@pytest.mark.parametrize(
    "option",
    [
        "--flood-factors=0",
        "--flood-factors=2,inf",
        "--flood-seconds=2",
        "--flood-etcd-percent=101",
    ],
)
def test_a_flood_that_cannot_be_measured_is_refused(option, capsys):
    with pytest.raises(SystemExit):
        parse([option])
    assert option.partition("=")[0] in capsys.readouterr().err.splitlines()[-1]


@pytest.mark.skipif(
    not (all(map(shutil.which, ("go", "wrk", "etcd"))) and ETCD_CLIENT.is_dir()),
    reason="Go, wrk, etcd or etcd's client for Go is not installed",
)
@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="it needs two CPUs")
@pytest.mark.parametrize("system", ["kvdb", "etcd-grpc"])
def test_a_short_flood_is_valid(system, tmp_path):
    # test_end_to_end.py floods kvdb over gRPC.
    done = benchmarks(
        *("--quick", "--suites", "flood", "--systems", system),
        *("--output", str(tmp_path)),
        seconds=BUILD_SECONDS + 2 * PATIENCE,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    (flood,) = json.loads((tmp_path / "results.json").read_text())["floods"]
    # Whether the client reaches twice the capacity depends on the load of the machine.
    figures = flood["figures"]
    assert 0 < figures["offered_rate"] <= 2 * figures["capacity"] + 1
    assert "refusals" in (tmp_path / "results.md").read_text()
