"""
The HTTP server: Twisted's `Site` with limits on connections and their resources.

Rules, checked once per `SWEEP_SECONDS` for each connection:

* A request must arrive within a bounded time, however slowly its parts are sent.
* A body that was not admitted within `ROOM_SECONDS` is refused with 503.
* A client must read its last response within `LINGER_SECONDS`, and others within
  `HTTP_UNREAD_SECONDS`.
* When the number of connections nears its limit, idle ones are closed early.
* Connections beyond that limit are *spare*: they serve only probes and operators, and
  do not stay.  The newest always gets in.

The number of connections is limited by `--max-connections`, bodies by
`kvdb.http.bounded_request` and `kvdb.http.body_quota`, unsent responses by
`kvdb.http.unsent`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from functools import partial
from heapq import nsmallest
from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.web import server

from kvdb.http.body_quota import BodyQuota
from kvdb.http.connection import HTTP2, Counted, FastPath, HTTPConnection
from kvdb.http.responses import Problem, plain_response
from kvdb.http.turns import Turns
from kvdb.http.unsent import UnsentQuota
from kvdb.telemetry.histogram import Histogram
from kvdb.telemetry.limits import Limit, LimitHits
from kvdb.telemetry.rate_limited_log import RateLimitedLog

log = Logger(namespace="kvdb.rest")

MAX_CONNECTIONS: Final = 16_384
SERVER_IDLE_SECONDS: Final = 620
"""After how long an idle connection is closed.  Later than by proxies, which otherwise
send requests on connections that are being closed; Google's balancers take 600 s."""

SWEEP_SECONDS: Final = 1.0
"""How often connections are checked."""

ARRIVE_SECONDS: Final = 20.0
"""How long a request may take to arrive, plus a second for each `ARRIVE_BYTES` that
have arrived of its body."""

ARRIVE_BYTES: Final = 16 << 10

SCARCE_SECONDS: Final = 5.0
"""The same while other bodies wait to be admitted, with `SCARCE_BYTES`."""

SCARCE_BYTES: Final = 128 << 10

ROOM_SECONDS: Final = 10.0
"""How long a body may wait to be admitted, see `kvdb.http.body_quota`."""

LINGER_SECONDS: Final = 60.0
"""How long a client may take to read the last response of a connection."""

HTTP_UNREAD_SECONDS: Final = 120.0
"""How long a client may take to read a response before its next request."""

CROWDED: Final = 0.9
"""The part of `--max-connections` from which on idle connections are closed, those
first that have been idle for longest, and at least for `CROWDED_SECONDS`."""

CROWDED_SECONDS: Final = 5.0

SPARE_CONNECTIONS: Final = 128
"""Beyond `--max-connections`; with one more, the oldest is closed."""

FINISH_SECONDS: Final = 2.0
"""How long requests may take to finish when the server stops."""

FINISH_STEP: Final = 0.02
"""How often that is checked, in seconds."""

HTTP_METHODS: Final = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE"})
"""Methods with a label of their own in metrics; all others are `other`."""


class Calls(Protocol):
    """Counts calls of gRPC, see `kvdb.etcd.rpc`."""

    started: Counter[str]
    received_bytes: int
    sent_bytes: int

    @property
    def counts(self) -> Mapping[tuple[str, Any], int]:
        """The number of calls that have ended, by method and status."""

    def durations(self) -> Iterator[tuple[str, Histogram]]:
        """Their durations, by method."""


