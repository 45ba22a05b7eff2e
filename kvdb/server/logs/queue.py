"""
A bounded queue between the code that logs and the destination of the log.

A write to a full pipe, a hung disk or a stalled syslog daemon blocks for as long as the
other side likes.  So a thread writes the log, and the reactor only appends to a queue.

Rules:

* A line that does not fit into the queue, or whose write fails, is dropped and counted.
  When the destination works again, a notice in the place of the gap gives the number.
* While the reactor runs, nobody waits for the destination.  Before and after that, the
  process can end at any moment without running exit handlers: twistd ends by sending
  itself a signal.  So `write` then waits for its line, up to `LOG_FLUSH_SECONDS` for
  all lines together.
* Signal handlers and finalizers log too, in the middle of any other call.  That is why
  the lock is reentrant.
* If the system refuses to start the thread, lines stay queued, and each new one repeats
  the start.  A caller that would wait for the thread writes the lines itself.
"""

from __future__ import annotations

import select
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol

from kvdb.core.threads import RetriedThread

MAX_QUEUED_LOG_BYTES: Final = 1 << 20
"""The total size of the log lines that may wait to be written; more are dropped."""

LOG_FLUSH_SECONDS: Final = 2.0
"""How long a start, or an exit, waits in total for a log destination that is stuck."""

LOG_BATCH_BYTES: Final = select.PIPE_BUF
"""The size up to which lines are written together.  After each write the thread has to
wait for the interpreter lock, so single lines would limit the rate.  A pipe does not
mix a write of this size with those of other processes."""


class Destination(Protocol):
    """A place that log lines are written to.  Its methods may block and may raise."""

    def write(self, lines: Sequence[bytes]) -> None:
        """Write the log lines `lines`, which are encoded in UTF-8."""

    def rotate(self) -> None:
        """Begin a new file, if the destination is a file that can be rotated."""


class LogQueue:
    """
    A bounded queue of log lines, which a thread writes to their destination.  Log
    observers use it as a text file, and pass one event to each call of `write`.

    @param notice: formats the line that reports a number of dropped lines.
    @ivar dropped: the number of lines that were dropped since the start.
    @param max_bytes, batch_bytes: see `MAX_QUEUED_LOG_BYTES` and `LOG_BATCH_BYTES`.
    @param gather_seconds: how long the thread waits for more lines before a write.
    """

    def __init__(
        self,
        destination: Destination,
        notice: Callable[[int], str],
        *,
        max_bytes: int = MAX_QUEUED_LOG_BYTES,
        batch_bytes: int = LOG_BATCH_BYTES,
        gather_seconds: float = 0.0,
    ) -> None:
        self._max_bytes = max_bytes
        self._batch_bytes = batch_bytes
        self._gather_seconds = gather_seconds
        self._closed = threading.Event()
        self.dropped = 0
        self._destination = destination
        self._notice = notice
        self._changed = threading.Condition(threading.RLock())
        self._queue: deque[bytes | int] = deque()  # a number stands for dropped lines
        self._queued_bytes = 0
        self._unreported = 0
        self._must_rotate = False
        self._is_writing = False
        self._wait_seconds = LOG_FLUSH_SECONDS
        self._thread: RetriedThread | None = None

    def start(self) -> None:
        """
        Start the thread that writes the log.  A daemon must fork before this call,
        because threads do not survive a fork.
        """
        if self._thread is None:
            self._thread = RetriedThread("log", self._run)
        self._thread.try_start()

    def stop_waiting(self) -> None:
        """Let `write` return at once from now on, because the reactor is starting."""
        self._wait_seconds = 0.0

    def resume_waiting(self) -> None:
        """
        Wait until the queued log lines are written, and let each later `write` wait
        too.  This is called when the reactor has stopped, and the process may end at
        any moment.
        """
        with self._changed:
            self._wait_seconds = LOG_FLUSH_SECONDS
            self._wait_until_written()

    def close(self) -> bool:
        """
        Write the queued lines and end the thread.  Return False if that has not
        succeeded within `LOG_FLUSH_SECONDS`.
        """
        with self._changed:
            self._queue.append(0)  # an empty gap, which reports any earlier failures
            self._closed.set()
            self._changed.notify_all()
        if self._thread is None:
            return True
        if not self._thread.try_start():
            self._write_all()
        return self._thread.join(LOG_FLUSH_SECONDS)

    def write_if_never_started(self) -> None:
        """Write the queued lines of a daemon that exits before it has started."""
        if self._thread is None:
            self._write_all()

    def _write_all(self) -> None:
        """Write the queued lines in the caller's thread, as the queue has none."""
        while self._has_work():
            self._write_next()

    def write(self, text: str) -> None:
        """Queue a line, or drop it if the queue is full."""
        line = _encode(text)
        if self._thread is not None:
            self._thread.try_start()
        with self._changed:
            if self._queued_bytes + len(line) <= self._max_bytes:
                self._queued_bytes += len(line)
                self._queue.append(line)
            else:
                self.dropped += 1
                if self._queue and isinstance(gap := self._queue[-1], int):
                    self._queue[-1] = gap + 1
                else:
                    self._queue.append(1)
            self._changed.notify_all()
            self._wait_until_written()

    def flush(self) -> None:
        """Do nothing: observers call this after each line, and must not wait."""

    def rotate(self) -> None:
        """Have the destination begin a new file before the next write."""
        with self._changed:
            self._must_rotate = True
            self._changed.notify_all()

    def _has_work(self) -> bool:
        return bool(self._queue) or self._must_rotate

    def _wait_until_written(self) -> None:
        if self._wait_seconds <= 0 or self._thread is None:
            return
        if self._thread.thread is None:
            self._write_all()
            return
        if self._thread.thread is threading.current_thread():
            return
        began = time.monotonic()
        self._changed.wait_for(
            lambda: not (self._has_work() or self._is_writing), self._wait_seconds
        )
        self._wait_seconds -= time.monotonic() - began

    # The thread that writes.

    def _run(self) -> None:
        while True:
            with self._changed:
                self._is_writing = False
                self._changed.notify_all()
                if self._closed.is_set() and not self._has_work():
                    return
                self._changed.wait_for(self._has_work)
                self._is_writing = True
                is_behind = self._queued_bytes >= self._batch_bytes
            if self._gather_seconds and not is_behind:
                self._closed.wait(self._gather_seconds)
            self._write_next()

    def _write_next(self) -> None:
        with self._changed:
            must_rotate, self._must_rotate = self._must_rotate, False
            if self._queue and isinstance(gap := self._queue[0], int):
                self._queue.popleft()
                self._unreported += gap
            lines = self._take_batch()
        # Errors of the destination cannot be logged, and must not end this thread.
        if must_rotate:
            with suppress(Exception):
                self._destination.rotate()
        try:
            if self._unreported:
                self._destination.write([_encode(self._notice(self._unreported))])
                self._unreported = 0
            if lines:
                self._destination.write(lines)
        except Exception:
            with self._changed:
                self._unreported += len(lines)
                self.dropped += len(lines)
        with self._changed:
            self._queued_bytes -= sum(map(len, lines))

    def _take_batch(self) -> list[bytes]:
        lines: list[bytes] = []
        size = 0
        while self._queue and isinstance(line := self._queue[0], bytes):
            size += len(line)
            if lines and size > self._batch_bytes:
                break
            lines.append(line)
            self._queue.popleft()
        return lines


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "backslashreplace")
