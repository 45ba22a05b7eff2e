"""The verdicts on the goals, and the options that select what is compared."""

from __future__ import annotations

import json

import pytest
from attrs import evolve

from benchmarks import counts, footprint, http_costs, report
from benchmarks.__main__ import parse
from benchmarks.goals import clear_losses, goals
from benchmarks.goload import Goload
from benchmarks.latency import Latency
from benchmarks.load import Figures, Kind, Load
from benchmarks.rounds import Cost, Measurement, Point, Results
from benchmarks.settings import SUITES
from benchmarks.systems import SYSTEMS
from benchmarks.systems.etcd import EtcdGrpc, installed_etcd
from benchmarks.systems.kvdb import KvdbGrpc, baseline_of


def rates(suite, kind, by_system, callers=32):
    point = Point(kind.value, Load(kind, 1, 64, 100, callers=callers))
    return [
        Measurement(suite, system, point, 1, Figures(rate, 1.0, Latency(1, 1, 1, 1)))
        for system, rate in by_system.items()
    ]


def verdicts(results, *arguments):
    return [
        (goal.what, goal.measured and round(goal.measured, 2), goal.verdict)
        for goal in goals(results, parse(list(arguments)))
    ]


def test_pages_have_a_higher_goal_than_other_loads():
    results = Results(
        rates("tls", Kind.PUT, {"kvdb-grpc": 70, "etcd-grpc": 100})
        + rates("tls", Kind.PAGE, {"kvdb-grpc": 190, "etcd-grpc": 100})
        + rates("small-pages", Kind.PAGE, {"kvdb-grpc": 200, "etcd-grpc": 100})
        + rates("renewals", Kind.RENEW, {"kvdb-grpc": 69, "etcd-grpc": 100})
    )
    assert verdicts(results, "--suites", "tls,small-pages,renewals") == [
        ("tls: geometric mean: rate / etcd-grpc", 1.15, "missed"),
        ("tls: put: rate / etcd-grpc", 0.7, "met"),
        ("tls: page: rate / etcd-grpc", 1.9, "missed"),
        ("small-pages: page: rate / etcd-grpc", 2.0, "met"),
    ]


def test_a_lone_caller_has_a_higher_goal_than_many_callers():
    results = Results(
        rates("tls", Kind.PUT, {"kvdb-grpc": 84, "etcd-grpc": 100}, callers=1)
        + rates("tls", Kind.GET, {"kvdb-grpc": 180, "etcd-grpc": 100}, callers=1)
    )
    assert verdicts(results, "--suites", "tls") == [
        ("tls: geometric mean: rate / etcd-grpc", 1.23, "met"),
        ("tls: put: rate / etcd-grpc", 0.84, "missed"),
        ("tls: get: rate / etcd-grpc", 1.8, "met"),
    ]


def test_cpu_time_and_memory_have_upper_bounds():
    memory = footprint.resident_row_name(1_000_000)
    values = [
        ("kvdb-grpc", counts.row_name(Kind.PAGE, 100_000), 1.0),
        ("kvdb-grpc", counts.row_name(Kind.PAGE, 1_000_000), 2.0),
        ("kvdb-grpc", counts.row_name(Kind.COUNT, 100_000), 1.0),
        ("kvdb-grpc", counts.row_name(Kind.COUNT, 1_000_000), 10.0),
        ("kvdb-grpc", memory, 150.0),
        ("etcd-grpc", memory, 600.0),
    ]
    costs = [Cost("", what, system, "", 1, value) for system, what, value in values]
    rows = verdicts(Results(costs=costs), "--suites", "counts,memory")
    found = [row[1:] for row in rows]
    assert found == [(2.0, "met"), (10.0, "missed"), (0.25, "met")]


