"""
The lanes (`kvdb.common.lanes`) in which a member serves its clients.

Rules:

* Bulk work proceeds in slices, which share `TURN_SECONDS` of each turn of the reactor:
  ranges, long responses, and requests that a client has pipelined.
* Short requests have lanes of their own, and so never wait behind bulk work.
* On the fast path, the write of one key and the read of a short value that is in memory
  have no lane, because postponing them would cost about as much as serving them.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, TypeAlias, TypeVar

from attrs import define, field

from kvdb.common.lanes import Lane, Waiting

TURN_SECONDS: Final = 0.001
"""How long one iteration ("turn") of the reactor's event loop may spend on bulk work.
It is short because a write needs about five iterations on the leader, and is delayed in
each."""


T = TypeVar("T")

Steps: TypeAlias = Generator[Any, Any, T]
"""The return type of a generator whose result is a `T`, and which runs under
`inlineCallbacks` or as a task (`kvdb.http.tasks`)."""


@define(slots=True, eq=False)
class Turns(Lane):
    """
    The lane of bulk work, which also holds the lanes of short requests.

    @ivar requests: the lane in which all other requests of the HTTP API begin.
    @ivar probes: the lane of health checks and operators' requests.
    @ivar streams: the lane of the input of HTTP/2 connections.
    @ivar reads: the lane of reads of single keys, which may have to wait for the disk.
    """

    seconds: float = field(default=TURN_SECONDS, kw_only=True)
    requests: Lane = field(init=False)
    probes: Lane = field(init=False)
    streams: Lane = field(init=False)
    reads: Lane = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.requests, self.probes = Lane(self.clock), Lane(self.clock)
        self.streams, self.reads = Lane(self.clock), Lane(self.clock)

    def is_over(self) -> bool:
        """
        Whether bulk work has used up its time in this turn of the reactor.  The time
        counts from the first call in the turn, since a timer costs little beside a
        slice.
        """
        if not self.measured:
            self._start_measuring()
        return self.clock.seconds() >= self._deadline

    def forget(self, connection: Waiting) -> None:
        """Remove `connection` from the queues of all lanes."""
        Lane.forget(self, connection)
        for lane in (self.requests, self.probes, self.streams, self.reads):
            lane.forget(connection)
