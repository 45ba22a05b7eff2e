"""The table of large reads: its rows, its options and its loads."""

from __future__ import annotations

import shutil

import pytest
from attrs import evolve

from benchmarks.flood import large_reads
from benchmarks.flood.large_reads import HEADER, LOADS, Outcome
from benchmarks.goload import ETCD_CLIENT
from benchmarks.process import Failed

WAITS = {"histogram": {"90000": 7, "1250000": 1}, "errors": {}}
OUTCOME = Outcome(
    reads=4000,
    errors={},
    closed_connections=0,
    is_session_kept=True,
    peak_bytes=160 << 20,
    bystander={"renew": {"histogram": {"20000": 1}, "errors": {}}, "page": WAITS},
)


def rows_of(output):
    return [line.strip("| ").split(" | ") for line in output.splitlines()[2:]]


def test_a_row_has_the_slowest_call_of_each_kind():
    assert OUTCOME.columns() == ["4,000", "0", "0", "kept", "160", "0.02", "1.25", "-"]


def test_failures_of_the_load_and_of_the_bystander_are_counted_apart():
    outcome = evolve(
        OUTCOME,
        errors={"reset": 2, "too\nbusy": 3},
        closed_connections=2,
        is_session_kept=False,
        bystander={"renew": WAITS | {"errors": {"EOF": 1}}, "page": WAITS},
    )
    expected = ["5", "2", "lost", "160", "1.25 (1 failed)", "1.25", "too busy"]
    assert outcome.columns()[1:] == expected


@pytest.mark.parametrize("argument", ["--loads=get", "--callers=0", "--seconds=0"])
def test_a_run_that_would_show_nothing_is_refused(argument):
    with pytest.raises(SystemExit, match="2"):
        large_reads.parse([argument])


def test_a_row_that_is_not_measured_sets_the_status(monkeypatch, tmp_path, capsys):
    def measure(cluster, load, callers, seconds):
        assert cluster.twistd == str(tmp_path / "bin" / "twistd")
        assert cluster.member_options(1) == ["--memory", "256"]
        if (load, callers) == ("gets", 2000):
            raise Failed("a member has ended")
        return OUTCOME

    monkeypatch.setattr(large_reads, "measure", measure)
    monkeypatch.setattr(large_reads, "prepare_machine", lambda *_: None)
    assert large_reads.main(["--installation", str(tmp_path)]) == 1
    rows = rows_of(capsys.readouterr().out)
    assert [row[:2] for row in rows] == [
        [load, callers] for load in LOADS for callers in ("200", "2,000")
    ]
    assert rows[1][-1] == "not measured: a member has ended"
    assert {len(row) for row in rows} == {HEADER.count("---")}


@pytest.mark.slow
def test_a_load_is_measured_on_real_members(monkeypatch, capsys):
    if not (shutil.which("go") and ETCD_CLIENT.is_dir()):
        pytest.skip("Go or etcd's client for Go is not installed")
    # Two callers need no more open files than any process has.
    monkeypatch.setattr(large_reads, "prepare_machine", lambda *_: None)
    status = large_reads.main(["--loads=streams", "--callers=2", "--seconds=1"])
    [row] = rows_of(capsys.readouterr().out)
    assert status == 0, row
    assert int(row[6].replace(",", "")) > 0, "no memory was measured"
