"""`kvdbctl shell`: scripts, and a terminal."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from kvdb import __version__
from kvdb.tools.cli.commands import tree
from kvdb.tools.cli.shell import Completer
from tests.support.processes import PATIENCE

PROGRAM = [sys.executable, "-m", "kvdb.tools.cli", "shell"]
VERSION = f"kvdbctl {__version__}"


def script(text: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*PROGRAM, *words],
        input=text,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )


@pytest.mark.slow
def test_a_script() -> None:
    done = script(
        "\ufeff# first\n\nversion\nget 'x\nnothing\nkvdbctl version\nexit\nnothing\n",
        "--no-exit-on-error",
    )
    assert (done.returncode, done.stdout) == (0, f"{VERSION}\n{VERSION}\n")
    [first, second] = done.stderr.splitlines()
    assert first == "kvdbctl: line 4: a quote is missing: get ..."
    assert second.startswith("kvdbctl: No such command 'nothing'")


@pytest.mark.slow
@pytest.mark.parametrize(("line", "status"), [("get /k", 6), ("get 'x", 2), ("", 0)])
@pytest.mark.parametrize("option", [(), ("--exit-on-error",)])
def test_a_script_stops_at_an_error(line, status, option):
    options = *option, "--endpoints", "http://127.0.0.1:1"
    done = script(f"version\n{line}\nversion\n", *options)
    assert done.returncode == status
    assert done.stdout == f"{VERSION}\n" * (1 if status else 2)


@pytest.mark.slow
def test_common_options_apply_to_all_commands() -> None:
    options = "--no-exit-on-error", "--endpoints", "http://127.0.0.1:1", "--json"
    done = script("get /k\nput /k v\n", *options)
    assert (done.returncode, done.stdout) == (6, "")
    for line in done.stderr.splitlines():
        assert json.loads(line)["endpoint"] == "http://127.0.0.1:1"
    assert done.stderr.count("\n") == 2


@pytest.mark.slow
def test_a_command_in_a_script_cannot_read_standard_input(kvdb_member):
    lines = [
        "put /k -",
        "put /k --file -",
        "put /k --file /dev/stdin",
        "txn",
        "import -",
        "user add ann",
        "snapshot verify -",
        "shell",
    ]
    options = "--no-exit-on-error", "--endpoints", kvdb_member.url, "--timeout", "60"
    done = script("\n".join(["put /k kept", *lines, "get /k"]), *options)
    assert done.stdout.split()[2:] == ["kept"]
    refused = ["has no standard input" in one for one in done.stderr.splitlines()]
    assert refused == [True] * len(lines), done.stderr


@pytest.mark.slow
def test_errors_in_a_script_repeat_no_value():
    lines = "put /k 'a secret", "put /k \u201csecret\u201d", "put /k '--a secret'"
    done = script("\n".join(lines), "--no-exit-on-error")
    assert done.stderr.count("\n") == len(lines)
    assert "secret" not in done.stderr


@pytest.mark.slow
def test_history_on_a_terminal(tmp_path: Path) -> None:
    """The line before the last one is run again, in this run and in the next."""
    environment = {**os.environ, "XDG_STATE_HOME": str(tmp_path), "TERM": "xterm"}
    for keys in (b"version\n\x1b[A\nexit\n", b"\x1b[A\x1b[A\nexit\n"):
        ours, theirs = pty.openpty()
        process = subprocess.Popen(
            PROGRAM, stdin=theirs, stdout=theirs, stderr=theirs, env=environment
        )
        os.close(theirs)
        os.write(ours, keys)
        said = b""
        try:
            while part := os.read(ours, 4096):
                said += part
        except OSError:
            pass  # the other side is closed
        os.close(ours)
        assert process.wait(60) == 0
        assert said.count(VERSION.encode()) == (2 if keys.startswith(b"v") else 1), said
    history = tmp_path / "kvdbctl" / "history"
    assert history.stat().st_mode & 0o777 == 0o600
    assert history.read_text().splitlines()[0] == "version"


@pytest.mark.slow
def test_a_person_at_a_terminal_goes_on_after_an_error():
    ours, theirs = pty.openpty()
    try:
        os.write(ours, b"nothing\nversion\nexit\n")
        done = subprocess.run(
            PROGRAM, stdin=theirs, capture_output=True, timeout=PATIENCE, check=False
        )
    finally:
        os.close(ours)
        os.close(theirs)
    assert (done.returncode, done.stdout.decode()) == (0, f"{VERSION}\n")


def test_completion(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    find = Completer(tree).find
    assert find("mem", "mem") == ["member "]
    assert find("member up", "up") == ["update "]
    assert "--if-absent " in find("put /k v --if", "--if")
    assert find("put 'k", "'k") == []
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a1").touch()
    (tmp_path / "a2").touch()
    assert find("snapshot verify a", "a") == ["a1", "a2"]
    assert find("--cacert a", "a") == ["a1", "a2"]
