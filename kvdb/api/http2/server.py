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

from kvdb.api.http2.stream import StreamService
from kvdb.common.lanes import Turns
from kvdb.core.telemetry.limits import Limit, LimitHits
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog

log = Logger(namespace="kvdb.http2")

MAX_HELD_REQUEST_BYTES: Final = 64 << 20
"""Bytes of request data that all HTTP/2 connections together may buffer: short gRPC
messages or bodies that have partly arrived, and data for paused streams.  Long messages
count against a separate limit (`kvdb.api.http.body_quota`)."""

ACKNOWLEDGE_SECONDS: Final = 0.1
"""How long the reply to an HTTP/2 PING may be delayed, so that it can share one write
with other output of its connection.  Go's gRPC clients often send a PING together with
a request, so the delay must be well above the time that a write takes under load."""


class Connection(Protocol):
    """
    The parts of one HTTP/2 connection (`kvdb.api.http2.connection.HTTP2Connection`)
    that `HTTP2Server` uses to write its output, enforce limits on it, and close it.
    """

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


class Sender(Protocol):
    """
    An HTTP/2 stream whose client may send a long gRPC message or request body only once
    memory has been reserved for it.
    """

    def admitted(self) -> None:
        """
        Let the client send its long message, which had to wait until other requests
        freed enough memory.
        """


class Intake(Protocol):
    """
    The limit on the total memory of long incoming gRPC messages and request bodies
    (`kvdb.api.http.body_quota`).  Each must reserve its length before it is received.
    """

    def admit(self, sender: Sender, length: int) -> bool:
        """
        Reserve memory for an incoming message of `length` bytes.  Return whether it is
        reserved now; if not, `sender.admitted` is called when it is.
        """

    def release(self, sender: Sender) -> None:
        """
        Free the memory reserved for `sender`'s incoming message, so that other requests
        can use it.
        """


class Unsent(Protocol):
    """
    The memory quota for responses that clients have not read (`kvdb.api.http.unsent`).
    """

    @property
    def is_scarce(self) -> bool:
        """Whether so much of the quota is used that long responses should wait."""

    def recount(self, connection: Connection, length: int) -> None:
        """Set the count of unsent bytes of `connection` to `length`."""

    def release(self, connection: Connection) -> None:
        """
        Stop counting the unsent bytes of `connection`, which has sent its data or was
        lost.
        """


@define(slots=True, eq=False)
class HTTP2Server(Generic[C]):
    """
    The state that all HTTP/2 connections of a member share.  It batches their output,
    and bounds the memory that their clients take up.

    @ivar protocol: creates a connection.
    @ivar service: returns the handler for each new stream.
    @ivar idle_seconds: how long a connection may be idle before it is closed.
    @ivar now: the time of the last periodic check of time limits, so that streams need
        not read the clock.
    @ivar held_bytes: the request data that all connections buffer.
    @ivar counted_streams: the open streams that count against `MAX_COUNTED_STREAMS`.
    @ivar read_ahead_bytes: the input that all connections have read ahead.  They stop
        doing so at `max_held_bytes`.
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
    read_ahead_bytes: int = field(default=0, init=False)
    max_held_bytes: int = field(default=MAX_HELD_REQUEST_BYTES, kw_only=True)
    _open: dict[Connection, None] = field(factory=dict)
    _dirty: list[Connection] = field(factory=list)
    _in_batch: bool = False
    _end_of_turn: IDelayedCall | None = None
    _acknowledging: dict[Connection, None] = field(factory=dict)
    _acknowledge_call: IDelayedCall | None = None
    _warnings: RateLimitedLog = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._warnings = RateLimitedLog(self.clock, log)

    def cut(self, connection: Connection, limit: Limit) -> None:
        """
        Abort a connection that has exceeded `limit`, and log its client's address.
        """
        self.limit_hits.hit(limit)
        text = f"closed a connection from {connection.address} (limit {limit.label})"
        self._warnings.warn(limit.label, text)
        connection.cut()

    def accept(self) -> C:
        """Create and register the protocol object for a new HTTP/2 connection."""
        self.now = self.clock.seconds()
        connection = self.protocol(self)
        self._open[connection] = None
        return connection

    def forget(self, connection: Connection) -> None:
        """
        Remove a lost connection from the open connections, from the queue of postponed
        work, and from the count of unsent bytes.
        """
        self._open.pop(connection, None)
        self.turns.forget(connection)
        self.unsent.release(connection)
        self._acknowledging.pop(connection, None)
        if not self._acknowledging and self._acknowledge_call is not None:
            # Otherwise a timer would outlive a server whose connections are all closed.
            self._acknowledge_call.cancel()
            self._acknowledge_call = None

    # Output: this is a `kvdb.core.database.BatchListener`.

    def begin_batch(self) -> None:
        self._in_batch = True

    def end_batch(self) -> None:
        self._in_batch = False
        self._flush()

    def flush_later(self, connection: Connection) -> None:
        """
        Schedule writing a connection's output, so that several responses share one
        write.  If the member is completing several requests in a row, the write follows
        the last of them; otherwise it follows the current iteration of the reactor's
        event loop.
        """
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
        """
        Make `connection` send its delayed PING reply within `ACKNOWLEDGE_SECONDS`.
        """
        if self._acknowledge_call is None:
            self._acknowledge_call = self.clock.callLater(
                ACKNOWLEDGE_SECONDS, self._acknowledge
            )
        self._acknowledging[connection] = None

    def _acknowledge(self) -> None:
        self._acknowledge_call = None
        waiting, self._acknowledging = self._acknowledging, {}
        for connection in waiting:
            connection.acknowledge()

    # Memory.

    def hold(self, connection: Connection, change: int) -> None:
        """
        Add `change` to the request bytes that `connection` buffers.  If the total then
        exceeds `max_held_bytes`, abort the connection that buffers most.
        """
        if connection.is_cut:
            # `cut` has already subtracted all of this connection's bytes.
            return
        connection.held_bytes += change
        self.held_bytes += change
        if self.held_bytes > self.max_held_bytes:
            staying = [one for one in self._open if not one.is_cut]
            largest = max(staying, key=lambda one: one.held_bytes)
            self.cut(largest, Limit.HTTP2_REQUEST_MEMORY)

    # Calls of the site.

    def check(self) -> None:
        """Enforce the time limits of all connections; call this about once a second."""
        self.now = self.clock.seconds()
        for connection in list(self._open):
            connection.check(self.now)

    def stop(self) -> None:
        """Send GOAWAY on all connections, so that clients send no new requests."""
        for connection in list(self._open):
            connection.go_away()
