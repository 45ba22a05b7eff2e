"""The parts of an embedded member's child process that need no process of their own."""

import json
import os
import signal
import socket
from functools import partial
from queue import Queue
from types import SimpleNamespace

from kvdb.embed import child, lifeline
from tests.support.processes import PATIENCE


def test_an_invalid_option_is_reported_to_the_application(tmp_path):
    application, member = socket.socketpair()
    with application, member:
        values = {"data_dir": str(tmp_path), "port": "many"}
        assert child._run(values, partial(child._report, member.fileno())) == 1
        kind, reason, is_final = json.loads(application.recv(4096))
    assert (kind, is_final) == ("exit", False)
    assert "port" in reason and "many" in reason


def test_a_member_whose_application_has_ended_is_stopped_and_then_killed(
    tmp_path, monkeypatch
):
    signals = Queue()
    # The lifeline signals its own process, which here is that of the tests.
    harmless = SimpleNamespace(**vars(os))
    harmless.kill = lambda pid, number: signals.put((pid, number))
    monkeypatch.setattr(lifeline, "os", harmless)
    monkeypatch.setattr(lifeline, "ORPHAN_SECONDS", 0)
    application, member = socket.socketpair()
    with member:
        missing = str(tmp_path / "missing")
        lifeline.end_with_application(os.getppid(), member.fileno(), missing)
        application.close()
        sent = [signals.get(timeout=PATIENCE) for _ in range(2)]
    assert sent == [(os.getpid(), signal.SIGTERM), (os.getpid(), signal.SIGKILL)]
