"""`kvdb` and `python -m kvdb`: a node in the foreground."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from kvdb import __version__
from tests.support.processes import PATIENCE, ask, free_ports, until

KVDB = (sys.executable, "-m", "kvdb")
AS_PROCESS_1 = ("unshare", "--pid", "--fork", "--kill-child")
"""As in a container, where the kernel ignores signals that have no handler."""


def can_unshare() -> bool:
    if shutil.which("unshare") is None:
        return False
    return not subprocess.run([*AS_PROCESS_1, "true"], check=False).returncode


def run(command: Sequence[str], directory: Path) -> tuple[int, str, str]:
    """The status and output of a command that ends by itself."""
    done = subprocess.run(
        command,
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    return done.returncode, done.stdout, done.stderr


@pytest.mark.slow
def test_help_version_and_invalid_options(tmp_path: Path) -> None:
    assert run([*KVDB, "--version"], tmp_path) == (0, f"kvdb {__version__}\n", "")
    status, output, errors = run([*KVDB, "--help"], tmp_path)
    assert (status, errors) == (0, "")
    assert output.startswith("Usage: kvdb [OPTIONS]\n\n  Run one member")
    assert "twistd" not in output
    status, output, errors = run([*KVDB, "--wrong"], tmp_path)
    assert (status, output) == (1, "")
    assert errors == "kvdb: option --wrong not recognized; see kvdb --help\n"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_it_serves_until_a_signal(tmp_path: Path, number: int) -> None:
    peer, port = free_ports(2)
    options = ["--cluster", f"http://127.0.0.1:{peer}", "--port", str(port)]
    with (tmp_path / "log").open("wb") as log:
        node = subprocess.Popen([*KVDB, *options], cwd=tmp_path, stdout=log, stderr=log)
    try:
        until(lambda: is_ready(port), "the node serves")
        assert ask("PUT", f"http://127.0.0.1:{port}/k", b"v").status == 204
        node.send_signal(number)
        assert node.wait(PATIENCE) == -number
    finally:
        node.kill()
        node.wait(PATIENCE)
    text = (tmp_path / "log").read_text()
    assert "Server Shut Down" in text
    assert "Traceback" not in text
    assert (tmp_path / "data/kvdb-1").is_dir()


def is_ready(port: int) -> bool:
    try:
        return ask("GET", f"http://127.0.0.1:{port}/_/ready", timeout=2).status == 200
    except OSError:
        return False


SIGNALLED_WHILE_IMPORTING = """
import signal, sys, types
from kvdb.server import entry
server = types.ModuleType("kvdb.server.foreground")
server.run = lambda arguments: signal.raise_signal(int(arguments[0]))
sys.modules["kvdb.server.foreground"] = server
entry.main()
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signals_before_the_reactor_runs(tmp_path: Path, number: int) -> None:
    script = [sys.executable, "-c", SIGNALLED_WHILE_IMPORTING, str(int(number))]
    assert run(script, tmp_path) == (-number, "", "")
    if can_unshare():
        assert run([*AS_PROCESS_1, *script], tmp_path) == (128 + number, "", "")


@pytest.mark.slow
@pytest.mark.skipif(not can_unshare(), reason="requires root and unshare")
def test_process_1_stops_cleanly(tmp_path: Path) -> None:
    peer, port = free_ports(2)
    options = ["--cluster", f"http://127.0.0.1:{peer}", "--port", str(port)]
    with (tmp_path / "log").open("wb") as log:
        outer = subprocess.Popen(
            [*AS_PROCESS_1, *KVDB, *options], cwd=tmp_path, stdout=log, stderr=log
        )
    try:
        until(lambda: is_ready(port), "the node serves")
        children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text()
        subprocess.run(["kill", "-TERM", children.strip()], check=True)
        assert outer.wait(PATIENCE) == 0
    finally:
        outer.kill()
        outer.wait(PATIENCE)
    assert "Server Shut Down" in (tmp_path / "log").read_text()
