"""
What the HTTP/2 connections of one site share: when their output is written, and how
much memory their clients can take up.

Rules:

* A connection is flushed once for each batch of outcomes, else once at the end of a
  turn of the reactor.
* Acknowledgements that wait for other output are sent after `ACKNOWLEDGE_SECONDS`.
* What clients have sent and handlers cannot use yet is counted for all connections.
  Beyond `MAX_HELD_REQUEST_BYTES`, the connection that holds most is closed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Generic, Protocol, TypeVar

from attrs import Factory, define, field
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from kvdb.http2.stream import StreamService
from kvdb.telemetry.limits import Limit, LimitHits
from kvdb.telemetry.rate_limited_log import RateLimitedLog

log = Logger(namespace="kvdb.http2")

MAX_HELD_REQUEST_BYTES: Final = 64 << 20
"""Limit for parts of short messages, and data that arrived for streams that take none
now; long messages have their own quota."""

ACKNOWLEDGE_SECONDS: Final = 0.005
"""How long the acknowledgement of a PING may wait for other output."""


class Connection(Protocol):
    """See `kvdb.http2.connection`."""

    address: str
    held_bytes: int
    is_cut: bool
    transport: Any

    def next_turn(self) -> None: ...
    def flush(self) -> None: ...
    def acknowledge(self) -> None: ...
    def check(self, now: float) -> None: ...
    def go_away(self) -> None: ...
    def cut(self) -> None: ...


C = TypeVar("C", bound=Connection)


class Turns(Protocol):
    """See `kvdb.http.turns`."""

    def is_over(self) -> bool:
        """Whether this turn has used up its time."""

    def wait(self, connection: Connection) -> None:
        """Call `next_turn` in a later turn."""

    def forget(self, connection: Connection) -> None:
        """The connection is lost."""


class Sender(Protocol):
    """A stream on which a long message arrives."""

    def admitted(self) -> None:
        """The waiting message was admitted."""


class Intake(Protocol):
    """See `kvdb.http.body_quota`."""

    def admit(self, sender: Sender, length: int) -> bool:
        """Whether a message is admitted now; else `Sender.admitted` is called later."""

    def release(self, sender: Sender) -> None:
        """The message takes up no more memory."""


class Unsent(Protocol):
    """See `kvdb.http.unsent`."""

    def recount(self, connection: Connection, length: int) -> None:
        """`length` bytes of a connection are unsent."""

    def release(self, connection: Connection) -> None:
        """All was sent, or the connection lost."""


@define(slots=True, eq=False)
class HTTP2Server(Generic[C]):
    """
    @ivar protocol: makes a connection.
    @ivar service: serves all streams.
    @ivar idle_seconds: after how long an idle connection is closed.
    @ivar now: the time of the last check, so that streams need no clock.
    @ivar held_bytes: the sum of what clients make this server hold.
    @ivar counted_streams: the open streams that count against `MAX_COUNTED_STREAMS`.
    """

    protocol: Callable[[HTTP2Server[C]], C]
    service: StreamService
    clock: IReactorTime
    turns: Turns
    intake: Intake
    unsent: Unsent
    idle_seconds: float
    limit_hits: LimitHits = Factory(lambda self: LimitHits(self.clock), takes_self=True)
    now: float = 0.0
    held_bytes: int = 0
    counted_streams: int = 0
    _open: dict[Connection, None] = field(factory=dict)
    _dirty: list[Connection] = field(factory=list)
    _in_batch: bool = False
    _end_of_turn: IDelayedCall | None = None
    _acknowledging: dict[Connection, None] = field(factory=dict)
    _warnings: RateLimitedLog = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._warnings = RateLimitedLog(self.clock, log)

    def cut(self, connection: Connection, limit: Limit) -> None:
        """Close a connection that has exceeded `limit`, and log whose it was."""
        self.limit_hits.hit(limit)
        text = f"closed a connection from {connection.address} (limit {limit.label})"
        self._warnings.warn(limit.label, text)
        connection.cut()

    def accept(self) -> C:
        """A protocol for a new connection, which begins with the preface."""
        self.now = self.clock.seconds()
        connection = self.protocol(self)
        self._open[connection] = None
        return connection

    def forget(self, connection: Connection) -> None:
        """A connection is lost."""
        self._open.pop(connection, None)
        self.turns.forget(connection)
        self.unsent.release(connection)

    # Output: this is a `kvdb.database.BatchListener`.

    def begin_batch(self) -> None:
        self._in_batch = True

    def end_batch(self) -> None:
        self._in_batch = False
        self._flush()

    def flush_later(self, connection: Connection) -> None:
        """Flush a connection at the end of the batch, or of the turn."""
        self._dirty.append(connection)
        if not self._in_batch and self._end_of_turn is None:
            self._end_of_turn = self.clock.callLater(0, self._turn_ends)

    def _turn_ends(self) -> None:
        self._end_of_turn = None
        self._flush()

    def _flush(self) -> None:
        dirty, self._dirty = self._dirty, []
        for connection in dirty:
            connection.flush()

    def acknowledge_later(self, connection: Connection) -> None:
        """Call `Connection.acknowledge` soon."""
        if not self._acknowledging:
            self.clock.callLater(ACKNOWLEDGE_SECONDS, self._acknowledge)
        self._acknowledging[connection] = None

    def _acknowledge(self) -> None:
        waiting, self._acknowledging = self._acknowledging, {}
        for connection in waiting:
            connection.acknowledge()

    # Memory.

    def hold(self, connection: Connection, change: int) -> None:
        """Change how many bytes a client makes this server hold."""
        if connection.is_cut:
            return
        connection.held_bytes += change
        self.held_bytes += change
        if self.held_bytes > MAX_HELD_REQUEST_BYTES:
            staying = [one for one in self._open if not one.is_cut]
            largest = max(staying, key=lambda one: one.held_bytes)
            self.cut(largest, Limit.HTTP2_REQUEST_MEMORY)

    # Calls of the site.

    def check(self) -> None:
        """Apply the limits on time; to be called about once a second."""
        self.now = self.clock.seconds()
        for connection in list(self._open):
            connection.check(self.now)

    def stop(self) -> None:
        """Take no more requests."""
        for connection in list(self._open):
            connection.go_away()
