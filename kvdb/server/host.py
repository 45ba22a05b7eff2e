"""
The environment of a node: reactor, disk, randomness, time of day and process exit.

The services get all of it from a `Host`, so that the same node runs on a real machine
and in a simulation.
"""

from __future__ import annotations

import atexit
import os
import signal
import sys
import time
from collections.abc import Callable
from threading import Thread
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import ReactorNotRunning
from twisted.internet.interfaces import IProtocolFactory
from twisted.logger import ILogObserver, Logger, LogLevel

from kvdb.http.port import BACKLOG, ImmediateWritePort
from kvdb.server import logs
from kvdb.server.log_destinations import Stream
from kvdb.server.log_queue import LogQueue
from kvdb.server.systemd import READY, STOPPING, notify, status_line
from kvdb.store.engine.base import Engines
from kvdb.store.engine.rocks import RocksEngines
from kvdb.tls.reload import Files, RealFiles
from kvdb.wal.filesystem import FileSystem, OneThread, RealFileSystem
from kvdb.wal.unsynced import this_boot

log = Logger(namespace="kvdb.server")


class Host(Protocol):
    """See the module's docstring."""

    @property
    def reactor(self) -> Any:
        """Provides `IReactorTime`, `IReactorTCP` and `IReactorCore`; its clock is
        monotonic."""

    @property
    def filesystem(self) -> FileSystem:
        """The file system, except for the files of the storage engine."""

    @property
    def files(self) -> Files:
        """Access to certificates, keys and the access file."""

    def engines(self, directory: str) -> Engines:
        """The storage engines in a directory."""

    def listen(self, port: int, factory: IProtocolFactory, address: str) -> Any:
        """Listen for clients; return an `IListeningPort`."""

    def entropy(self, length: int) -> bytes:
        """Return `length` unpredictable bytes."""

    def boot_id(self) -> str:
        """
        Identifies this boot of the machine: as long as it is the same, the kernel still
        has all data that was written and not synced.  Empty if unknown.
        """

    def time_of_day(self) -> float:
        """Seconds since the epoch by the machine's clock, which may jump."""

    def in_thread(self, work: Callable[[], Any]) -> Deferred[Any]:
        """Run `work` in a thread, one call after the other; fires with its result."""

    def on_hangup(self, work: Callable[[], None]) -> None:
        """Run `work` on SIGHUP, which would end the process otherwise."""

    def stop(self, why: str, status: int) -> None:
        """Log why the node stops by itself, and exit with `status`."""

    def notify(self, state: str) -> None:
        """Notify the service manager, see `kvdb.server.systemd`."""

    def close(self) -> None:
        """Release all resources."""


def _in_own_thread(work: Callable[[], None]) -> None:
    """For what may take minutes; the process does not end before it."""
    Thread(target=work, name="discard").start()


class RealHost:
    """
    The host for this process on this machine.

    @ivar reactor: the process's reactor.
    @ivar log_observer: writes the log; None if twist does.
    @ivar logs_json: whether log and last message are JSON.
    @ivar namespaces: see `logs.FORMER_NAMESPACES`.
    """

    log_observer: ILogObserver | None = None
    logs_json: bool = False
    namespaces: str | None = None

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor
        self._thread = OneThread(reactor)
        self.filesystem: FileSystem = RealFileSystem(self._thread)
        self.files: Files = RealFiles()
        # A second thread, so that syncs of the log never wait for other work.
        self._beside = OneThread(reactor)
        self._hangup: Any = None

    def engines(self, directory: str) -> Engines:
        return RocksEngines(self.filesystem, directory, _in_own_thread)

    def listen(self, port: int, factory: IProtocolFactory, address: str) -> Any:
        listening = ImmediateWritePort(port, factory, BACKLOG, address, self.reactor)
        listening.startListening()
        return listening

    def entropy(self, length: int) -> bytes:
        return os.urandom(length)

    def boot_id(self) -> str:
        return this_boot()

    def time_of_day(self) -> float:
        return time.time()

    def in_thread(self, work: Callable[[], Any]) -> Deferred[Any]:
        found: list[Any] = []
        done: Deferred[Any] = self._beside.run(lambda: found.append(work()))
        return done.addCallback(lambda _: found[0])

    def on_hangup(self, work: Callable[[], None]) -> None:
        def install() -> None:
            def hang_up(*_: object) -> None:
                self.reactor.callFromThread(work)

            self._hangup = signal.signal(signal.SIGHUP, hang_up)

        self.reactor.callWhenRunning(install)

    def stop(self, why: str, status: int) -> None:
        """
        Stop as on SIGTERM, and exit with `status`, which neither twistd nor twist
        supports.
        """
        # systemd would take a clean exit before READY for a failure, and restart it.
        first = [] if status else [READY]
        self.notify("\n".join([*first, STOPPING, status_line(why)]))
        level = LogLevel.critical if status else LogLevel.info
        log.emit(level, "{why}", why=why)
        # Standard error may be a full pipe too.  Its thread is started now, because
        # Python 3.12 starts none in an exit handler.  sys.stderr is not used, because
        # the runner has redirected it to its log.
        errors = None
        if sys.__stderr__ is not None:
            errors = LogQueue(Stream(sys.__stderr__), notice=lambda _: "")
            errors.start()

        @atexit.register
        def leave() -> None:
            self._say_last(why, level, errors)
            if status:
                os._exit(status)

        self.reactor.callWhenRunning(self._stop)

    def _say_last(self, why: str, level: Any, errors: LogQueue | None) -> None:
        """Repeat the reason after the last messages of the runner."""
        # The runner has stopped logging: write to the same log directly.
        if self.log_observer is not None:
            last = Logger(namespace="kvdb.server", observer=self.log_observer)
            last.emit(level, "{why}", why=why)
        if errors is not None:
            errors.write(self._last_line(why, level))

    def _last_line(self, why: str, level: Any) -> str:
        if not self.logs_json:
            return f"kvdb: {why}\n"
        return logs.json_line(
            {
                "log_time": self.time_of_day(),
                "log_level": level,
                "log_namespace": logs.namespace_in(self.namespaces, log.namespace),
                "log_format": "{why}",
                "why": why,
            }
        )

    def _stop(self) -> None:
        try:
            self.reactor.stop()
        except ReactorNotRunning:
            pass  # already stopping

    def notify(self, state: str) -> None:
        notify(state)

    def close(self) -> None:
        self._thread.stop()
        self._beside.stop()
        if self._hangup is not None:
            signal.signal(signal.SIGHUP, self._hangup)
            self._hangup = None
