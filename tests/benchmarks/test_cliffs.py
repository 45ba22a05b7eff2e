"""The suite cliffs: its choice of pieces, its figures, and runs on real members."""

from __future__ import annotations

import io
import json
import shutil

import pytest
from rich.console import Console

from benchmarks import report
from benchmarks.__main__ import parse
from benchmarks.cliffs import suite
from benchmarks.cliffs.pieces import PIECES, Piece, Timing, with_prerequisites
from benchmarks.goals import goals
from benchmarks.goload import BUILD_SECONDS, ETCD_CLIENT, Goload
from benchmarks.progress import Progress
from benchmarks.rounds import Results
from benchmarks.run import Run
from benchmarks.systems.kvdb import KvdbGrpc
from tests.benchmarks.command import benchmarks
from tests.support.processes import PATIENCE

needs_clients = pytest.mark.skipif(
    not (shutil.which("go") and shutil.which("wrk") and ETCD_CLIENT.is_dir()),
    reason="Go, wrk or etcd's client for Go is not installed",
)


def timed(**multiples):
    """Results in which etcd takes a second for each piece, and kvdb as given."""
    timings = []
    for name in PIECES:
        seconds = multiples.get(name, 1.0)
        failure = "wrong value" if seconds is None else None
        timings.append(Timing(name, "kvdb-grpc", seconds, seconds, failure=failure))
        timings.append(Timing(name, "etcd-grpc", 1.0, 0.5))
    return Results(timings=timings)


def verdicts(results, *arguments):
    found = goals(results, parse(["--suites", "cliffs", *arguments]))
    return {goal.what.split(": ")[1]: goal.verdict for goal in found}


def test_a_piece_runs_after_all_that_it_needs():
    chosen = with_prerequisites(["json-lists", "compact"])
    names = [piece.name for piece in chosen]
    assert names == ["load", "rewrite", "compact", "json-puts", "json-lists"]
    order = list(PIECES)
    for piece in PIECES.values():
        assert piece.needs in (None, *order[: order.index(piece.name)])


def test_each_piece_has_its_own_goal():
    found = verdicts(timed(snapshot=9.0, compact=2.5, walk=2.5, replay=3.5))
    missed = [name for name, verdict in found.items() if verdict != "met"]
    assert missed == ["replay", "compact"]
    everywhere = verdicts(timed(**dict.fromkeys(PIECES, 1.3)))
    assert everywhere.pop("geometric mean") == "missed"
    assert set(everywhere.values()) == {"met"}


def test_goals_are_only_for_the_conditions_that_they_were_set_for():
    assert verdicts(timed(), "--pieces", "hash") == {"hash": "met"}
    assert verdicts(timed(), "--probe") == {}
    assert verdicts(timed(), "--cliff-members", "3") == {}


def test_a_failed_piece_has_no_multiple_and_leaves_no_mean():
    results = timed(load=2.0, walk=None)
    times, _, problems = report.tables(results)
    rows = {row[0]: row[1:] for row in times.rows}
    assert rows["load"] == ["2.00", "1.00", "2.00", "2.00", "0.5"]
    assert rows["walk"] == ["failed", "1.00", "–", "failed", "0.5"]
    assert rows["geometric mean"][2] == "–"
    assert problems.rows == [["walk: kvdb-grpc", "wrong value"]]
    found = verdicts(results)
    assert found["walk"] == found["geometric mean"] == "not measured"


@needs_clients
def test_every_piece_is_valid_on_kvdb_while_the_probe_writes(tmp_path):
    done = benchmarks(
        *("--quick", "--suites", "cliffs", "--systems", "kvdb-grpc", "--probe"),
        *("--cliff-keys", "1234", "--output", str(tmp_path)),
        seconds=BUILD_SECONDS + 2 * PATIENCE,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    timings = json.loads((tmp_path / "results.json").read_text())["timings"]
    assert [one["piece"] for one in timings] == list(PIECES)
    for one in timings:
        # Linux may add a running thread's CPU time only at its next tick, in 10 ms.
        assert one["cpu_seconds"] > 0 or one["seconds"] < 0.01, one
        assert one["waits"]["puts"], one
    assert any(one["cpu_seconds"] > 0 for one in timings)
    assert "longest ms" in (tmp_path / "results.md").read_text()


@needs_clients
def test_a_wrong_result_fails_the_piece_and_those_that_need_it(tmp_path, monkeypatch):
    # Without the piece load, the store lacks the keys that read-all expects.
    pieces = [Piece("read-all"), Piece("walk", "read-all"), Piece("status")]
    monkeypatch.setattr(suite, "with_prerequisites", lambda _: pieces)
    settings = parse(["--quick", "--data-dir", str(tmp_path)])
    run = Run(settings, Goload(tmp_path), Progress(Console(file=io.StringIO())))
    run.available[KvdbGrpc.name] = KvdbGrpc
    suite.cliffs(run)
    assert [(one.seconds is None, one.failure) for one in run.results.timings] == [
        (True, "wrong number of keys: 0 instead of 2000"),
        (True, "read-all failed: wrong number of keys: 0 instead of 2000"),
        (False, None),
    ]
