"""
Ends an embedded member's process when its application has ended, however that happened.

The kernel's `PR_SET_PDEATHSIG` cannot do this, because it fires when the *thread* that
started the child ends.  The end of a socket is not enough either, because forks of the
application keep the socket open.  So a thread watches both the socket, which also
notices an `exec`, and the id of the parent process.

An application that is restarted at once can find its data directory still in use by its
previous member.  So a member whose application has ended locks the directory itself
with `flock`, and a new member waits for that lock before it opens the data.
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
import time
from contextlib import suppress
from typing import Final

from kvdb.core.threads import start_thread

POLL_MILLISECONDS: Final = 100
"""How often a member checks that its application's process still exists."""

ORPHAN_SECONDS: Final = 15.0
"""The time after its application's end at which a member that still runs is killed."""


def end_with_application(application_pid: int, channel: int, data_dir: str) -> None:
    """
    Start the thread that ends this process after its parent, `application_pid`.

    @param channel: the file descriptor of a socket whose other end the parent holds.
    @raise NoThread: the thread was not started.
    """

    def watch() -> None:
        poller = select.poll()
        poller.register(channel, select.POLLIN)
        while os.getppid() == application_pid and not poller.poll(POLL_MILLISECONDS):
            pass
        with suppress(OSError):
            fcntl.flock(os.open(data_dir, os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(ORPHAN_SECONDS)
        os.kill(os.getpid(), signal.SIGKILL)

    start_thread("lifeline", watch)


def wait_for_previous_member(data_dir: str) -> None:
    """Wait until a member in `data_dir` whose application has ended has exited."""
    with suppress(OSError):  # the member's own checks report an unusable directory
        directory = os.open(data_dir, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
        finally:
            os.close(directory)
