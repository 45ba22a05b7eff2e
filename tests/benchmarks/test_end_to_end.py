"""The whole program, with systems that are quick to measure."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from benchmarks import option_cost, wrk
from benchmarks.goload import BUILD_SECONDS, ETCD_CLIENT
from benchmarks.large.small_members import PHASES
from benchmarks.load import Kind, Load
from tests.benchmarks.command import benchmarks
from tests.support import ROOT
from tests.support.processes import PATIENCE


@pytest.mark.slow
@pytest.mark.skipif(wrk.absence() is not None, reason=wrk.absence() or "wrk is here")
def test_the_suite_scale_is_valid_and_leaves_no_data(tmp_path: Path) -> None:
    output, data = tmp_path / "output", tmp_path / "data"
    data.mkdir()
    done = benchmarks(
        *("--quick", "--systems", "kvdb", "--suites", "scale"),
        *("--sizes", "1", "--scale-keys", "1000"),
        *("--output", str(output), "--data-dir", str(data)),
        seconds=2 * PATIENCE,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    results = json.loads((output / "results.json").read_text())
    assert results["machine"]["kernel"]
    assert len(results["measurements"]) == 3
    assert "get, 1,000 keys" in (output / "results.md").read_text()
    assert not list(data.iterdir())


@pytest.mark.slow
def test_the_suite_large_takes_every_step_and_leaves_no_data(tmp_path: Path) -> None:
    output, data = tmp_path / "output", tmp_path / "data"
    data.mkdir()
    done = benchmarks(
        *("--suites", "large", "--large-keys", "5000"),
        *("--systems", "kvdb-grpc,etcd-grpc"),
        *("--output", str(output), "--data-dir", str(data)),
        seconds=4 * PATIENCE,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    goals = json.loads((output / "results.json").read_text())["goals"]
    assert goals
    assert [goal["what"] for goal in goals if goal["measured"] is None] == []
    assert not list(data.iterdir())


@pytest.mark.slow
def test_small_members_are_measured_in_every_phase(tmp_path: Path) -> None:
    if not (shutil.which("go") and shutil.which("rclone") and ETCD_CLIENT.is_dir()):
        pytest.skip("Go, rclone or etcd's client for Go is not installed")
    output, data = tmp_path / "output", tmp_path / "data"
    data.mkdir()
    done = benchmarks(
        *("--suites", "small-members", "--systems", "kvdb-grpc"),
        *("--memory-keys", "2000", "--output", str(output), "--data-dir", str(data)),
        seconds=BUILD_SECONDS + 4 * PATIENCE,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    costs = json.loads((output / "results.json").read_text())["costs"]
    assert [cost["what"] for cost in costs if cost["value"] > 0] == 2 * list(PHASES)
    assert not list(data.iterdir())


@pytest.mark.slow
def test_the_suite_expiry_measures_every_figure(tmp_path: Path) -> None:
    if not (shutil.which("go") and shutil.which("wrk") and ETCD_CLIENT.is_dir()):
        pytest.skip("Go, wrk or etcd's client for Go is not installed")
    done = benchmarks(
        *("--quick", "--suites", "expiry", "--systems", "kvdb,kvdb-grpc"),
        *("--burst-keys", "300", "--output", str(tmp_path)),
        seconds=BUILD_SECONDS + 2 * PATIENCE,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    results = json.loads((tmp_path / "results.json").read_text())
    assert len(results["measurements"]) == len(results["costs"]) == 3
    assert results["goals"][-1]["measured"] > 0


def test_the_suite_large_refuses_a_disk_that_is_too_small(tmp_path: Path) -> None:
    done = benchmarks(
        *("--suites", "large", "--large-keys", str(10**13)),
        *("--output", str(tmp_path), "--data-dir", str(tmp_path)),
    )
    assert (done.returncode, "GB are free" in done.stdout) == (2, True)


@pytest.mark.slow
def test_every_load_with_a_goal_is_valid_on_kvdb(tmp_path: Path) -> None:
    if not (shutil.which("go") and shutil.which("wrk") and ETCD_CLIENT.is_dir()):
        pytest.skip("Go, wrk or etcd's client for Go is not installed")
    status = subprocess.run(
        [
            *(sys.executable, "-m", "benchmarks", "--quick"),
            *("--systems", "kvdb-grpc", "--output", str(tmp_path)),
        ],
        cwd=ROOT,
        check=False,
        timeout=BUILD_SECONDS + 4 * PATIENCE,
    ).returncode
    assert status == 0  # any failed request or missing event makes it 1
    results = json.loads((tmp_path / "results.json").read_text())
    assert len({one["point"]["label"] for one in results["measurements"]}) == 16
    assert len(results["goals"]) == 79
    # Only these goals can be judged without etcd.
    judged = [goal["what"] for goal in results["goals"] if goal["measured"] is not None]
    suites = Counter(what.partition(":")[0] for what in judged)
    assert suites == {
        "counts": 2,
        "http-costs": 9,
        "client": 3,
        "flood": 3,
        "idle, kvdb": 2,
        "idle, kvdb-grpc": 2,
    }


@pytest.mark.slow
def test_the_load_with_tls_and_a_token_is_valid_on_kvdb(tmp_path: Path) -> None:
    if not (shutil.which("go") and shutil.which("wrk") and ETCD_CLIENT.is_dir()):
        pytest.skip("Go, wrk or etcd's client for Go is not installed")
    done = benchmarks(
        *("--quick", "--suites", "http", "--systems", "kvdb"),
        *("--output", str(tmp_path)),
        seconds=BUILD_SECONDS + PATIENCE,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    results = json.loads((tmp_path / "results.json").read_text())
    assert len(results["measurements"]) == 4


def test_errors_are_one_line(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    done = benchmarks("--quick", "--output", str(file / "below"))
    assert done.returncode == 2
    (line,) = done.stdout.splitlines()
    assert line.startswith("error: ")
    assert not done.stderr


@pytest.mark.slow
@pytest.mark.skipif(wrk.absence() is not None, reason=wrk.absence() or "wrk is here")
def test_the_cost_of_an_option_is_measured_with_that_option(tmp_path: Path) -> None:
    options = ["--backup-url", str(tmp_path / "backups/{name}")]
    result = option_cost.measure(tmp_path, options, Load(Kind.PUT, 4, 16, 100), 1)
    assert result.rate > 0 and result.cpu > 0
    assert list(tmp_path.glob("backups/kvdb-*/**/log/*"))
