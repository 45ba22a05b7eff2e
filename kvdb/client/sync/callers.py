"""
The callers that a blocking client must refuse, because they cannot wait.
"""

from __future__ import annotations

import sys
import threading
from typing import Final

LOOP_THREAD_NAME: Final = "kvdb-client"
"""The name of the thread that runs the watches, kept leases and recipes."""


class Exiting(RuntimeError):
    """
    Python is exiting, so it imports no modules and runs no other threads any more.
    """

    def __init__(
        self, message: str = "Python is exiting: call the client earlier, or in atexit"
    ) -> None:
        super().__init__(message)  # `pickle` and `copy` pass the message


def check_caller() -> None:
    """
    Check that the calling thread may block.

    @raise Exiting: Python is exiting.
    @raise RuntimeError: it is the thread that renews the leases of all clients.
    """
    if sys.is_finalizing():
        raise Exiting
    thread = threading.current_thread()
    # After a fork in C, `threading` may take a new thread for one of the parent's.
    if (
        thread.name == LOOP_THREAD_NAME
        and thread.native_id == threading.get_native_id()
    ):
        raise RuntimeError("a function that the client calls cannot call the client")
