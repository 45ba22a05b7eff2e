"""
Priorities for systemd's journal.

The journal gives every line of a service's output the priority `info`, unless the line
begins with another one such as `<4>`, which it then removes (sd-daemon(3)).
"""

from __future__ import annotations

import io
import os
import syslog
from collections.abc import Callable
from typing import IO, Any, Final

from twisted.logger import ILogObserver, LogEvent, LogLevel
from zope.interface import provider

from kvdb.server.logs.destinations import Stream

_PRIORITIES: Final[dict[object, int]] = {
    LogLevel.debug: syslog.LOG_DEBUG,
    LogLevel.warn: syslog.LOG_WARNING,
    LogLevel.error: syslog.LOG_ERR,
    LogLevel.critical: syslog.LOG_CRIT,
}


def is_journal(file: IO[Any] | Stream) -> bool:
    """
    Whether systemd has connected `file` to the journal.  `JOURNAL_STREAM` names that
    stream by device and inode, since a process whose output goes elsewhere may have
    inherited the variable (systemd.exec(5)).
    """
    try:
        found = os.fstat(file.fileno())
    except (OSError, ValueError):
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def with_priorities(make: Callable[[IO[Any]], Any], file: IO[Any]) -> Any:
    """
    Return a log observer that writes to `file` what the observer `make(file)` would,
    with the event's priority before each line, also those of a traceback.
    """

    def observe(event: LogEvent) -> None:
        formatted = io.StringIO()
        make(formatted)(event)
        if text := formatted.getvalue().removesuffix("\n"):
            priority = _PRIORITIES.get(event.get("log_level"), syslog.LOG_INFO)
            file.write("".join(f"<{priority}>{line}\n" for line in text.split("\n")))

    return provider(ILogObserver)(observe)
