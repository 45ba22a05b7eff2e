"""Ends a starting member at a signal, before the reactor handles signals."""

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
