"""
Connections that carry one frame in each direction, and need no handshake.

A process uses them while it is no working member: to learn its id
(`kvdb.core.peer.joining`), and to be replaced (`kvdb.core.peer.rejoining`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred, succeed
from twisted.internet.interfaces import (
    IDelayedCall,
    IListeningPort,
    IProtocolFactory,
    IReactorTime,
)
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from kvdb.core.peer.addresses import Dial
from kvdb.core.peer.connection import MAX_HANDSHAKES, PeerSettings, QuietFactory
from kvdb.core.peer.framing import (
    MAX_HELLO_BYTES,
    Frame,
    FrameProtocol,
    FrameTooLong,
    FrameType,
    ProtocolError,
)
from kvdb.core.peer.handshake import NOT_A_PEER_RESPONSE
from kvdb.core.tls.reasons import of_lost

T = TypeVar("T")

Listen = Callable[[IProtocolFactory], IListeningPort]
"""
A function that listens with a factory at this member's own peer URL, or raises
`CannotListenError`.
"""

Respond = Callable[[Any, FrameType, bytes], Frame]
"""
A function that returns the response to a connection's first frame, given the transport
and the frame's type and body.  It raises `ProtocolError` for a frame that it rejects.
"""

_STOPPING = "this member stops"


class _Exchange(FrameProtocol, Generic[T]):
    """
    A connection that lasts for the first frame from the other side only.

    @ivar received: fires with what `read` makes of that frame, or with the reason why
        none arrived.
    @ivar gone: fires when the connection has closed.
    @param connections: a list that holds this connection while it is open.
    @param first: the frame to send, if this side dialled.
    """

    def __init__(
        self,
        clock: IReactorTime,
        connections: list[_Exchange[Any]],
        read: Callable[[FrameType, bytes], T],
        first: Frame | None = None,
    ) -> None:
        super().__init__(MAX_HELLO_BYTES)
        self.received: Deferred[T | str] = Deferred()
        self.gone: Deferred[None] = Deferred()
        self._clock = clock
        self._connections = connections
        self._read = read
        self._first = first
        self._timeout: IDelayedCall | None = None

    def connectionMade(self) -> None:
        self._connections.append(self)
        seconds = PeerSettings().handshake_seconds
        self._timeout = self._clock.callLater(
            seconds, self.abort, f"no handshake in {seconds:g} s"
        )
        if self._first is not None:
            self.send_frame(*self._first)

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        self._end(self._read(kind, body))
        self.transport.loseConnection()

    def protocol_broken(self, error: ProtocolError) -> None:
        if self._first is None and isinstance(error, FrameTooLong):
            self.transport.write(NOT_A_PEER_RESPONSE)
        self._end(f"it is not a kvdb peer ({error.reason})")
        self.transport.loseConnection()

    def abort(self, why: str) -> None:
        """Close the connection at once."""
        self._end(why)
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._timeout is not None and self._timeout.active():
            self._timeout.cancel()
        self._connections.remove(self)
        self._end(of_lost(self.transport, reason))
        self.gone.callback(None)

    def _end(self, result: T | str) -> None:
        self.finished = True
        if not self.received.called:
            self.received.callback(result)


class Exchanges:
    """Makes and accepts connections of one frame each way, until it is closed."""

    def __init__(self, clock: IReactorTime, dial: Dial) -> None:
        self._clock = clock
        self._dial = dial
        self._port: IListeningPort | None = None
        self._accepted: list[_Exchange[Any]] = []
        self._dialled: list[_Exchange[Any]] = []
        self._connecting: list[Deferred[Any]] = []
        self._is_closed = False

    def ask(
        self, url: str, frame: Frame, read: Callable[[FrameType, bytes], T]
    ) -> Deferred[T | str]:
        """
        Send `frame` to the peer URL `url`.  The result fires with what `read` makes of
        the response, or with the reason why there was none.

        @param read: raises `ProtocolError` for a response that it rejects.
        """
        if self._is_closed:
            return succeed(_STOPPING)
        connection = _Exchange(self._clock, self._dialled, read, frame)
        try:
            endpoint = self._dial(url)
        except ValueError as error:  # an invalid URL that an earlier release stored
            return succeed(str(error))
        connecting: Deferred[Any] = endpoint.connect(QuietFactory(lambda: connection))
        self._connecting.append(connecting)

        def connected(result: object) -> Deferred[T | str] | str:
            self._connecting.remove(connecting)
            if isinstance(result, Failure):
                return result.getErrorMessage()
            return connection.received

        return connecting.addBoth(connected)

    def listen(self, listen: Listen, respond: Respond) -> None:
        """Accept connections, unless that is done already.  `listen` may raise."""
        if self._port is None:
            self._port = listen(QuietFactory(lambda: self._accept(respond)))

    def _accept(self, respond: Respond) -> _Exchange[None] | None:
        if self._is_closed:
            return None
        silent = [one for one in self._accepted if not one.finished]
        if len(silent) >= MAX_HANDSHAKES:
            silent[0].abort("too many connections")

        def read(kind: FrameType, body: bytes) -> None:
            connection.send_frame(*respond(connection.transport, kind, body))

        connection = _Exchange(self._clock, self._accepted, read)
        return connection

    def close(self) -> Deferred[Any]:
        """Close the port and all connections; the result fires once they are gone."""
        self._is_closed = True
        for connecting in list(self._connecting):
            connecting.cancel()
        waiting: list[Deferred[Any]] = []
        for connection in [*self._accepted, *self._dialled]:
            waiting.append(connection.gone)
            connection.abort(_STOPPING)
        port, self._port = self._port, None
        if port is not None:
            waiting.append(maybeDeferred(port.stopListening))
        return gatherResults(waiting, consumeErrors=True)
