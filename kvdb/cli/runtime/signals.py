"""
The signals that end a command, and their exit statuses.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import Any, Final

ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
"""The signals by which a user, a terminal or a supervisor asks a command to end."""


def handle_signals(handler: Callable[[int, Any], None]) -> None:
    """Call `handler` at each of the `ENDING_SIGNALS`."""
    for number in ENDING_SIGNALS:
        # Shells start background jobs with SIGINT ignored, and nohup ignores SIGHUP.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)


def status_of(number: int) -> int:
    """Return the exit status of a command that the signal `number` has ended."""
    return 128 + number  # as in shells
