"""
A streaming response on the fast path, which has no request of twisted.web to write it.

Rule: the bytes are those of twisted.web.  The body is chunked unless the client speaks
HTTP/1.0, and the connection ends with the response.
"""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred

from kvdb.api.http.connection import HTTPConnection
from kvdb.api.http.responses import encode_stream_head
from kvdb.api.http.streaming import Sink, StreamingResponse


class DirectStream:
    """
    Writes one streaming response to an HTTP/1 connection.  It has the methods of a
    twisted.web request that a `Sink` uses.

    @param version: that of the request, such as `HTTP/1.1`.
    """

    def __init__(self, connection: HTTPConnection, version: bytes) -> None:
        self.transport = connection.transport
        self._connection = connection
        self._version = version
        self._is_chunked = version != b"HTTP/1.0"
        self._head = b""  # is sent with the first piece of the body
        self._gone: Deferred[None] = Deferred()

    def start(self, response: StreamingResponse, first: bytes) -> Deferred[None]:
        """
        Send `response`.  The result fires when its body is complete.

        @param first: encoded headers that come first, such as `Server` and `Date`.
        """
        first += b"Connection: close\r\n"
        if self._is_chunked:
            first += b"Transfer-Encoding: chunked\r\n"
        self._head = encode_stream_head(response.headers, first, self._version)
        return Sink(self, response.clock).start(response).addCallback(self._finish)

    def _finish(self, _: object) -> None:
        last = b"0\r\n\r\n" if self._is_chunked else b""
        self._connection.respond(self._head + last, closes=True)

    def hang_up(self) -> None:
        """Stop the producer of the body, because the connection was lost."""
        self._gone.callback(None)

    # What a `Sink` uses.

    def write(self, data: bytes) -> None:
        if data and self._is_chunked:
            data = b"%x\r\n%b\r\n" % (len(data), data)
        head, self._head = self._head, b""
        self._connection.write(head + data)

    def notifyFinish(self) -> Deferred[None]:
        return self._gone

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._connection.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:
        self._connection.unregisterProducer()
