"""
Notifications for systemd (`sd_notify(3)`, `Type=notify`).

The tree of services sends `READY` and `STOPPING`.  In between, `StatusNotifier` reports
the leader and alarms, and sends the keep-alive of the watchdog (`WatchdogSec=`) from
the reactor, so that it stops if the reactor hangs.

Rules: without `NOTIFY_SOCKET`, which the service manager sets, nothing is sent; sending
never blocks.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Mapping
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.task import LoopingCall
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from kvdb.core.database import NodeStatus

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"
ALIVE: Final = "WATCHDOG=1"

STATUS_POLL_SECONDS: Final = 1.0
"""The longest interval between two checks of the status that is sent to systemd."""

log = Logger(namespace="kvdb.server")


def is_managed(environment: Mapping[str, str] = os.environ) -> bool:
    """Whether systemd has started this process, and accepts notifications from it."""
    return environment.get("NOTIFY_SOCKET", "").startswith(("/", "@"))


def watchdog_seconds(environment: Mapping[str, str] = os.environ) -> float:
    """Return the timeout of systemd's watchdog for this process; 0 without one."""
    own = str(os.getpid())
    microseconds = environment.get("WATCHDOG_USEC", "")
    wanted = environment.get("WATCHDOG_PID", own) == own
    return int(microseconds) / 1e6 if wanted and microseconds.isdecimal() else 0.0


def status_line(text: str) -> str:
    """Return the notification that makes `systemctl status` show `text`."""
    return f"STATUS={' '.join(text.splitlines())}"


def extension_line(seconds: int) -> str:
    """Return the notification that keeps a start from timing out for `seconds`."""
    return f"EXTEND_TIMEOUT_USEC={seconds * 1_000_000}"


def notify(state: str, environment: Mapping[str, str] = os.environ) -> bool:
    """
    Notify the service manager of this process, if there is one.

    @param state: lines as in sd_notify(3).
    @return: whether the notification was sent.
    """
    if not is_managed(environment):
        return False
    address = environment["NOTIFY_SOCKET"]
    if address.startswith("@"):
        address = "\0" + address[1:]  # an abstract socket of Linux
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(state.encode(), address)
    except (OSError, ValueError) as error:
        # Keep-alives are frequent, and systemd reports it if they are missing.
        level = LogLevel.debug if state.startswith(ALIVE) else LogLevel.warn
        text = "could not notify systemd of {state}: {error}"
        log.emit(level, text, state=state, error=error)
        return False
    return True


def summary(status: NodeStatus) -> str:
    """Describe a member's role, leader, term and alarms in one line for systemd."""
    if status.leader is None:
        text = f"member {status.id} knows no leader"
    elif status.leader == status.id:
        text = f"member {status.id} leads, term {status.term}"
    else:
        text = f"member {status.id} ({status.role}) follows member {status.leader}"
        text += f", term {status.term}"
    return "; ".join([text, *status.alarms])


class StatusNotifier(Service):
    """
    The service that sends the member's status and watchdog keep-alives to systemd.

    @param tell: sends a notification to systemd, as `notify` does.
    @param look: returns the member's current status, or what it is waiting for.
    @param watchdog: the timeout of the watchdog in seconds; 0 without one.
    """

    def __init__(
        self,
        clock: Any,
        tell: Callable[[str], object],
        look: Callable[[], NodeStatus | str],
        watchdog: float,
    ) -> None:
        self.setName("telling")
        self._notify = tell
        self._read_status = look
        self._watchdog = watchdog
        self._last_status = ""
        self._poller = LoopingCall(self._report)
        self._poller.clock = clock

    def startService(self) -> None:
        """Start reporting to systemd, once the member runs or waits for its id."""
        super().startService()
        interval = min(STATUS_POLL_SECONDS, self._watchdog / 2 or STATUS_POLL_SECONDS)
        self._poller.start(interval).addErrback(_log_failure)

    def stopService(self) -> None:
        """Stop reporting to systemd.  The member's other services stop afterwards."""
        super().stopService()
        if self._poller.running:
            self._poller.stop()

    def _report(self) -> None:
        lines = [ALIVE] if self._watchdog else []
        found = self._read_status()
        status = status_line(found if isinstance(found, str) else summary(found))
        if status != self._last_status:
            self._last_status = status
            lines.append(status)
        if lines:
            self._notify("\n".join(lines))


def _log_failure(failure: Failure) -> None:
    log.failure("reporting the status to systemd failed", failure)
