"""`make release` names the long checks that have not passed on the current source."""

import json
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from scripts import long_checks
from scripts.long_checks import CHECKS, RECORDS, fingerprint
from tests.support import ROOT

MODULE = '''"""A module."""
LIMIT = 1
"""A limit."""
def show(value, *, width=None, fill=b" "):
    """A function."""
    return f"é {value!r:>{width}} and " f"{value=} {value:.2f}" "!"  # a comment
class Empty:
    """A class."""
'''


@pytest.fixture
def tree(tmp_path):
    for name in ("kvdb", "twisted", "scripts", RECORDS.parent):
        (tmp_path / name).mkdir(parents=True)
    shutil.copy(ROOT / "scripts/long_checks.py", tmp_path / "scripts")
    (tmp_path / "kvdb/module.py").write_text(MODULE)
    (tmp_path / "kvdb/page.js").write_text("one()")
    (tmp_path / "pyproject.toml").write_text(
        '[project]\ndependencies = ["attrs>=1"]\n'
        'optional-dependencies = {age = [], s3 = ["obstore"], tls = [], dev = ["ruff"]}'
    )
    return tmp_path


def script(tree, *words):
    done = subprocess.run(
        [sys.executable, "-S", tree / "scripts/long_checks.py", *words],
        cwd=tree,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stderr == ""
    return done.returncode, done.stdout


def test_every_python_computes_the_same_fingerprint(tree):
    assert fingerprint(tree) == "b638b44e879c3297"


@pytest.mark.parametrize(
    ("name", "before", "after", "matters"),
    [
        ("kvdb/module.py", "# a comment", "\n\n", False),
        ("kvdb/module.py", "A limit.", "A bound.", False),
        ("kvdb/module.py", '    """A function."""\n', "", False),
        ("pyproject.toml", "ruff", "mypy", False),
        ("kvdb/module.py", "= 1", "= True", True),
        ("kvdb/module.py", " and ", " or ", True),
        ("kvdb/module.py", "width=None", "width", True),
        ("kvdb/page.js", "one", "two", True),
        ("pyproject.toml", ">=1", ">=2", True),
        ("pyproject.toml", "obstore", "boto3", True),
    ],
)
def test_what_changes_the_fingerprint(tree, name, before, after, matters):
    first = fingerprint(tree)
    (tree / name).write_text((tree / name).read_text().replace(before, after))
    (tree / "twisted/dropin.cache").write_text("made by a run")
    assert (fingerprint(tree) != first) == matters


@pytest.mark.parametrize(
    ("name", "size", "is_full"),
    [
        ("sim", "3000", True),
        ("sim", "2999", False),
        ("chaos", "30", True),
        ("chaos", "0.5", False),
        ("soak", "60", True),
        ("soak", "30", False),
        ("machines", "renew", False),
        ("containers", "compose", False),
        ("etcd-judges", "etcdctl", False),
        ("bench", "--output out --preset=performance --baseline=last", True),
        ("bench", "--preset performance", False),
        ("bench", "--preset performance --baseline last --quick", False),
        ("bench", "", False),
    ],
)
def test_which_sizes_are_full(name, size, is_full):
    assert CHECKS[name].is_full(size) == is_full


@pytest.mark.slow
def test_a_change_to_the_simulator_voids_only_the_checks_that_run_it(tree):
    script(tree, "sim", "3000", "true")
    script(tree, "machines", "", "true")
    (tree / "kvdb/simulation").mkdir()
    (tree / "kvdb/simulation/module.py").write_text(MODULE)
    current, stale = script(tree)[1].split("have not passed")
    assert "make machines" in current
    assert "make sim" in stale


@pytest.mark.slow
def test_a_check_is_stale_until_it_passes_on_the_current_source(tree):
    assert script(tree, "sim", "3000", "echo", "fine")[1].startswith("fine\nRecorded")
    # The source changes while this check runs.
    script(tree, "mutants", "", "sh", "-c", "echo 'two()' > kvdb/page.js")
    script(tree, "chaos", "15", "echo", "skipped: a fault")
    status, output = script(tree)
    current, stale = output.split("have not passed")
    assert status == 1
    assert [name for name in CHECKS if CHECKS[name].command in current] == ["chaos"]
    assert all(CHECKS[name].command in stale for name in CHECKS.keys() - {"chaos"})


@pytest.mark.parametrize(
    ("words", "status"),
    [
        (("sim", "3000", "sh", "-c", "exit 3"), 3),
        (("sim", "10", "true"), 0),
        (("etcd-judges", "", "echo", "  skipped: go is not installed"), 0),
    ],
)
def test_runs_that_do_not_count(tree, words, status):
    assert script(tree, *words)[0] == status
    assert "passed on" not in script(tree)[1]


def test_a_record_names_no_directory_of_the_machine(tree):
    script(tree, "bench", "--output=/a --preset performance --baseline /b", "true")
    recorded = json.loads((tree / RECORDS).read_text())
    assert recorded["bench"]["size"] == "--preset performance"


def test_a_record_keeps_the_count_of_goals(tree):
    size = "--preset performance --baseline last"
    script(tree, "bench", size, "echo", "result: goals: 56 of 75 met")
    assert "; goals: 56 of 75 met" in script(tree)[1]


def test_a_failure_removes_an_earlier_pass(tree):
    for name, size in (("sim", "3000"), ("chaos", "15")):
        script(tree, name, size, "true")
    assert script(tree, "sim", "3000", "false")[0] == 1
    assert list(json.loads((tree / RECORDS).read_text())) == ["chaos"]


def test_checks_that_end_together_are_all_recorded(tree):
    result = {"commit": "abc", "date": "2026-01-01", "source": fingerprint(tree)}
    names = [*CHECKS, *map(str, range(30))]
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: long_checks.record(tree, name, result), names))
    assert json.loads((tree / RECORDS).read_text()).keys() == set(names)
    assert long_checks.report(tree) == 0
