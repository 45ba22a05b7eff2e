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

from kvdb.api.http.body_limit import BodyLimit
from kvdb.api.http.responses import Problem, send
from kvdb.api.http.web_pages import Origins
from kvdb.common.option_names import USUAL_NAMES, OptionNames
from kvdb.core.telemetry.limits import Limit

WITH_BODY: Final = frozenset({b"PUT", b"POST"})
"""HTTP methods whose bodies are kept.  Bodies of other methods are discarded."""

DRAIN_BYTES: Final = 64 << 20
"""Bytes of an oversized request body that are read and discarded before the error is
sent, because many clients read only after they have sent everything.  Beyond this
amount the error is sent at once and the connection is closed; what still arrives is
discarded for `LINGER_SECONDS`."""

REFUSALS: Final = frozenset({429, 503, 504, 507})
"""The statuses of requests that another member might have served.  etcd's JSON API
reports a full disk with 429."""

_TRAILER: Final = Problem(
    400,
    "there are fields after the body, which are not read; nothing was done",
    "Send them before the body.",
)
_TOO_MANY_CONNECTIONS: Final = Problem(
    503,
    "too many connections are open on this member",
    "Close connections, use another member, or raise the server's --max-connections.",
    {b"retry-after": b"5"},
    limit=Limit.CONNECTIONS,
)
_NO_CONNECTION_TO_OCCUPY: Final = Problem(
    503,
    "too many connections are open on this member for one to wait for changes",
    "Cancel unused watches (kvdbctl top shows who holds the most), use another member,"
    " or raise the server's --max-connections.",
    {b"retry-after": b"5", b"connection": b"close"},
    limit=Limit.CONNECTIONS,
)
_NO_BODY_MEMORY: Final = Problem(
    503,
    "the memory for request bodies is exhausted; nothing was done",
    "Retry later, or use another member.",
    {b"retry-after": b"5"},
    limit=Limit.BODY_MEMORY,
)


class BoundedRequest(server.Request):
    """
    A twisted.web request that keeps its body in memory only up to the length allowed
    for its URL, and not at all if the HTTP method takes no body.

    All servers share this class.  A subclass for each server would leak memory: the
    component registry keeps every class that it has looked up, with all that the class
    refers to.

    @ivar max_body: the longest accepted body, in bytes.
    @ivar has_trailer: whether trailer fields followed the body; they are refused.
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
    _is_complete = False
    _body: Deferred[bytes] | None = None  # fires with the body
    _is_body_dropped = False
    _content_length: int | None = None
    _body_limit: BodyLimit
    expects_continue = False  # the client waits for 100 Continue

    def __init__(
        self,
        *args: Any,
        body_limit: Callable[[bytes, bytes], BodyLimit],
        clock: IReactorTime,
        origins: Origins,
        refused: Callable[[Any, Problem], None] = lambda request, problem: None,
        option_names: OptionNames = USUAL_NAMES,
        **kwargs: Any,
    ) -> None:
        """
        Create a request; twisted.web supplies `args` and `kwargs`.

        @param body_limit: returns the limit for a request's method and target.
        @param origins: the origins whose web pages may read the response.
        @param refused: called with a request that is refused before it is routed.
        @param option_names: what the hint of such a refusal calls the server's options.
        """
        super().__init__(*args, **kwargs)
        self._body_limit_of = body_limit
        self._origins = origins
        self._refused = refused
        self._option_names = option_names
        self.begun = clock.seconds()

    def getRequestHostname(self) -> bytes:
        """
        Return a fixed host name.  Klein, the routing library, requires one, and the
        client's Host header may be invalid.
        """
        return b"kvdb"

    def gotLength(self, length: int | None) -> None:
        self._content_length = length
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
        """
        Whether the request's Content-Length exceeds `DRAIN_BYTES`, the most that the
        server reads and discards before it sends an error.
        """
        return self._content_length is not None and self._content_length > DRAIN_BYTES

    @property
    def is_early(self) -> bool:
        """Whether the request's handler has started although the body is incomplete."""
        return self._early and not self._is_complete

    @property
    def ignores_body(self) -> bool:
        """
        Whether the request's handler has started before the whole body arrived, and is
        not waiting to read that body.
        """
        return self.is_early and self._body is None

    def begin_early(self) -> None:
        """Start handling the request before its body has arrived."""
        self._early = True
        channel = self.channel
        super().requestReceived(channel._command, channel._path, channel._version)

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        """
        Handle the request, which has now arrived completely.  If its handler was
        started before the body arrived, pass the body (or an error) to that handler
        instead.
        """
        self._is_complete = True
        if not self._early:
            super().requestReceived(command, path, version)
        elif self._is_body_dropped:
            self._fail_body(_NO_BODY_MEMORY)
        elif self.has_trailer:
            self._fail_body(_TRAILER)
        elif self._body is not None:
            body, self._body = self._body, None
            body.callback(self.content.getvalue())

    def read_body(self) -> Deferred[bytes]:
        """
        Return a Deferred that fires with the request's complete body.  If the client
        waits for `100 Continue`, send that first.
        """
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
        """
        Write part of the response.  If the request's body is still incomplete, the
        connection closes afterwards, so that the rest need not be read.
        """
        if self.is_early and not self.startedWriting and not self._disconnected:
            self.setHeader(b"connection", b"close")
            self.channel.persistent = False
        if self.code in REFUSALS and not self.startedWriting:
            self._turn_away()
        super().write(data)

    def _turn_away(self) -> None:
        """
        If the member is not ready, make the client of this refused request move to a
        new connection, which a load balancer can lead to another member.
        """
        channel: Any = self.channel
        if not self._disconnected and channel.site.turns_away(self.uri):
            channel.drain()
            if not channel.persistent:
                self.setHeader(b"connection", b"close")

    def _too_large(self) -> Problem:
        if self._content_length is not None:
            return self._body_limit.exceeded(self._content_length)
        return self._body_limit.exceeded(self.received, self._is_complete)

    def drop_body(self) -> None:
        """
        Discard the request's body as it arrives, and then respond with 503, because the
        member has no memory for the body.
        """
        self._is_body_dropped = True
        self.longest_held = 0
        self.content = io.BytesIO()

    def process(self) -> None:
        origin = self.getHeader(b"origin")
        origin_text = None if origin is None else origin.decode("latin-1")
        for name, value in self._origins.headers(origin_text).items():
            self.setHeader(name, value)
        channel: Any = self.channel
        if channel.refuses is not None:
            # A spare connection serves one request, and then frees its slot.
            self.setHeader(b"connection", b"close")
            channel.persistent = False
        if channel.refuses is not None and channel.refuses(self.uri):
            self._refuse(_TOO_MANY_CONNECTIONS)
        elif channel.site.refuses_lasting(channel, self.uri):
            channel.persistent = False
            self._refuse(_NO_CONNECTION_TO_OCCUPY)
        elif self._is_body_dropped:
            self._refuse(_NO_BODY_MEMORY)
        elif max(self.received, self._content_length or 0) > self.max_body:
            self._refuse(self._too_large())
        elif self.has_trailer:
            self._refuse(_TRAILER)
        else:
            super().process()

    def _refuse(self, problem: Problem) -> None:
        """Respond with `problem` directly, without routing the request to a handler."""
        channel: Any = self.channel
        channel.site.limit_hits.hit(problem.limit)
        self._refused(self, problem)
        self.write(send(self, problem.response(self._option_names)))
        self.finish()
