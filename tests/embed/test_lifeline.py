"""The hand-over of a data directory from a member whose application has ended."""

import fcntl
import os
from threading import Thread

import pytest

from kvdb.embed.lifeline import wait_for_previous_member
from tests.embed.applications import after, application
from tests.support.processes import PATIENCE

SLOW_TO_STOP = """
import os, signal, socket
from kvdb.embed import lifeline
lifeline.ORPHAN_SECONDS = 1000
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
own, applications = socket.socketpair()
lifeline.end_with_application(os.getppid(), own.fileno(), ".")
applications.close()
signal.sigwait([signal.SIGTERM])
print("stopping", flush=True)
input()
"""


def test_a_new_member_waits_for_one_whose_application_has_ended(tmp_path):
    waiting = Thread(target=wait_for_previous_member, args=[str(tmp_path)], daemon=True)
    with application(tmp_path, "-c", SLOW_TO_STOP) as process:
        after(process, "stopping")
        waiting.start()
        directory = os.open(tmp_path, os.O_RDONLY)
        with pytest.raises(BlockingIOError):
            fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(directory)
        assert waiting.is_alive()
    waiting.join(PATIENCE)
    assert not waiting.is_alive()
