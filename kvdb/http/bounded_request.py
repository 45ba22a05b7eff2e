"""
A request of twisted.web whose body takes a bounded amount of memory.

Rules:

* A body that is too long is read and discarded up to `DRAIN_BYTES`, so that the client
  can read the error; beyond that the connection is closed.
* A request is handled before its body has arrived ("early") if the client waits for
  `100 Continue`, or announces more than `DRAIN_BYTES`.  Errors in the head are then
  reported without reading the body, and the connection is closed.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.web import server

from kvdb.http.body_limit import BodyLimit
from kvdb.http.responses import Problem, send
from kvdb.http.web_pages import Origins
from kvdb.telemetry.limits import Limit

WITH_BODY: Final = frozenset({b"PUT", b"POST"})
"""Methods whose bodies are kept; those of others are read and discarded."""

DRAIN_BYTES: Final = 64 << 20
"""How much of a body that is too long is read before the error is sent.  Then the
error is sent and the connection closed; what still arrives is discarded for
`LINGER_SECONDS`, since many clients read only after they have sent everything."""

_TRAILER: Final = Problem(
    400,
    "there are fields after the body, which are not read; nothing was done",
    "Send them before the body.",
)
_TOO_MANY: Final = Problem(
    503,
    "too many connections are open on this member",
    "Close connections, use another member, or raise the server's --max-connections.",
    {b"retry-after": b"5"},
    limit=Limit.CONNECTIONS,
)
_NO_ROOM: Final = Problem(
    503,
    "the memory for request bodies is exhausted; nothing was done",
    "Retry later, or use another member.",
    {b"retry-after": b"5"},
    limit=Limit.BODY_MEMORY,
)


class BoundedRequest(server.Request):
    """
    A request whose body takes no more memory than its limit, and none if the method
    takes no body.

    All servers share this class.  One class for each would leak: the component
    registry keeps every class that it has looked up, with all that it refers to.

    @ivar max_body: the longest accepted body, in bytes.
    @ivar has_trailer: fields followed the body, and had no effect.
    @ivar begun: when the request arrived, by the server's clock.
    @ivar longest_held: how much of the body may be held in memory, in bytes.
    """

    content: Any
    transport: Any
    received = 0
    max_body = 0
    longest_held = 0
    has_trailer = False
    _early = False  # handled before the body has arrived
    _whole = False
    _body: Deferred[bytes] | None = None  # fires with the body
    _no_room = False
    _claimed: int | None = None
    _body_limit: BodyLimit
    expects_continue = False  # the client waits for 100 Continue

    def __init__(
        self,
        *args: Any,
        body_limit: Callable[[bytes, bytes], BodyLimit],
        clock: IReactorTime,
        origins: Origins,
        **kwargs: Any,
    ) -> None:
        """
        @param body_limit: returns the limit for a request's method and target.
        @param origins: those whose pages can read the response.
        """
        super().__init__(*args, **kwargs)
        self._body_limit_of = body_limit
        self._origins = origins
        self.begun = clock.seconds()

    def getRequestHostname(self) -> bytes:
        """A constant: the router requires a host, and the client's may be invalid."""
        return b"kvdb"

    def gotLength(self, length: int | None) -> None:
        self._claimed = length
        channel: Any = self.channel
        self._body_limit = self._body_limit_of(channel._command, channel._path)
        self.max_body = self._body_limit.max_bytes
        self.content = io.BytesIO()
        if channel._command in WITH_BODY:
            most = self.max_body if length is None else length
            self.longest_held = most if most <= self.max_body else 0

    def handleContentChunk(self, data: bytes) -> None:
        self.received += len(data)
        if self.received <= self.longest_held:
            self.content.write(data)
            return
        self.content = io.BytesIO()
        if self._body is not None and self.received > self.max_body:
            self._fail_body(self._too_large())
        elif self.received > DRAIN_BYTES:
            if self._early:
                self.transport.abortConnection()
            else:
                self.begin_early()

    @property
    def claims_too_much(self) -> bool:
        """Whether the announced body is too long to be read to its end."""
        return self._claimed is not None and self._claimed > DRAIN_BYTES

    @property
    def is_early(self) -> bool:
        """Whether it is or was handled, and its body has not fully arrived."""
        return self._early and not self._whole

    @property
    def ignores_body(self) -> bool:
        """Whether it is or was handled without waiting for the rest of its body."""
        return self.is_early and self._body is None

    def begin_early(self) -> None:
        """Handle it before its body has arrived."""
        self._early = True
        channel = self.channel
        super().requestReceived(channel._command, channel._path, channel._version)

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        """The body has arrived."""
        self._whole = True
        if not self._early:
            super().requestReceived(command, path, version)
        elif self._no_room:
            self._fail_body(_NO_ROOM)
        elif self.has_trailer:
            self._fail_body(_TRAILER)
        elif self._body is not None:
            body, self._body = self._body, None
            body.callback(self.content.getvalue())

    def read_body(self) -> Deferred[bytes]:
        if not self.is_early:
            return succeed(self.content.getvalue())
        self._body = Deferred()
        if self.expects_continue:
            self.expects_continue = False
            channel: Any = self.channel
            channel.ask_for_body()
        return self._body

    def _fail_body(self, problem: Problem) -> None:
        if self._body is not None:
            body, self._body = self._body, None
            body.errback(problem)

    def write(self, data: bytes) -> None:
        """Close the connection after a response that precedes the end of the body."""
        if self.is_early and not self.startedWriting and not self._disconnected:
            self.setHeader(b"connection", b"close")
            self.channel.persistent = False
        super().write(data)

    def _too_large(self) -> Problem:
        if self._claimed is not None:
            return self._body_limit.exceeded(self._claimed)
        return self._body_limit.exceeded(self.received, self._whole)

    def drop_body(self) -> None:
        """Discard the body as it arrives, and then respond with 503."""
        self._no_room = True
        self.longest_held = 0
        self.content = io.BytesIO()

    def process(self) -> None:
        origin = self.getHeader(b"origin")
        shown = None if origin is None else origin.decode("latin-1")
        for name, value in self._origins.headers(shown).items():
            self.setHeader(name, value)
        channel: Any = self.channel
        if channel.refuses is not None:
            self.setHeader(b"connection", b"close")
            channel.persistent = False
        if channel.refuses is not None and channel.refuses(self.uri):
            self._refuse(_TOO_MANY)
        elif self._no_room:
            self._refuse(_NO_ROOM)
        elif max(self.received, self._claimed or 0) > self.max_body:
            self._refuse(self._too_large())
        elif self.has_trailer:
            self._refuse(_TRAILER)
        else:
            super().process()

    def _refuse(self, problem: Problem) -> None:
        """Respond with an error, without a resource."""
        channel: Any = self.channel
        channel.site.limit_hits.hit(problem.limit)
        self.write(send(self, problem.response()))
        self.finish()
