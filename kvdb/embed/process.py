"""
A member in a child process: start it, wait for it, signal it, and start it again.

Rules:

* The child has its own process group, so the terminal's Ctrl-C reaches only the
  application, which can still use the member while it cleans up.
* The child ends by itself when the application has ended (`kvdb.embed.lifeline`).
* Only the process that created a `MemberProcess` controls it; a fork cannot stop it.
* No decision depends on the child's exit status, because an application that waits for
  any child, as gunicorn does, takes the status away.
"""

from __future__ import annotations

import json
import logging
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from threading import Condition, Thread, current_thread
from typing import Final

from kvdb.embed.forwarded_log import forward
from kvdb.embed.ports import reserve_port
from kvdb.embed.reports import Exit, Listening, StartError
from kvdb.embed.values import Option, PlainOptions, plain_options

KILL_AFTER_SECONDS: Final = 60.0
"""How long `MemberProcess.stop` waits for a clean stop before it kills the member."""

DRAIN_SECONDS: Final = 10.0
"""How long a stop waits for the application's log handlers to take the last lines."""

EXIT_POLL_MILLISECONDS: Final = 500
"""How often a silent child is checked for having exited."""

MAX_OUTPUT_LINE_BYTES: Final = 1 << 20
"""The length at which an unfinished line of a child's output is passed on anyway."""

_SYSTEMD_VARIABLES: Final = ("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC")


class _Run:
    """
    One child process, and the thread that reads its log and its reports.

    @ivar changed: notified when `listening`, `is_ready` or `exit` has changed.
    @ivar exit: set once the process has exited and all of its output was read.
    @ivar reservations: hold the ports for clients after the exit, for a restart.
    """

    def __init__(
        self,
        options: PlainOptions,
        environment: Mapping[str, str],
        directory: str,
        logger: logging.Logger | None,
    ) -> None:
        self.changed = Condition()
        self.listening: Listening | None = None
        self.is_ready = False
        self.exit: Exit | None = None
        self.reservations = ExitStack()
        self._data_dir = str(options["data_dir"])
        self._logger = logger
        self._reported_exit: Exit | None = None
        self._last_output = ""
        self._channel, theirs = socket.socketpair()
        arguments = [str(os.getpid()), str(theirs.fileno()), json.dumps(options)]
        with theirs:
            try:
                self.child = subprocess.Popen(
                    [_python(), "-P", "-m", "kvdb.embed.child", *arguments],
                    bufsize=0,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    pass_fds=[theirs.fileno()],
                    cwd=directory,
                    env=environment,
                    process_group=0,
                )
            except OSError as error:
                self._channel.close()
                raise StartError(
                    f"cannot start the member's process: {error}"
                ) from error
        self.reader = Thread(target=self._follow, name="kvdb member", daemon=True)
        self.reader.start()

    def _follow(self) -> None:
        assert self.child.stdout is not None, "the output is a pipe"
        with self._channel, self.child.stdout as output:
            self._read_lines(
                {output.fileno(): self._log, self._channel.fileno(): self._take_report}
            )
        status = self.child.wait()
        for address, port in self.listening.addresses if self.listening else ():
            with suppress(OSError):  # a restart will report that the port is taken
                self.reservations.enter_context(reserve_port(address, port))
        with self.changed:
            self.exit = self._reported_exit or Exit(self._describe(status))
            self.changed.notify_all()

    def _read_lines(self, handlers: Mapping[int, Callable[[str], None]]) -> None:
        """Pass each line of a file descriptor to its handler until the child exits."""
        unfinished = dict.fromkeys(handlers, b"")
        poller = select.poll()
        for descriptor in handlers:
            poller.register(descriptor, select.POLLIN)
        while unfinished:
            # A fork of the application may have inherited the child's end of a pipe,
            # which then stays open after the child has exited.
            has_exited = self.child.poll() is not None
            events = poller.poll(0 if has_exited else EXIT_POLL_MILLISECONDS)
            if has_exited and not events:
                return
            for descriptor, _ in events:
                data = os.read(descriptor, 1 << 16)
                *lines, rest = (unfinished.pop(descriptor) + data).split(b"\n")
                if not data or len(rest) > MAX_OUTPUT_LINE_BYTES:
                    lines, rest = [*lines, rest], b""
                if data:
                    unfinished[descriptor] = rest
                else:
                    poller.unregister(descriptor)
                for line in filter(None, lines):
                    handlers[descriptor](line.decode(errors="replace"))

    def _log(self, line: str) -> None:
        # An error in the application's log handler must not end the supervision.
        with suppress(Exception):
            if not forward(line, self._data_dir, self._logger):
                self._last_output = line

    def _take_report(self, line: str) -> None:
        kind, *fields = json.loads(line)
        with self.changed:
            if kind == "listening":
                self.listening = Listening(*fields)
            elif kind == "ready":
                self.is_ready = True
            else:
                self._reported_exit = Exit(*fields)
            self.changed.notify_all()

    def _describe(self, status: int) -> str:
        if status < 0:
            name = signal.strsignal(-status)
            return f"the process was ended by signal {-status} ({name})"
        if status > 0:
            output = f": {self._last_output}" if self._last_output else ""
            return f"the process exited with status {status}{output}"
        return "the process has ended"


def _python() -> str:
    """Return the Python interpreter.  Under uWSGI, `sys.executable` is not one."""
    if "python" in os.path.basename(sys.executable or ""):
        return sys.executable
    return os.path.join(sys.exec_prefix, "bin", "python3")


