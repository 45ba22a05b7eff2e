"""
Starts, observes and ends local processes.

Rules: processes are ended by their ids; nothing sleeps for a fixed time, but waits for
a condition with a timeout.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from attrs import define, field, frozen

from tests.support.host import Failed, children_cpu_seconds, cpu_times

PATIENCE_SECONDS: Final = 30.0
"""How long a process or a single request may take."""

LOOPBACK: Final = "127.0.0.1"

_LOG_TAIL_BYTES: Final = 4096


def clean_environment(*prefixes: str) -> dict[str, str]:
    """Our environment without variables that begin with `prefixes`."""
    return {k: v for k, v in os.environ.items() if not k.startswith(prefixes)}


@frozen(slots=True)
class Usage:
    """
    The resources used by a process since its start.

    @ivar user_seconds: CPU time in the program.
    @ivar system_seconds: CPU time in the kernel.
    @ivar resident_bytes: the current resident memory.
    @ivar private_bytes: the part of it that is not from mapped files.
    @ivar peak_bytes: the maximum resident memory.
    """

    user_seconds: float
    system_seconds: float
    resident_bytes: int
    private_bytes: int
    peak_bytes: int

    @property
    def cpu_seconds(self) -> float:
        """All CPU time."""
        return self.user_seconds + self.system_seconds

    def since(self, before: Usage) -> Usage:
        """The difference to `before`; memory is the current one."""
        return Usage(
            self.user_seconds - before.user_seconds,
            self.system_seconds - before.system_seconds,
            self.resident_bytes,
            self.private_bytes,
            self.peak_bytes,
        )


def status_of(pid: int) -> dict[str, int]:
    """
    The numbers in the file `status` of a process, by their names.

    @raise OSError: there is no such process.
    """
    found: dict[str, int] = {}
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        name, _, rest = line.partition(":")
        words = rest.split()
        if words and words[0].isdigit():
            found[name] = int(words[0])
    return found


def usage_of(pid: int) -> Usage:
    """
    @raise Failed: there is no such process, or it cannot be inspected.
    """
    try:
        user, system = cpu_times(pid)
        memory = status_of(pid)
    except OSError as error:
        raise Failed(f"process {pid} cannot be inspected: {error}") from error
    return Usage(
        user,
        system,
        memory.get("VmRSS", 0) * 1024,
        memory.get("RssAnon", 0) * 1024,
        memory.get("VmHWM", 0) * 1024,
    )


@define(slots=True, eq=False)
class Process:
    """
    A process of a system; it can be started several times.

    @ivar log: the file for its output, appended at each start.
    @ivar talks: whether its standard input and output are pipes to us.
    """

    name: str
    command: list[str]
    directory: Path
    log: Path
    environment: dict[str, str] = field(factory=clean_environment, repr=False)
    talks: bool = False
    popen: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """
        Start it, without waiting for it to serve.

        @raise Failed: the program cannot be started.
        """
        command = self.command
        if shutil.which("setpriv"):
            command = [
                "setpriv",
                "--pdeathsig",
                "KILL",
                *command,
            ]  # in case we are killed
        with self.log.open("ab") as log:
            try:
                self.popen = subprocess.Popen(
                    command,
                    cwd=self.directory,
                    stdin=subprocess.PIPE if self.talks else subprocess.DEVNULL,
                    stdout=subprocess.PIPE if self.talks else log,
                    stderr=log,
                    env=self.environment,
                    start_new_session=True,  # so that Ctrl-C does not reach it
                )
            except OSError as error:
                raise Failed(f"{self.name} cannot be started: {error}") from error

    @property
    def running(self) -> subprocess.Popen[bytes]:
        """The process object; it must have been started."""
        assert self.popen is not None, f"{self.name} was never started"
        return self.popen

    @property
    def alive(self) -> bool:
        """Whether it is running."""
        return self.popen is not None and self.popen.poll() is None

    def require_alive(self) -> None:
        """
        @raise Failed: it has ended; the message has the last line of its log.
        """
        if not self.alive:
            said = self.log.read_bytes()[-_LOG_TAIL_BYTES:].decode(errors="replace")
            lines = [line.strip() for line in said.splitlines() if line.strip()]
            last = lines[-1][:300] if lines else "its log is empty"
            raise Failed(f"{self.name} has ended: {last}")

    def usage(self) -> Usage:
        """Its resource usage."""
        return usage_of(self.running.pid)

    def reset_peak_memory(self) -> bool:
        """Make `Usage.peak_bytes` count from now on; return whether that worked."""
        try:
            Path(f"/proc/{self.running.pid}/clear_refs").write_text("5")
        except OSError:
            return False
        return True

    def signal(self, number: signal.Signals) -> None:
        """Send it a signal."""
        self.running.send_signal(number)

    def wait(self, seconds: float = PATIENCE_SECONDS) -> None:
        """
        Wait until it has ended.

        @raise Failed: it did not within `seconds`.
        """
        try:
            self.running.wait(seconds)
        except subprocess.TimeoutExpired as error:
            raise Failed(f"{self.name} did not end within {seconds:g} s") from error

    def kill(self) -> None:
        """Kill it, if it is running."""
        if self.popen is None:
            return
        if self.alive:
            self.signal(signal.SIGKILL)
        self.wait()
        for pipe in (self.popen.stdin, self.popen.stdout):
            if pipe is not None:
                try:
                    pipe.close()
                except BrokenPipeError:
                    pass  # unread input is lost with it


def kill_all(processes: Iterable[Process]) -> None:
    """Kill all processes at the same time."""
    processes = list(processes)
    for process in processes:
        if process.alive:
            process.signal(signal.SIGKILL)
    for process in processes:
        process.kill()


@frozen(slots=True)
class Done:
    """
    The result of a finished program.

    @ivar cpu_seconds: its CPU time.
    """

    output: str
    cpu_seconds: float


def run_to_end(
    command: list[str],
    seconds: float,
    *,
    directory: Path | None = None,
    environment: dict[str, str] | None = None,
) -> Done:
    """
    Run a program.

    @raise Failed: it cannot be started, fails, or takes too long.
    """
    name = Path(command[0]).name
    before = children_cpu_seconds()
    try:
        popen = subprocess.Popen(
            command,
            cwd=directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
    except OSError as error:
        raise Failed(f"{name} cannot be started: {error}") from error
    try:
        output, errors = popen.communicate(timeout=seconds)
    except subprocess.TimeoutExpired as error:
        raise Failed(f"{name} did not end within {seconds:g} s") from error
    finally:
        if popen.poll() is None:
            popen.kill()
            popen.wait(PATIENCE_SECONDS)
    if popen.returncode:
        said = (errors or output).decode(errors="replace").strip().splitlines()
        raise Failed(f"{name} failed: {said[-1][:300] if said else popen.returncode}")
    return Done(output.decode(errors="replace"), children_cpu_seconds() - before)
