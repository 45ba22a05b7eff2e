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
"""HTTP/2 header fields as (name, value) tuples, with the names in lower case."""

FULL_BYTES: Final = 64 << 10
"""Unsent bytes of one HTTP/2 response above which its stream counts as full, so that
the request's handler stops writing until the client has read more."""

CONNECTION_FULL_BYTES: Final = 8 << 20
"""Unsent bytes of an HTTP/2 connection above which the handlers of all its streams stop
writing until the client has read more."""

NO_ERROR: Final = 0x0
INTERNAL_ERROR: Final = 0x2
REFUSED_STREAM: Final = 0x7
CANCEL: Final = 0x8
ENHANCE_YOUR_CALM: Final = 0xB
"""The HTTP/2 error code for a client that causes too much load (RFC 9113, 7)."""


def is_grpc(headers: Headers) -> bool:
    """Whether a request is a call of gRPC, whose errors have the HTTP status 200."""
    head = dict(headers)
    kind = head.get(b"content-type", b"")
    return head.get(b":method") == b"POST" and (
        kind == b"application/grpc"
        or kind.startswith((b"application/grpc+", b"application/grpc;"))
    )


class StreamHandler(Protocol):
    """Serves the request on one HTTP/2 stream.  Its methods must not raise."""

    def received(self, data: bytes) -> None:
        """Handle the next part of the request's body, which is never empty."""

    def half_closed(self) -> None:
        """Handle the end of the request: the client sends no more on this stream."""

    def gone(self) -> None:
        """
        Release the request's resources, because the client has reset the stream or the
        connection is lost.  This is called at most once.
        """

    def writable(self) -> None:
        """
        Continue writing the response.  The stream had too much unsent data, and now
        accepts more.
        """

    def stopping(self) -> None:
        """End an open-ended stream, such as a watch, because the server is stopping."""


class Stream(Protocol):
    """
    One HTTP/2 request and its response, as a handler sees them.

    @ivar headers: the request's headers, with pseudo-headers such as `:path`.  They are
        cleared once the stream's handler has been created, so the handler must keep
        what it needs.
    @ivar address: the client's IP address.
    @ivar certificate_name: the common name in the client's certificate, if one was
        required and verified; else None.
    @ivar has_certificate: whether the client has a certificate; None without TLS.
    @ivar has_trailers: whether trailer fields have followed the request's body.
    """

    @property
    def headers(self) -> Headers: ...
    @property
    def address(self) -> str: ...
    @property
    def certificate_name(self) -> str | None: ...
    @property
    def has_certificate(self) -> bool | None: ...
    @property
    def has_trailers(self) -> bool: ...

    @property
    def is_full(self) -> bool:
        """
        Whether the client reads too slowly: more than `FULL_BYTES` of this response are
        unsent, or `CONNECTION_FULL_BYTES` of all on the connection, or far less while
        the server's quota for unsent responses is over half used.  If so,
        `StreamHandler.writable` is called later.
        """

    @property
    def is_half_full(self) -> bool:
        """
        Like `is_full`, but true from half of `FULL_BYTES`.  A handler that stops here,
        and writes at most the other half at once, never fills its stream.
        """

    @property
    def local_address(self) -> Any:
        """
        The server's address to which the client connected, as `getHost` returns it.
        """

    @property
    def connection(self) -> Hashable:
        """A key that identifies the stream's connection, equal for all its streams."""

    @property
    def is_congested(self) -> bool:
        """
        Whether the send buffer of the connection's transport is full, so that no stream
        can send now.  If so, `StreamHandler.writable` is called when writing can
        continue.
        """

    @property
    def is_queued(self) -> bool:
        """
        Whether held data waits only for other streams, so that this stream may be full
        although its client reads.  The connection resets it if the client stops.
        """

    def hold(self, length: int) -> bool:
        """
        Count the `length` bytes that are sent next as the response to a large read
        (`kvdb.common.large_reads`), if they are many or the connection is crowded.
        Return whether they are counted so.  They may then be sent at once, and neither
        fill the connection nor count in the quota for unsent responses.
        """

    def inform(self, headers: Headers) -> None:
        """Send an interim response (1xx), before `respond`."""

    def respond(self, headers: Headers) -> None:
        """Begin the response; `headers` start with `:status`."""

    def send(self, data: bytes) -> None:
        """Send the next part of the response's body, after `respond`."""

    def end(self, trailers: Headers) -> None:
        """
        End the response, with `trailers` if there are any.  If `respond` was not
        called, `trailers` are the response's only headers, and must start with
        `:status`.
        """

    def respond_whole(self, headers: Headers, body: bytes, trailers: Headers) -> None:
        """Send a complete response, at less cost than `respond`, `send` and `end`."""

    def reset(self, code: int) -> None:
        """Abort the stream with an error code of HTTP/2."""

    def drain(self) -> None:
        """
        Make the client move to a new connection; call this before refusing its request.
        GOAWAY is sent once no stream is open, or after a later refusal.
        """

    def pause(self) -> None:
        """
        Stop delivering the request's body to the handler, and close the stream's
        flow-control window so that the client stops sending.
        """

    def resume(self) -> None:
        """
        Continue to deliver the request's body after `pause`.  The handler's `received`
        and `half_closed` may be called before this method returns.
        """

    def count(self, change: int) -> None:
        """
        Add `change` to the bytes of request data that this stream holds.  They count
        against the memory limit for all HTTP/2 connections until the stream ends.
        """

    def expect(self, length: int, arrived: int = 0) -> None:
        """
        Announce that a gRPC message or a request's body of `length` bytes is arriving,
        of which the handler already holds `arrived` bytes.

        Call this once for each message that does not arrive as a whole.  The message
        counts against the memory limits until the next call, which may be `expect(0)`,
        or the end of the stream.  A long message waits until there is memory for it,
        and must then arrive within a bounded time.  Before the response has begun,
        received data counts even without this call.
        """


StreamService = Callable[[Stream], StreamHandler]
"""A function that returns the handler for a new HTTP/2 stream.  It must not raise, but
may end or reset the stream."""
