"""
The signals that a command handles, and their exit statuses.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
"""The signals by which a user, a terminal or a supervisor asks a command to end."""

USER_SIGNALS: Final = (signal.SIGUSR1, signal.SIGUSR2)
"""The signals whose meaning each program defines, such as to reopen its log."""

PASSED_SIGNALS: Final = (
    *USER_SIGNALS,
    *(signal.SIGWINCH, signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF),
    *(signal.SIGURG, signal.SIGIO),
    *(
        (signal.SIGPWR, *range(signal.SIGRTMIN, signal.SIGRTMAX + 1))
        if sys.platform == "linux"
        else ()
    ),
)
"""The signals that mean nothing to `kvdbctl`, and that it passes on to its child."""


@contextmanager
def surviving_user_signals() -> Iterator[None]:
    """Discard the `USER_SIGNALS` during the block."""
    # A child would inherit `SIG_IGN`, but it inherits no handler.
    fatal = [one for one in USER_SIGNALS if signal.getsignal(one) is signal.SIG_DFL]
    for number in fatal:
        signal.signal(number, lambda *_: None)
    try:
        yield
    finally:
        for number in fatal:
            signal.signal(number, signal.SIG_DFL)


def handle_signals(handler: Callable[[int, Any], None]) -> None:
    """Call `handler` at each of the `ENDING_SIGNALS`."""
    for number in ENDING_SIGNALS:
        # Shells start background jobs with SIGINT ignored, and nohup ignores SIGHUP.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)


@contextmanager
def exiting_at_signals() -> Iterator[None]:
    """
    Exit at once at any of the `ENDING_SIGNALS` during the block, which may block the
    process, and must leave nothing to clean up.
    """
    handlers = {number: signal.getsignal(number) for number in ENDING_SIGNALS}
    handle_signals(lambda number, _: os._exit(status_of(number)))
    try:
        yield
    finally:
        restore_handlers(handlers)


def restore_handlers(handlers: Mapping[Any, Any]) -> None:
    """Install the former `handlers` of signals again, as far as Python can."""
    for number, handler in handlers.items():
        # None stands for a handler that a library has installed outside Python.
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def status_of(number: int) -> int:
    """Return the exit status of a command that the signal `number` has ended."""
    return 128 + number  # as in shells
