"""When a judge passes, and what is repeated."""

import shutil
import subprocess
import sys

import pytest

from tests.judges.catalogue import RUNS_TO_ITS_END, Bench, Judge, run_suite
from tests.judges.checks import Checks
from tests.judges.go_tests import run_tests
from tests.judges.verdicts import judged


def verdict_of(directory, *runs, required=2):
    """Judge `runs`, each (passed, failed); also return what each was to repeat."""
    asked = []

    def judge(bench):
        passed, failed = runs[len(asked)]
        asked.append(bench.repeated)
        return Checks(passed.split(), dict.fromkeys(failed.split(), "wrong"))

    known = {"quota": "There is none."}
    return judged(Judge("made-up", judge, required, known), "etcd", directory), asked


def test_a_named_failure_is_excused_and_not_repeated(tmp_path, capsys):
    verdict, asked = verdict_of(tmp_path, ("a b", "quota"))
    assert (verdict.is_good, verdict.excused, asked) == (True, 1, [()])
    assert "quota: There is none." in capsys.readouterr().out


def test_another_failure_fails_the_judge_however_many_cases_pass(tmp_path):
    verdict, asked = verdict_of(tmp_path, ("a b c d", "e quota"), ("", "e"))
    assert (verdict.is_good, verdict.failed, asked) == (False, ("e",), [(), ("e",)])


@pytest.mark.parametrize("second", ["b", "a b"], ids=["alone", "with the others"])
def test_a_case_that_passes_when_repeated_counts_and_is_recorded(
    tmp_path, capsys, second
):
    verdict, _ = verdict_of(tmp_path, ("a", "b"), (second, ""))
    assert (verdict.is_good, verdict.passed) == (True, 2)
    assert "result: made-up repeated b\n" in capsys.readouterr().out


@pytest.mark.parametrize(
    "runs",
    [
        [("a", "")],
        [("a quota", "")],
        [("a", "b"), ("", "")],
        [("a", "b"), ("b", "a")],
    ],
    ids=["skipped", "replaced", "skipped when repeated", "another fails"],
)
def test_every_required_case_must_pass(tmp_path, runs):
    verdict, _ = verdict_of(tmp_path, *runs)
    assert not verdict.is_good


def test_a_judge_that_breaks_off_fails(tmp_path):
    def judge(bench):
        raise AssertionError("no leader")

    verdict = judged(Judge("made-up", judge, 0), "etcd", tmp_path)
    assert (verdict.is_good, verdict.failed) == (False, (RUNS_TO_ITS_END,))


def test_the_failures_of_a_suite_are_named_without_their_messages(tmp_path):
    def judge(bench):
        output = "FAILED t.py::test_a[1 2] - assert 3 - 1\nERROR t.py::test_b\n5 passed"
        return run_suite(bench, (sys.executable, "-c", f"print({output!r})"), 60)

    known = {"t.py::test_a[1 2]": "It is wrong."}
    verdict = judged(Judge("made-up", judge, 5, known), "etcd", tmp_path)
    assert (verdict.passed, verdict.failed) == (5, ("t.py::test_b",))


HANGS = """
package hangs

import ("testing"; "time")

func waitForever() { time.Sleep(time.Hour) }

func TestHangs(t *testing.T) { waitForever() }
"""


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_the_goroutines_of_a_test_that_hangs_are_kept(tmp_path):
    (tmp_path / "hangs_test.go").write_text(HANGS)
    command = ["go", "test", "-c", "-o", "hangs", "hangs_test.go"]
    subprocess.run(command, cwd=tmp_path, check=True)
    found = run_tests(tmp_path / "hangs", tmp_path, ".", "etcd", seconds=1)
    assert list(found.failed) == ["TestHangs"]
    assert "waitForever" in (tmp_path / "logs/TestHangs.log").read_text()


@pytest.mark.slow
def test_a_suite_ignores_the_settings_of_the_checkout_around_it(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p only_in_the_checkout")
    bench = Bench("etcd", tmp_path / "judges", tmp_path / "judges/run")
    bench.directory.mkdir(parents=True)
    (bench.directory / "test_it.py").write_text("def test_it(): pass")
    command = [sys.executable, "-m", "pytest"]
    checks = run_suite(bench, command, 120, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert (len(checks.passed), checks.failed) == (1, {})