class Site(server.Site):
    """
    There is no access log: it would cost a quarter of the throughput.

    @ivar open: all open connections.
    @ivar counts: requests answered by twisted.web.
    @ivar http2: serves connections that begin with the preface of HTTP/2; None if they
        are refused like other invalid requests.
    @ivar unsent_streams: counts responses that wait for room in a stream of HTTP/2.
        It is apart from `unsent`, so that they cannot cost a whole connection.
    @ivar calls: counts the calls of gRPC, if it is served.
    @ivar is_urgent: whether a request's target is served on a spare connection.
    @ivar limit_hits: counts the limits that this member's clients hit.
    @param label_of: maps a request's target to its route label in metrics.
    @param streams: labels of routes whose durations are not measured.
    """

    noisy = False
    protocol: Any = HTTPConnection  # not Twisted's default, which may switch to HTTP/2

    def __init__(
        self,
        fast_path: FastPath | None,
        turns: Turns,
        max_connections: int,
        label_of: Callable[[bytes], str],
        streams: Collection[str],
        limit_hits: LimitHits,
        *args: Any,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._fast_path = fast_path
        self._label_of = label_of
        self._streams = streams
        self._max_connections = max_connections
        self._clock: IReactorTime = kwargs["reactor"]
        self._warnings = RateLimitedLog(self._clock, log)
        self._sweeping: IDelayedCall | None = None
        self.intake = BodyQuota()
        self.http2: HTTP2 | None = None
        self.calls: Calls | None = None
        self.turns = turns
        self.limit_hits = limit_hits
        self.unsent = UnsentQuota(partial(limit_hits.hit, Limit.UNSENT_MEMORY))
        self.unsent_streams = UnsentQuota(partial(limit_hits.hit, Limit.UNSENT_MEMORY))
        self.open: dict[Any, None] = {}
        self.is_urgent: Callable[[bytes], bool] = lambda _: False
        self._spare: dict[Any, None] = {}
        self.counts: Counter[Counted] = Counter()
        self._durations: dict[str, Histogram] = {}

    def refuses(self, target: bytes) -> bool:
        """Whether a request on a spare connection is refused."""
        return not self.is_urgent(target)

    def _abort(self, channel: Any, limit: Limit) -> None:
        self.limit_hits.hit(limit)
        channel.transport.abortConnection()

    def speaks_tls(self, peer: Any) -> None:
        """Log that a client speaks TLS to this server, which does not."""
        self._warnings.warn(
            "TLS",
            f"{getattr(peer, 'host', peer)} speaks TLS to the client port, which serves"
            " plain http://; see --cert-file",
        )

    def buildProtocol(self, addr: Any) -> Any:
        """Register the connection until it is lost."""
        if self._sweeping is None:
            self._sweeping = self._clock.callLater(SWEEP_SECONDS, self._sweep)
        channel: Any = super().buildProtocol(addr)
        if len(self.open) - len(self._spare) < self._max_connections:
            channel.fast_path = self._fast_path
        else:
            channel.refuses = self.refuses
            if len(self._spare) >= SPARE_CONNECTIONS:
                oldest = min(self._spare, key=_is_served)
                del self._spare[oldest], self.open[oldest]
                self._abort(oldest, Limit.CONNECTIONS)
        self._register(channel, channel)
        return channel

    def _register(self, channel: Any, connection: Any) -> None:
        """`connection` is open until that of `channel` is lost, its transport's own."""
        self.open[connection] = None
        if channel.refuses is not None:
            connection.refuses = channel.refuses
            self._spare[connection] = None
        lost = connection.connectionLost

        def connection_lost(reason: Any) -> None:
            self.open.pop(connection, None)
            self._spare.pop(connection, None)
            if not self.open and self._sweeping is not None:
                self._sweeping.cancel()
                self._sweeping = None
            lost(reason)

        channel.connectionLost = connection_lost

    def switch(self, channel: Any, data: bytes) -> None:
        """Pass a connection to HTTP/2, with the data that has arrived."""
        assert self.http2 is not None, "HTTP/2 is not served"
        connection = self.http2.accept()
        self.open.pop(channel, None)
        self._spare.pop(channel, None)
        self._register(channel, connection)
        channel.dataReceived = connection.dataReceived
        connection.makeConnection(channel.transport)
        connection.dataReceived(data)

    def _sweep(self) -> None:
        self._sweeping = self._clock.callLater(SWEEP_SECONDS, self._sweep)
        if self.http2 is not None:
            self.http2.check()
        now = self._clock.seconds()
        idle: list[tuple[float, int, Any]] = []
        for channel in list(self.open):
            seconds = channel.doing_so_for(now)
            if seconds < CROWDED_SECONDS:
                continue
            if channel.waiting:
                if seconds >= ROOM_SECONDS:
                    channel.not_admitted()
            elif channel.arriving:
                longest = ARRIVE_SECONDS + channel.arrived_bytes / ARRIVE_BYTES
                if self.intake.is_full:
                    longest = SCARCE_SECONDS + channel.arrived_bytes / SCARCE_BYTES
                if seconds >= longest:
                    self.limit_hits.hit(Limit.ARRIVAL_TIME)
                    channel.reject(_TOO_SLOW)
            elif channel.closing:
                if seconds >= LINGER_SECONDS:
                    self._abort(channel, Limit.UNREAD_TIME)
            elif channel.unread and seconds >= HTTP_UNREAD_SECONDS:
                self._abort(channel, Limit.UNREAD_TIME)
            elif not channel.busy and channel in self._spare:
                channel.loseConnection()
            elif not channel.busy:
                idle.append((-seconds, len(idle), channel))
        staying = sum(not channel.closing for channel in self.open)
        too_many = staying - int(self._max_connections * CROWDED)
        for _, _, channel in nsmallest(too_many, idle):
            self.limit_hits.hit(Limit.CONNECTIONS)
            channel.loseConnection()

    @inlineCallbacks
    def finish(self, clock: Any) -> Generator[Deferred[Any], Any, None]:
        """Close all connections, with `FINISH_SECONDS` for requests in progress."""
        if self.http2 is not None:
            self.http2.stop()
        for _ in range(int(FINISH_SECONDS / FINISH_STEP)):
            for channel in list(self.open):
                if not channel.busy:
                    channel.loseConnection()
            if not self.open:
                return
            yield deferLater(clock, FINISH_STEP)
        for channel in list(self.open):
            channel.transport.abortConnection()

    def log(self, request: Any) -> None:
        """Count a request that was answered."""
        label = self._label_of(request.uri)
        method = request.method.decode("latin-1")
        if method not in HTTP_METHODS:
            method = "other"
        self.counts[label, method, request.code] += 1
        if label not in self._streams:  # these last as long as the client reads
            seconds = self._durations.setdefault(label, Histogram())
            seconds.observe(self._clock.seconds() - request.begun)

    def counted(self) -> Iterator[tuple[Counted, int]]:
        """The number of requests answered, by route, method and status."""
        plain = Counter() if self._fast_path is None else self._fast_path.counts()
        yield from (self.counts + plain).items()

    def durations(self) -> Iterator[tuple[str, Histogram]]:
        """Durations of requests by route; those of the fast path have their own."""
        yield from self._durations.items()
        if self._fast_path is not None:
            yield "key, plain", self._fast_path.latency


def _is_served(connection: Any) -> bool:
    return bool(connection.busy and not connection.arriving)


_TOO_SLOW: Final = plain_response(
    Problem(408, "the request took too long to arrive; nothing was done").response()
)
