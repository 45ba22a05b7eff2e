"""
What is served over HTTP/2: streams, each with a handler.

A `StreamService` is called for each request, when its headers have arrived, and returns
the `StreamHandler` that serves it::

            received, half_closed, gone, writable
    Stream  ------------------------------------>  StreamHandler
            <------------------------------------
             respond, send, end, reset, pause, resume, expect

Rules:

* A handler may call its stream at any time, also in the calls that it gets.  After the
  end of a stream, by whichever side, such calls have no effect.
* A handler gets no calls once it has ended or reset its stream, nor after `gone`.
* What is written is sent together with what other streams of the connection write in
  the same batch of outcomes, or turn of the reactor.
* A handler holds at most the message that is arriving, and says so if a part of it is
  missing (`Stream.expect`), so that the memory of all clients is bounded.  It ends or
  resets the stream if a message is longer than it accepts.
* A request must end within a bounded time, unless its response has begun.  So a handler
  that takes messages for a long time calls `Stream.respond` first.
* A handler that may write much does so only while `Stream.is_full` is false.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final, Protocol

Headers = Sequence[tuple[bytes, bytes]]
"""Names, in lower case, and values."""

FULL_BYTES: Final = 64 << 10
"""A stream is full if more of its response is unsent."""

CONNECTION_FULL_BYTES: Final = 8 << 20
"""All streams of a connection are full if more is unsent of all their responses."""

NO_ERROR: Final = 0x0
INTERNAL_ERROR: Final = 0x2
REFUSED_STREAM: Final = 0x7
CANCEL: Final = 0x8
ENHANCE_YOUR_CALM: Final = 0xB
"""Some codes for `Stream.reset` (RFC 9113, section 7)."""


def is_grpc(headers: Headers) -> bool:
    """Whether a request is a call of gRPC, whose errors have the HTTP status 200."""
    head = dict(headers)
    kind = head.get(b"content-type", b"")
    return head.get(b":method") == b"POST" and (
        kind == b"application/grpc"
        or kind.startswith((b"application/grpc+", b"application/grpc;"))
    )


class StreamHandler(Protocol):
    """Serves one stream.  Its methods may not raise."""

    def received(self, data: bytes) -> None:
        """The next part of the request's body, never empty."""

    def half_closed(self) -> None:
        """The client has sent everything."""

    def gone(self) -> None:
        """The client has reset the stream, or the connection is lost.  Called once."""

    def writable(self) -> None:
        """There is room again, after `Stream.is_full` was true."""

    def stopping(self) -> None:
        """The server is stopping: a stream without an end of its own must end now."""


class Stream(Protocol):
    """
    One request and its response.

    @ivar headers: of the request, with its pseudo headers (`:path` and so on); empty
        once the service has returned its handler, which keeps what it needs.
    @ivar address: the client's IP address.
    @ivar certificate_name: the common name in the client's certificate, if one was
        required and verified; else None.
    @ivar has_trailers: fields have followed the request's body.
    """

    @property
    def headers(self) -> Headers: ...
    @property
    def address(self) -> str: ...
    @property
    def certificate_name(self) -> str | None: ...
    @property
    def has_trailers(self) -> bool: ...

    @property
    def is_full(self) -> bool:
        """
        Whether the client reads too slowly: more than `FULL_BYTES` of this response are
        unsent, or `CONNECTION_FULL_BYTES` of all on the connection.  If so,
        `StreamHandler.writable` is called later.
        """

    @property
    def local_address(self) -> Any:
        """The address at which the client connected, as `getHost` returns it."""

    @property
    def connection(self) -> Hashable:
        """A value that is equal for the streams of one connection."""

    @property
    def is_congested(self) -> bool:
        """
        Whether the connection's transport is full, so that no stream can send now.  If
        so, `StreamHandler.writable` is called later.
        """

    def inform(self, headers: Headers) -> None:
        """Send an interim response (1xx), before `respond`."""

    def respond(self, headers: Headers) -> None:
        """Begin the response; `headers` start with `:status`."""

    def send(self, data: bytes) -> None:
        """Send the next part of the response's body, after `respond`."""

    def end(self, trailers: Headers) -> None:
        """
        End the response with trailers, if any.  Without `respond` before, they are the
        only headers of the response, and start with `:status`.
        """

    def respond_whole(self, headers: Headers, body: bytes, trailers: Headers) -> None:
        """The same as `respond`, `send` and `end`, at less cost."""

    def reset(self, code: int) -> None:
        """Abort the stream with an error code of HTTP/2."""

    def pause(self) -> None:
        """Take no more of the request: the client is held back by its window."""

    def resume(self) -> None:
        """Take more.  May call `received` and `half_closed` before it returns."""

    def count(self, change: int) -> None:
        """Count `change` more bytes as held, until the end of the stream."""

    def expect(self, length: int, arrived: int = 0) -> None:
        """
        A message of `length` bytes is arriving, of which the handler holds `arrived`.

        To be called once for each message that does not arrive as a whole.  It counts
        as held until the next call, which may be `expect(0)`, or the end of the stream.
        A long message waits until there is memory for it, and must then arrive within a
        bounded time.  Before the response has begun, what arrived counts in any case.
        """


StreamService = Callable[[Stream], StreamHandler]
"""Begins to serve a stream.  May not raise; may end or reset the stream."""