def _child_environment(use_environment: bool) -> dict[str, str]:
    environment = {
        name: value
        for name, value in os.environ.items()
        if name not in _SYSTEMD_VARIABLES
        and (use_environment or not name.startswith("KVDB_"))
    }
    # The application may have found kvdb through a path that it added itself.
    environment["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, sys.path))
    return environment


class MemberProcess:
    """
    A member that runs in a child process, and can be started again on the same ports.

    Creating it starts nothing.  It does not restart by itself; `Member` adds that.

    @ivar data_dir: the absolute path of the data directory.
    @param options: the member's options by keyword, as for `kvdb.embed.start`.
    @param use_environment: whether `KVDB_*` environment variables set options too.
    @param logger: gets the member's log in place of the loggers under `kvdb.member`.
    """

    def __init__(
        self,
        data_dir: str | os.PathLike[str],
        options: Mapping[str, Option] | None = None,
        *,
        use_environment: bool = False,
        logger: logging.Logger | None = None,
    ) -> None:
        self._options = plain_options(data_dir, options or {})
        self.data_dir = str(self._options["data_dir"])
        self._logger = logger
        # A restart must see the same variables and relative paths as the first start.
        self._environment = _child_environment(use_environment)
        self._directory = os.getcwd()
        self._owner_pid = os.getpid()
        self._run: _Run | None = None
        self._listening: Listening | None = None
        self._reservations = ExitStack()

    @property
    def is_owned(self) -> bool:
        """Whether the calling process created this object, and is not a fork."""
        return os.getpid() == self._owner_pid

    @property
    def pid(self) -> int:
        """The id of the member's current or last process."""
        return self._started().child.pid

    @property
    def is_running(self) -> bool:
        """Whether the member's process exists, even if it is starting or paused."""
        return self._run is not None and self._run.exit is None

    @property
    def listening(self) -> Listening:
        """The member's addresses and TLS files.  Waits until it has first listened."""
        return self._started().listening or self._listening or self.wait_listening()

    @property
    def url(self) -> str:
        """The member's URL for clients.  Waits until the member has first listened."""
        return self.listening.url

    @property
    def peer_url(self) -> str:
        """The member's URL for other members.  Waits until it has first listened."""
        return self.listening.peer_url

    def _started(self) -> _Run:
        if self._run is None:
            raise RuntimeError("the member has not been started")
        return self._run

    def start(self) -> None:
        """
        Start the member's process, or start it again, without waiting for the member.

        @raise RuntimeError: the member is running.
        """
        if self.is_running:
            raise RuntimeError(f"the member in {self.data_dir} is already running")
        if self._run is not None and self._run.listening is not None:
            self._listening = self._run.listening
            self._options.update(self._listening.same_ports)
            self._reservations.close()
            self._reservations = self._run.reservations.pop_all()
        self._run = _Run(
            self._options, self._environment, self._directory, self._logger
        )

    def wait_listening(self, timeout: float | None = None) -> Listening:
        """
        Wait until the member has opened its data and its ports.

        @raise StartError: the member has ended, or `timeout` seconds have passed.
        """
        run = self._started()
        self._wait_for(run, lambda: run.listening is not None, timeout)
        assert run.listening is not None, "the wait has succeeded"
        return run.listening

    def wait_ready(self, timeout: float | None = None) -> None:
        """
        Wait until the member has become ready for reads and writes since its start.

        @raise StartError: the member has ended, or `timeout` seconds have passed.
        """
        run = self._started()
        self._wait_for(run, lambda: run.is_ready, timeout)

    def _wait_for(
        self, run: _Run, condition: Callable[[], bool], timeout: float | None
    ) -> None:
        if not self.is_owned and not condition():
            raise RuntimeError("only the process that started a member can wait for it")
        if self.is_owned:
            with run.changed:
                run.changed.wait_for(lambda: run.exit or condition(), timeout)
        if run.exit is not None:
            raise StartError(run.exit.reason)
        if condition():
            return
        why = "it has not opened its data and its ports yet"
        if run.listening is not None:
            why = (
                "a majority of its cluster must run and reach each other, and all"
                " members if the cluster is new and on several machines.  Start the"
                " other members, raise timeout, or pass wait=False"
            )
        raise StartError(
            f"the member in {self.data_dir} is not ready after {timeout:g} s: {why}"
        )

    def wait(self, timeout: float | None = None) -> Exit | None:
        """Wait for the member's end, and return it; None after `timeout` seconds."""
        run = self._started()
        with run.changed:
            return run.changed.wait_for(lambda: run.exit, timeout)

    def send_signal(self, number: int) -> None:
        """Send a signal, such as SIGSTOP, to the member's process if it is running."""
        if self._run is not None and self.is_owned:
            self._run.child.send_signal(number)

    def stop(self, timeout: float = KILL_AFTER_SECONDS) -> None:
        """Stop the member and wait for its end; kill it after `timeout` seconds."""
        if self._run is None or not self.is_owned:
            return
        self.send_signal(signal.SIGTERM)
        self.send_signal(signal.SIGCONT)  # a paused process would not act on SIGTERM
        with suppress(subprocess.TimeoutExpired):
            self._run.child.wait(timeout)
        self.kill()

    def kill(self) -> None:
        """End the member with SIGKILL, as a crash would, and wait for its end."""
        if self._run is None or not self.is_owned:
            return
        self._run.child.kill()
        self._run.child.wait()
        if self._run.reader is not current_thread():
            self._run.reader.join(DRAIN_SECONDS)

    def close(self) -> None:
        """Stop the member, and release the ports that are reserved for a restart."""
        self.stop()
        self._reservations.close()
        if self._run is not None:
            self._run.reservations.close()
