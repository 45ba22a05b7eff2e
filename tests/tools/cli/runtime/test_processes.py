"""Processes that a command starts, in a process of its own."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

from tests.support.processes import PATIENCE

SCRIPT = """
import io, sys
from twisted.internet import reactor
from kvdb.tools.cli.runtime.reactor_run import Input, Run
from kvdb.tools.cli.runtime import processes

processes.STOP_SECONDS = float(sys.argv[2])
running = Run(reactor, Input(io.BytesIO()))

async def work():
    return await running.start(["sh", "-c", sys.argv[1]], {"MORE": "5"}).ended

sys.exit(running.run(work))
"""


Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def start() -> Iterator[Start]:
    """Runs a shell command in a job, outside the terminal's foreground."""
    started: list[subprocess.Popen[bytes]] = []

    def run(command: str, seconds: float = 10) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [sys.executable, "-c", SCRIPT, command, str(seconds)],
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        started.append(process)
        return process

    yield run
    for process in started:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


@pytest.mark.slow
def test_status_output_and_environment(start: Start) -> None:
    process = start("echo $MORE; exit $MORE")
    out, _ = process.communicate(timeout=PATIENCE)
    assert (out, process.returncode) == (b"5\n", 5)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signals_are_passed_on(start: Start, number: signal.Signals) -> None:
    name = number.name.removeprefix("SIG")
    process = start(
        f"trap 'echo {name}; exit 3' {name}; echo; while :; do sleep .1; done"
    )
    assert process.stdout is not None
    assert process.stdout.readline() == b"\n"
    process.send_signal(number)
    out, _ = process.communicate(timeout=PATIENCE)
    assert (out, process.returncode) == (f"{name}\n".encode(), 3)


@pytest.mark.slow
def test_a_process_that_a_signal_ends(start: Start) -> None:
    process = start("kill -KILL $$")
    process.communicate(timeout=PATIENCE)
    assert process.returncode == 128 + signal.SIGKILL


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_all_that_it_started_ends(start: Start, number: signal.Signals) -> None:
    process = start("(trap '' TERM; echo; sleep 600) & wait", 0.2)
    assert process.stdout is not None
    assert process.stdout.readline() == b"\n"
    process.send_signal(number)
    process.communicate(timeout=PATIENCE)  # until none of them has the pipe


@pytest.mark.slow
def test_groups_that_it_made_end_too(start):
    process = start("timeout 600 sh -c 'echo; sleep 600'; true", 0.2)
    assert process.stdout.readline() == b"\n"
    process.terminate()
    assert process.communicate(timeout=PATIENCE)[0] == b""


@pytest.mark.slow
def test_a_descendant_gets_the_terminal():
    outer, inner = os.openpty()
    command = "exec timeout --foreground 600 sh -c 'read status; exit $status'"
    os.write(outer, b"7\n")
    words = ["setsid", "--ctty", sys.executable, "-c", SCRIPT, command, "1"]
    try:
        assert subprocess.call(words, stdin=inner, timeout=PATIENCE) == 7
    finally:
        os.close(outer)
        os.close(inner)


SIGNAL_AT_THE_START = """
import signal, subprocess, sys

class Popen(subprocess.Popen):
    def __init__(self, words, **options):
        super().__init__(words, **options)
        if sys.argv[1] in words:
            signal.raise_signal(int(sys.argv[3]))

subprocess.Popen = Popen
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
def test_a_signal_just_as_the_command_has_started(number):
    script, command = SIGNAL_AT_THE_START + SCRIPT, "sleep 30; echo it goes on"
    words = [sys.executable, "-c", script, command, "0.2", str(number)]
    done = subprocess.run(words, capture_output=True, timeout=PATIENCE, check=False)
    assert (done.stdout, done.stderr) == (b"", b"")
    assert done.returncode in (-number, 128 + number)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGUSR2])
def test_a_user_signal_reaches_the_command_alone_and_stops_nothing(start, number):
    # The command outlasts its grace period of 0 s, and the signal would end `sleep`.
    name = number.name.removeprefix("SIG")
    process = start(
        f"trap 'got=1' {name}; until [ $got ]; do sleep .1 || exit 9; echo; done;"
        " sleep 1; exit 3",
        seconds=0,
    )
    assert process.stdout.readline() == b"\n"
    process.send_signal(number)
    assert process.wait(PATIENCE) == 3
