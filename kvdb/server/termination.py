"""What signals do to a member's process before its services handle them."""

from __future__ import annotations

import os
import signal
from typing import NoReturn


def terminate(number: int, _: object) -> NoReturn:
    """Handle a signal by ending the process as the signal's default action does."""
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    # Only process 1 of a container gets here: the kernel does not terminate it.
    os._exit(128 + number)


def survive_reloads() -> None:
    """
    Ignore SIGHUP if a service manager has started this process.  A member that has
    files to reload sets its own handler later.

    `systemctl reload` sends that signal, and systemd counts a death by it as a clean
    exit, after which it does not restart the member.
    """
    if os.environ.get("NOTIFY_SOCKET"):
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
