"""Downloads segments before they are needed, so that a restore seldom waits for one."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from threading import Thread
from typing import Final

from attrs import define, field

from kvdb.core.backup.names import Segment
from kvdb.core.backup.storage.interface import Storage

FETCH_AHEAD_SEGMENTS: Final = 32
"""The most segments that are being downloaded, or wait to be applied."""

FETCH_AHEAD_BYTES: Final = 64 << 20
"""The most bytes in those segments.  A larger one is downloaded alone."""

Download = Callable[[], bytes]

Start = Callable[[Download], Download]
"""Starts a download, and returns a function that waits for its result."""


def in_thread(download: Download) -> Download:
    """A `Start` that uses a daemon thread, which does not delay the process's exit."""
    future: Future[bytes] = Future()

    def run() -> None:
        try:
            future.set_result(download())
        except BaseException as error:
            future.set_exception(error)

    Thread(target=run, name="download", daemon=True).start()
    return future.result


@define(slots=True, eq=False)
class Fetcher:
    """Gets segments from `storage`, ahead of time if they were announced."""

    storage: Storage
    start: Start
    _planned: deque[Segment] = field(factory=deque, init=False)
    _started: dict[Segment, Download] = field(factory=dict, init=False)

    def expect(self, segments: Iterable[Segment]) -> None:
        """Announce the segments that will be wanted next, in their order."""
        self._planned, self._started = deque(segments), {}
        self._start_more()

    def get(self, segment: Segment) -> bytes:
        """Return the content of `segment`, and drop those that were skipped."""
        if segment not in self._started:
            return self.storage.get(segment.name)
        while (first := next(iter(self._started))) != segment:
            del self._started[first]
        try:
            return self._started.pop(segment)()
        finally:
            self._start_more()

    def _start_more(self) -> None:
        planned, started = self._planned, self._started
        size = sum(one.size for one in started)
        while planned and len(started) < FETCH_AHEAD_SEGMENTS:
            size += planned[0].size
            if started and size > FETCH_AHEAD_BYTES:
                return
            segment = planned.popleft()
            started[segment] = self.start(partial(self.storage.get, segment.name))
