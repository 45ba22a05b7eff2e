"""The queue of the log, with destinations that hang or fail."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest

from kvdb.server.logs import queue as log_queue
from kvdb.server.logs.destinations import Stream
from kvdb.server.logs.queue import MAX_QUEUED_LOG_BYTES, LogQueue
from tests.support.processes import PATIENCE, until


class Destination:
    """Blocks until `works` is set, and fails while it has an `error`."""

    def __init__(self):
        self.lines = []
        self.error = None
        self.works = threading.Event()

    def write(self, lines):
        self.works.wait()
        if self.error:
            raise self.error
        self.lines += [line.decode() for line in lines]

    def rotate(self):
        raise PermissionError


@pytest.fixture
def destination(monkeypatch):
    monkeypatch.setattr(log_queue, "LOG_FLUSH_SECONDS", PATIENCE)
    made = Destination()
    yield made
    made.works.set()


def started(destination):
    queue = LogQueue(destination, "dropped {}".format)
    queue.start()
    return queue


def test_lines_beyond_the_bound_are_counted_and_reported_in_their_place(destination):
    queue = started(destination)
    queue.stop_waiting()
    lines = [f"{number:é>512}" for number in range(1100, 3100)]
    fitting = MAX_QUEUED_LOG_BYTES // len(lines[0].encode())
    for line in [*lines, "short"]:
        queue.write(line)
    assert queue.dropped == len(lines) - fitting
    destination.works.set()
    queue.resume_waiting()
    assert destination.lines == [*lines[:fitting], f"dropped {queue.dropped}", "short"]
    queue.write(lines[0])
    assert destination.lines[-1] == lines[0]


def test_the_notice_does_not_wait_for_another_line(destination):
    queue = started(destination)
    queue.stop_waiting()
    queue.write("x" * (MAX_QUEUED_LOG_BYTES + 1))
    destination.works.set()
    until(lambda: destination.lines == ["dropped 1"], "the notice is written")


def test_lines_that_cannot_be_written_are_reported_later(destination):
    destination.works.set()
    destination.error = BrokenPipeError()
    queue = started(destination)
    queue.write("a")
    queue.rotate()
    queue.write("b")
    destination.error = None
    queue.write("c\udcff")
    assert (queue.dropped, destination.lines) == (2, ["dropped 2", "c\\udcff"])


def test_all_last_lines_share_one_timeout(destination, monkeypatch):
    monkeypatch.setattr(log_queue, "LOG_FLUSH_SECONDS", 0.05)
    queue = started(destination)
    queue.resume_waiting()
    for _ in range(100_000):  # with a timeout for each, this would take over an hour
        queue.write("x")
    assert (queue.dropped, destination.lines) == (0, [])


def test_a_daemon_that_fails_before_its_start_writes_its_lines(destination):
    destination.works.set()
    queue = LogQueue(destination, str)
    queue.write("why")
    assert destination.lines == []
    queue.write_if_never_started()
    assert destination.lines == ["why"]


def test_a_fifo_gets_whole_lines_from_a_reader_that_comes_late(tmp_path: Path):
    os.mkfifo(fifo := tmp_path / "fifo")
    queue = started(Stream.open(str(fifo)))
    queue.stop_waiting()
    line = "x" * 200_000 + "\n"  # more than a pipe holds
    queue.write(line)
    with fifo.open() as reading:
        assert reading.readline() == line
