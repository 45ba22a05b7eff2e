"""The report of skipped tests, in real runs of pytest with this project's conftest."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.skips import ALLOWED, Skip, summary
from tests.support import ROOT
from tests.support.processes import PATIENCE

EVERY_KIND = {
    "test_kinds.py": """
import pytest
from twisted.trial.unittest import SkipTest, SynchronousTestCase

@pytest.fixture
def program(): pytest.skip("by a fixture")
def test_fixture(program): pass

@pytest.mark.skipif(True, reason="by a mark")
def test_mark(): pass

def test_body(): pytest.skip("by the test")

class Trial(SynchronousTestCase):
    def test_trial(self): raise SkipTest("by trial")

@pytest.mark.xfail
def test_expected_failure(): assert False
""",
    "test_module.py": "import pytest; pytest.importorskip('none', reason='by import')",
}
PASSING = {"test_passing.py": "def test_passing(): pass"}


def run(directory: Path, files: dict[str, str], *options: str) -> tuple[int, list[str]]:
    """Run pytest on `files`; return its exit status and its lines about skips."""
    for name, text in (PASSING | files).items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    command = [sys.executable, "-m", "pytest", "-q", "--import-mode=importlib"]
    # In its default temporary directory, pytest ends by deleting what earlier runs have
    # left, which is gigabytes after the slow tests.
    command.append("--basetemp=base")
    done = subprocess.run(
        [*command, "-p", "tests.conftest", *options],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert "1 passed" in done.stdout, done.stdout + done.stderr
    lines = done.stdout.splitlines()
    return done.returncode, [
        line for line in lines if re.match(r"SKIPPED|\d+ test", line)
    ]


@pytest.mark.slow
def test_outside_ci_all_skips_share_one_line(tmp_path: Path) -> None:
    line = "5 tests were skipped. PYTEST_ADDOPTS=-rs shows the details."
    assert run(tmp_path, EVERY_KIND) == (0, [line])


def test_the_summary_names_each_missing_program_once() -> None:
    reasons = [
        "etcd is not installed",
        "etcd is not installed (Debian: etcd-server)",
        "could not import 'django.urls': No module named 'django'",
        "requires root",
    ]
    skips = [Skip("test", reason) for reason in reasons]
    assert summary(skips[:1]).startswith("1 test was skipped for lack of etcd. ")
    assert summary(skips).startswith(
        "4 tests were skipped for lack of django, etcd, or for other reasons. "
    )


@pytest.mark.slow
def test_in_ci_every_kind_of_skip_is_printed_once_and_fails(tmp_path: Path) -> None:
    skips = [
        "test_kinds.py::Trial::test_trial: by trial",
        "test_kinds.py::test_body: by the test",
        "test_kinds.py::test_fixture: by a fixture",
        "test_kinds.py::test_mark: by a mark",
        "test_module.py: by import",
    ]
    expected = [f"SKIPPED {skip} (NOT ALLOWED)" for skip in skips]
    assert run(tmp_path, EVERY_KIND, "--fail-on-skip", "-n", "2") == (1, expected)


@pytest.mark.slow
def test_the_files_of_other_runs_are_left_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    monkeypatch.setenv("PYTEST_DEBUG_TEMPROOT", str(shared))
    assert run(tmp_path / "project", {}, "-n", "1") == (0, [])
    assert list(shared.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_listed", [True, False])
def test_a_listed_test_may_skip_only_for_the_listed_reason(
    tmp_path: Path, is_listed: bool
) -> None:
    entry = ALLOWED[0]
    path, name = entry.tests.split("::")
    reason = entry.reason if is_listed else "another reason"
    files = {path: f"import pytest\ndef {name}(): pytest.skip({reason!r})"}
    verdict = f"allowed: {entry.why}" if is_listed else "NOT ALLOWED"
    status, lines = run(tmp_path, files, "--fail-on-skip")
    assert lines == [f"SKIPPED {entry.tests}: {reason} ({verdict})"]
    assert status == (0 if is_listed else 1)


def test_the_list_names_existing_tests() -> None:
    for entry in ALLOWED:
        path, name, *_ = entry.tests.split("::")
        assert f" {name}(" in (ROOT / path).read_text()
