"""The restarts of a member's process, and its log, without real processes."""

import json
import logging
from threading import Event

import pytest

from kvdb.embed import Exit, StartError, supervisor
from kvdb.embed.forwarded_log import forward
from tests.support.processes import PATIENCE


class Crashing:
    """A process that ends once for each `Exit`.  Its second restart fails."""

    data_dir = "/data"

    def __init__(self, exits):
        self.exits = list(exits)
        self.starts = 0

    def wait(self):
        return self.exits.pop(0)

    def start(self):
        self.starts += 1
        if self.starts == 2:
            raise StartError("no memory")


def test_the_delay_doubles_up_to_a_limit_until_an_exit_is_final(monkeypatch, caplog):
    monkeypatch.setattr(supervisor, "FIRST_DELAY_SECONDS", 0.001)
    monkeypatch.setattr(supervisor, "LONGEST_DELAY_SECONDS", 0.004)
    process = Crashing([Exit("a"), Exit("b"), Exit("c"), Exit("removed", True)])
    done = Event()
    supervisor.Supervisor(
        process, True, lambda end: end.is_final and done.set()
    ).start()
    assert done.wait(PATIENCE)
    assert [text.partition(", and ")[2] for text in caplog.messages] == [
        "is restarted in 0.001 s: a",
        "is restarted in 0.002 s: b",
        "is restarted in 0.004 s: no memory",
        "is restarted in 0.004 s: c",
        "is not restarted: removed",
    ]
    assert process.starts == 4


def test_a_crash_is_reported_without_restarts_too(caplog):
    done = Event()
    supervisor.Supervisor(Crashing([Exit("a")]), False, lambda _: done.set()).start()
    assert done.wait(PATIENCE)
    assert caplog.messages == ["the member in /data ended, and is not restarted: a"]


@pytest.mark.parametrize(
    ("name", "level"),
    [("debug", 10), ("info", 20), ("warn", 30), ("error", 40), ("critical", 50)],
)
def test_an_event_keeps_its_level(name, level, caplog):
    caplog.set_level(logging.DEBUG)
    event = {"level": name, "namespace": "kvdb.raft", "message": "100%s"}
    assert forward(json.dumps({**event, "traceback": "frames"}), "/data")
    assert caplog.record_tuples == [("kvdb.member.raft", level, "100%s\nframes")]
    assert caplog.records[0].kvdb_data_dir == "/data"


@pytest.mark.parametrize("line", ["Segmentation fault", "[1]", "7", "{}"])
def test_other_output_is_a_warning(line, caplog):
    assert not forward(line, "/data")
    assert caplog.record_tuples == [("kvdb.member", logging.WARNING, line)]