def test_http_requests_and_the_client_have_upper_bounds():
    values = [
        (http_costs.RATIO, "conditional put", 2.5),
        (http_costs.RATIO, "transaction with one condition and one put", 2.5),
        (http_costs.RATIO, "lease renewal", 9.0),
        ("standard library", "get: CPU time", 100.0),
        ("blocking", "get: CPU time", 150.0),
        ("asyncio", "get: CPU time", 160.0),
    ]
    costs = [Cost("", what, system, "", 1, value) for system, what, value in values]
    rows = verdicts(Results(costs=costs), "--suites", "http-costs,client")
    found = [row[1:] for row in rows if row[1] is not None]
    assert found == [(2.5, "missed"), (2.5, "met"), (1.5, "met"), (1.6, "missed")]


@pytest.mark.parametrize("name", ["puts", "grpc", "long-ranges", ""])
def test_an_unknown_suite_is_refused_with_the_list_of_suites(name, capsys):
    with pytest.raises(SystemExit, match="2"):
        parse(["--suites", f"tls,{name}"])
    assert f"{name!r} is not one of {', '.join(SUITES)}" in capsys.readouterr().err


def test_no_goal_is_met_without_both_figures():
    results = Results(rates("tls", Kind.PUT, {"kvdb-grpc": 100}))
    assert [row[1:] for row in verdicts(results)] == [(None, "not measured")] * 67


def test_a_rate_has_a_ratio_to_the_baseline_but_no_goal():
    results = Results(
        rates("http", Kind.PUT, {"kvdb": 90, "baseline": 100, "etcd-grpc": 10})
    )
    assert verdicts(results, "--suites", "http") == []
    _, ratios = report.tables(results)
    assert ratios.rows[0][ratios.columns.index("kvdb / baseline")] == "0.9"


@pytest.mark.parametrize(
    ("puts", "gets", "losses"),
    [
        ([70, 100, 104], [95, 130, 100], []),
        ([80, 84, 70], [130, 120, 140], ["http: put: 0.80 of baseline"]),
        ([90, 90, 101], [92, 86, 90], ["all loads: 0.90 of the baseline"]),
        ([50], [50], []),
    ],
)
def test_only_a_clear_loss_against_the_baseline_counts(puts, gets, losses):
    measured = [
        evolve(one, round=number)
        for kind, ours in ((Kind.PUT, puts), (Kind.GET, gets))
        for number, rate in enumerate(ours, 1)
        for one in rates("http", kind, {"kvdb": rate, "baseline": 100})
    ]
    assert clear_losses(Results(measured)) == losses


def test_the_report_ends_with_the_goals(tmp_path):
    results = Results(rates("small-pages", Kind.PAGE, {"kvdb-grpc": 1, "etcd-grpc": 2}))
    judged = goals(results, parse(["--suites", "small-pages"]))
    report.write(results, judged, {}, {}, tmp_path)
    text = (tmp_path / "results.md").read_text()
    assert "### goals: 0 of 1 met" in text
    assert text.endswith("| 0.5 | at least 2 | missed |\n")
    (goal,) = json.loads((tmp_path / "results.json").read_text())["goals"]
    assert (goal["measured"], goal["verdict"]) == (0.5, "missed")


def test_the_default_is_the_preset_goals_unless_suites_are_named():
    assert parse([]) == parse(["--preset", "goals"])
    assert parse([]).rounds == 5
    assert set(parse([]).suites) < set(parse(["--preset", "performance"]).suites)
    assert parse(["--suites", "scale"]).systems == tuple(SYSTEMS)


def test_a_baseline_starts_the_members_of_its_own_installation(tmp_path, capsys):
    with pytest.raises(SystemExit):
        parse(["--baseline", str(tmp_path)])
    assert "it has no bin/twistd" in capsys.readouterr().err
    twistd = tmp_path / "bin" / "twistd"
    twistd.parent.mkdir()
    twistd.touch()
    kind = baseline_of(KvdbGrpc, parse(["--baseline", str(tmp_path)]).baseline)
    cluster = kind(tmp_path, Goload(tmp_path))
    cluster.prepare()
    assert cluster.name == "baseline-grpc"
    assert {member.process.command[0] for member in cluster.members} == {str(twistd)}


def test_a_missing_etcd_is_reported_with_its_package(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    installed_etcd.cache_clear()
    try:
        assert "apt-get install etcd-server" in EtcdGrpc.absence(Goload(tmp_path))
    finally:
        installed_etcd.cache_clear()
