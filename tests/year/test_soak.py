"""A run of `make soak` that lasts a few seconds."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.chaos.network import entry


@pytest.mark.slow
def test_a_short_run_passes_and_reports_each_quarter(tmp_path: Path) -> None:
    """
    Neither abandoned leases nor history cause a refusal, and a leak of watches leaves a
    reserve for other clients.  Only programs at the address of a client that leaks
    *connections* may be refused.
    """
    if entry() is None:
        pytest.skip("namespaces cannot be made here")
    done = subprocess.run(
        [
            *(sys.executable, "-m", "tests.year.soak", "--minutes", "0.15"),
            *("--option", "max_watches=200", "--logs", tmp_path),
        ],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.findall(r"quarter (\d) has ended", done.stdout) == ["1", "2", "3", "4"]
    assert "the backup restores revisions" in done.stdout
