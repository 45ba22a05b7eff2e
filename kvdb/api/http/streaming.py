"""
Streaming responses: bodies written in pieces, with flow control.

A handler returns a `StreamingResponse`: headers, and a function that starts the body.
The function gets a `Sink` to write to, and returns a `Source`, which is paused and
resumed as the client reads.

Rules: an incomplete body aborts the connection, so that the client cannot take it for a
complete one.  The connection is also aborted if the body has ended and the client does
not read the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

from attrs import define, field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer, IReactorTime
from zope.interface import implementer

STREAM_LINGER_SECONDS: Final = 60.0
"""How long a client may take to read the rest of a streaming response that has
ended.  It is the last response on its connection, and gets as long as any other."""

PIECE_BYTES: Final = 32 << 10
"""The most bytes of a large revision that are written to a watch's client at once.  The
next piece waits while the client's connection is full."""

UNBUFFERED: Final = {b"x-accel-buffering": b"no"}
"""The header for a stream of events, which nginx would otherwise hold back until they
fill a buffer.  A download must not have it: nginx's buffer frees the member from a slow
client."""


class Source(Protocol):
    """The producer of a streaming response's body, such as a watch or a backup."""

    def pause(self) -> None:
        """
        Stop writing: the client reads too slowly, so more would pile up in memory.
        """

    def resume(self) -> None:
        """Continue writing the body, because the client has caught up."""

    def stop(self) -> None:
        """
        Release the producer's resources, because the response's body has ended or the
        client is gone.  This is called once.
        """


@frozen(slots=True)
class StreamingResponse:
    """
    A response whose body is written in pieces.

    @ivar begin: starts producing the body.  It is called once with the `Sink` to which
        the body is written, may write immediately, and returns the body's producer.
    @ivar drop: called instead of `begin` if no body is sent: for a HEAD request, or
        because access was revoked in the meantime.
    @ivar is_large_read: whether each piece waits its turn among the large reads, and so
        is held as their responses are (`kvdb.common.large_reads`).
    """

    headers: Mapping[bytes, bytes]
    clock: IReactorTime
    begin: Callable[[Sink], Source]
    drop: Callable[[], None]
    is_large_read: bool = False


@implementer(IPushProducer)
@define(slots=True, eq=False)
class Sink:
    """
    Writes the body of one streaming response, and pauses the body's producer (a
    `Source`) while the client reads too slowly.

    @ivar done: fires when the body was written; cancelled if the client disconnects.
    @ivar is_large_read: see `StreamingResponse`.
    """

    _request: Any
    _clock: IReactorTime
    done: Deferred[bytes] = field(init=False)
    _source: Source | None = None
    _is_paused: bool = False
    _ended: bool = False
    _left_in_chunk: int = field(default=0, init=False)
    is_large_read: bool = field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self.done = Deferred()

    def start(self, stream: StreamingResponse) -> Deferred[bytes]:
        """
        Start the producer of `stream`; the result fires when the body is complete.
        """
        self.is_large_read = stream.is_large_read
        gone: Deferred[None] = self._request.notifyFinish()
        gone.addBoth(self._on_request_end)
        self._request.registerProducer(self, True)
        # `begin` may end the body or fill the transport before the source is known, so
        # the source is stopped or paused afterwards.
        source = stream.begin(self)
        self._source = source
        if self._ended:
            source.stop()
        elif self._is_paused:
            source.pause()
        return self.done

    def write(self, data: bytes) -> None:
        """Write the next piece of the response's body, unless the body has ended."""
        if self._ended:
            return
        if not self._left_in_chunk:
            self._request.write(data)
            return
        self._left_in_chunk -= len(data)
        assert self._left_in_chunk >= 0, "a chunk is longer than was announced"
        self._request.channel.write(data if self._left_in_chunk else data + b"\r\n")

    def begin_chunk(self, length: int) -> None:
        """
        Let the next `length` bytes form one chunk of HTTP/1.1, although they are
        written in pieces.  Only a request of twisted.web can do that.
        """
        self.write(b"")  # sends the head, which decides whether there are chunks
        if not self._ended and self._request.chunked:
            self._request.channel.write(b"%x\r\n" % length)
            self._left_in_chunk = length

    def finish(self) -> None:
        """End the response's body as complete, and stop its producer."""
        if self._ended:
            return
        self._end()
        if self._is_paused:
            abort = self._request.transport.abortConnection
            self._clock.callLater(STREAM_LINGER_SECONDS, abort)
        self._request.unregisterProducer()
        self.done.callback(b"")

    def abort(self) -> None:
        """Abort the connection, so that the client sees that the body is incomplete."""
        if not self._ended:
            self._request.transport.abortConnection()

    def _end(self) -> None:
        self._ended = True
        if self._source is not None:
            self._source.stop()

    def _on_request_end(self, _: object) -> None:
        """Stop the producer, as the request has finished or its connection was lost."""
        if not self._ended:
            self._end()

    # IPushProducer: called by the connection.

    def pauseProducing(self) -> None:
        self._is_paused = True
        if not self._ended and self._source is not None:
            self._source.pause()

    def resumeProducing(self) -> None:
        self._is_paused = False
        if not self._ended and self._source is not None:
            self._source.resume()

    def stopProducing(self) -> None:
        if not self._ended:
            self._end()
