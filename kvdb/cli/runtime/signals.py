"""
The signals that end a command, and their exit statuses.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import Any

from kvdb.cli.runtime.console import INTERRUPTED, TERMINATED


def handle_signals(handler: Callable[[int, Any], None]) -> None:
    """Call `handler` at SIGINT and SIGTERM."""
    for number in (signal.SIGINT, signal.SIGTERM):
        # Shells start background jobs with SIGINT ignored.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)


def status_of(number: int) -> int:
    """Return the exit status of a command that the signal `number` has ended."""
    return INTERRUPTED if number == signal.SIGINT else TERMINATED
