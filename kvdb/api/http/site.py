"""
The HTTP server: Twisted's `Site` with limits on connections and their resources.

Rules, checked once per `SWEEP_SECONDS` for each connection:

* A request must arrive within a bounded time, however slowly its parts are sent.
* A body that was not admitted within `ROOM_SECONDS` is refused with 503.
* A client must read its last response within `LINGER_SECONDS`, and others within
  `HTTP_UNREAD_SECONDS`.
* When the number of connections nears its limit, idle ones are closed early.
* Beyond that limit, a reserve serves further connections
  (`kvdb.api.http.connection_pool`).
* Other connections beyond it are *spare*: they serve only probes and operators, and
  are closed afterwards.  A new spare connection displaces an old one if necessary.

The number of connections is limited by `--max-connections`, bodies by
`kvdb.api.http.bounded_request` and `kvdb.api.http.body_quota`, unsent responses by
`kvdb.api.http.unsent`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from functools import partial
from heapq import nsmallest
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.web import server

from kvdb.api.http.body_quota import MAX_BODIES_BYTES, BodyQuota
from kvdb.api.http.connection import (
    HTTP2,
    ConnectionSite,
    Counted,
    FastPath,
    HTTPConnection,
)
from kvdb.api.http.connection_pool import ConnectionPool
from kvdb.api.http.responses import Problem, plain_response
from kvdb.api.http.unsent import MAX_UNSENT_BYTES, UnsentQuota
from kvdb.common.lanes import Lane, Turns
from kvdb.core.telemetry.histogram import Histogram
from kvdb.core.telemetry.limits import Limit, LimitHits
from kvdb.core.telemetry.pools import Pools, PoolUse
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog

log = Logger(namespace="kvdb.rest")

MAX_CONNECTIONS: Final = 16_384
"""The default of `--max-connections`: open client connections of one member."""
SERVER_IDLE_SECONDS: Final = 620
"""How long a client's connection may be idle before the server closes it.  Proxies must
close first, or they would send requests on connections that are being closed; Google's
load balancers wait for 600 s."""

SWEEP_SECONDS: Final = 1.0
"""The interval at which all client connections are checked against the time limits."""

ARRIVE_SECONDS: Final = 20.0
"""How long an HTTP/1.1 request may take to arrive.  Each `ARRIVE_BYTES` received of its
body add one second."""

ARRIVE_BYTES: Final = 16 << 10
"""Bytes of a request's body that earn the client one more second to send the rest."""

SCARCE_SECONDS: Final = 5.0
"""How long an HTTP/1.1 request may take to arrive while other requests are waiting for
memory for their bodies.  Each `SCARCE_BYTES` received of its body add one second."""

SCARCE_BYTES: Final = 128 << 10
"""Bytes of a request's body that earn the client one more second to send the rest,
under the stricter time limit that applies while other requests wait for memory for
their bodies."""

ROOM_SECONDS: Final = 10.0
"""How long a request's body may wait for memory (`kvdb.api.http.body_quota`) before the
request is refused with 503."""

LINGER_SECONDS: Final = 60.0
"""How long a closing connection waits for the client to read the last response."""

HTTP_UNREAD_SECONDS: Final = 120.0
"""How long a client may leave a long response unread before the server aborts the
connection, or the stream in the case of HTTP/2."""

CROWDED: Final = 0.9
"""The fraction of `--max-connections` above which the server closes idle connections
early, beginning with those that have been idle for longest."""

CROWDED_SECONDS: Final = 5.0
"""How long a connection must be idle before the server may close it early because the
number of connections nears `--max-connections`."""

SPARE_CONNECTIONS: Final = 128
"""Connections accepted beyond `--max-connections`.  They serve only health checks and
operators' requests, such as for status or membership.  When one more arrives, the
oldest of them is aborted, preferably one that is not being served."""

FINISH_SECONDS: Final = 2.0
"""How long requests may take to finish when the server stops."""

FINISH_STEP: Final = 0.02
"""Seconds between checks whether all requests have finished, while the server stops."""

HTTP_METHODS: Final = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE"})
"""Methods with a label of their own in metrics; all others are `other`."""


class Calls(Protocol):
    """The server of gRPC calls (`kvdb.api.etcd.transports.rpc`), as metrics see it."""

    @property
    def ledger(self) -> Any:
        """
        The statistics of all calls of etcd's API (`kvdb.api.etcd.transports.ledger`).
        """


class Site(server.Site):
    """
    The HTTP server of one member: it accepts clients' connections, and enforces the
    limits on their number, memory and time.

    There is no access log, because one would cost a quarter of the throughput.

    @ivar open: all open connections.
    @ivar counts: the number of finished requests, by route, method and status.
    @ivar histograms: the durations of finished requests, by route.
    @ivar intake: the memory quota for the bodies of requests.
    @ivar unsent: the memory quota for responses that clients have not read yet.
    @ivar unsent_streams: the memory quota for responses that wait because their HTTP/2
        stream or its connection already holds too much unsent data.  It is separate
        from `unsent`, so that exceeding it ends a stream and not a whole connection.
    @ivar http2: serves connections that begin with the preface of HTTP/2; None if they
        are refused like other invalid requests.
    @ivar calls: the server of gRPC calls; None if gRPC is not served.
    @ivar is_urgent: returns whether a request for a given URL is served even on a
        connection that was accepted beyond `--max-connections`.
    @ivar limit_hits: counts how often clients exceed each of the server's limits.
    @ivar pools: returns how full all pools of the member are.
    @param label_of: maps a request's target to its route label in metrics.
    @param streams: the route labels of streaming responses, such as watches, whose
        durations are not measured.
    @param make_http2: is given this object, and returns the server for its HTTP/2
        connections.
    @param is_for_probes: whether all of the server's requests are served in the lane of
        health checks.
    @param reserved_connections: the size of the reserve beyond `max_connections`
        (`kvdb.api.http.connection_pool`).
    @param is_lasting: returns whether a request for a given URL may occupy an HTTP/1.1
        connection indefinitely, as a watch does.
    @param is_renewal: returns whether a given method and URL renew a lease.
    @ivar turns_away: returns whether the refusal of a request for a given URL ends its
        connection, because another member would serve the client better.
    @param stop_work: ends the work that outlives its requests, when the server stops.
    @param body_bytes, unsent_bytes: the sizes of `intake`, and of each quota for unsent
        responses.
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
        is_urgent: Callable[[bytes], bool] = lambda _: False,
        calls: Calls | None = None,
        make_http2: Callable[[Site], HTTP2] | None = None,
        is_for_probes: bool = False,
        stop_work: Callable[[], None] = lambda: None,
        pools: Pools = dict,
        reserved_connections: int = 0,
        is_lasting: Callable[[bytes], bool] = lambda _: False,
        turns_away: Callable[[bytes], bool] = lambda _: False,
        is_renewal: Callable[[bytes, bytes], bool] = lambda *_: False,
        body_bytes: int = MAX_BODIES_BYTES,
        unsent_bytes: int = MAX_UNSENT_BYTES,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.turns_away = turns_away
        self._fast_path = fast_path
        self._label_of = label_of
        self._stop_work = stop_work
        self._streams = streams
        self._pool = ConnectionPool(max_connections, reserved_connections)
        self._is_lasting = is_lasting
        self._clock: IReactorTime = kwargs["reactor"]
        self._warnings = RateLimitedLog(self._clock, log)
        self._next_sweep: IDelayedCall | None = None
        self.intake = BodyQuota(max_bytes=body_bytes)
        self.calls = calls
        self.pools = pools
        self.turns = turns
        self._lane = turns.probes if is_for_probes else turns.requests
        self.limit_hits = limit_hits
        count_hit = partial(limit_hits.hit, Limit.UNSENT_MEMORY)
        self.unsent = UnsentQuota(count_hit, max_bytes=unsent_bytes)
        self.unsent_streams = UnsentQuota(count_hit, max_bytes=unsent_bytes)
        self.open: dict[Any, None] = {}
        self.is_urgent = is_urgent
        self._is_renewal = is_renewal
        self._spare: dict[Any, None] = {}
        self.counts: dict[Counted, int] = defaultdict(int)  # a `Counter` is slower
        self.histograms: dict[str, Histogram] = defaultdict(Histogram)
        # This comes last, because the HTTP/2 server uses the site's quotas.
        self.http2 = None if make_http2 is None else make_http2(self)

    def pool_use(self) -> PoolUse:
        """Return the number of open connections, and `--max-connections`."""
        return PoolUse(len(self.open), self._pool.size)

    def refuses(self, target: bytes) -> bool:
        """
        Whether a connection beyond `--max-connections` must refuse a request for the
        URL `target`.  Such a connection serves only health checks and operators'
        requests.
        """
        return not self.is_urgent(target)

    def refuses_lasting(self, channel: Any, target: bytes) -> bool:
        """
        Whether a request for the URL `target` would occupy `channel` indefinitely,
        although that connection is among the last.  A stream of HTTP/2 never does.
        """
        return self._pool.is_restricted(channel) and self._is_lasting(target)

    def full_lane(self, method: bytes, target: bytes) -> Lane | None:
        """
        Return the lane in which a request for the URL `target` must wait for a later
        turn of the reactor, or None if it may be served now.
        """
        if not self._lane.is_over():
            return None
        if self._is_renewal(method, target):
            lane = self.turns.renewals
        elif self.is_urgent(target):
            lane = self.turns.probes
        else:
            return self._lane
        return lane if lane.is_over() else None

    def _abort(self, channel: Any, limit: Limit) -> None:
        self.limit_hits.hit(limit)
        channel.transport.abortConnection()

    def speaks_tls(self, peer: Any) -> None:
        """Log that the client at `peer` began a TLS handshake on a plain HTTP port."""
        self._warnings.warn(
            "TLS",
            f"{getattr(peer, 'host', peer)} speaks TLS to the client port, which serves"
            " plain http://; see --cert-file",
        )

    def buildProtocol(self, addr: Any) -> Any:
        """
        Create and register the protocol object for a new connection.  A connection
        beyond `--max-connections` and its reserve is accepted, but serves only health
        checks and operators' requests.
        """
        if self._next_sweep is None:
            self._next_sweep = self._clock.callLater(SWEEP_SECONDS, self._sweep)
        channel: Any = super().buildProtocol(addr)
        if self._pool.admit(channel, str(getattr(addr, "host", ""))):
            channel.fast_path = self._fast_path
        else:
            channel.refuses = self.refuses
            if len(self._spare) >= SPARE_CONNECTIONS:
                oldest = min(self._spare, key=_is_being_served)
                del self._spare[oldest], self.open[oldest]
                self._abort(oldest, Limit.CONNECTIONS)
        self._register(channel, channel)
        return channel

    def _register(self, channel: Any, connection: Any) -> None:
        """
        Count `connection` as open until the transport reports its loss to `channel`.

        `channel` is the transport's own protocol.  The two arguments are the same
        object unless the client has switched to HTTP/2.
        """
        self.open[connection] = None
        if channel.refuses is not None:
            connection.refuses = channel.refuses
            self._spare[connection] = None
        lost = connection.connectionLost

        def connection_lost(reason: Any) -> None:
            self.open.pop(connection, None)
            self._spare.pop(connection, None)
            self._pool.release(channel)
            if not self.open and self._next_sweep is not None:
                self._next_sweep.cancel()
                self._next_sweep = None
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
        """
        Enforce the time limits on all connections, and close idle ones if their number
        nears `--max-connections`.  This runs every `SWEEP_SECONDS`.
        """
        self._next_sweep = self._clock.callLater(SWEEP_SECONDS, self._sweep)
        if self.http2 is not None:
            self.http2.check()
        now = self._clock.seconds()
        idle: list[tuple[float, int, Any]] = []
        for channel in list(self.open):
            seconds = channel.seconds_in_activity(now)
            if seconds < CROWDED_SECONDS:
                # No limit below is shorter than this, so skip the other checks.
                continue
            if channel.waiting:
                if seconds >= ROOM_SECONDS:
                    channel.not_admitted()
            elif channel.arriving:
                longest = ARRIVE_SECONDS + channel.arrived_bytes / ARRIVE_BYTES
                if self.intake.is_full:
                    # Slow senders hold memory for which other clients are waiting.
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
                # Free the spare slot for the next probe or operator.
                channel.loseConnection()
            elif not channel.busy:
                idle.append((-seconds, len(idle), channel))
        if len(self.open) <= self._pool.size * CROWDED:
            return
        staying = sum(not channel.closing for channel in self.open)
        too_many = staying - int(self._pool.size * CROWDED)
        for _, _, channel in nsmallest(too_many, idle):
            self.limit_hits.hit(Limit.CONNECTIONS)
            channel.loseConnection()

    def finish(self, clock: Any) -> Deferred[None]:
        """Close all connections, giving requests in flight `FINISH_SECONDS` to end."""
        return Deferred.fromCoroutine(self._finish(clock))

    async def _finish(self, clock: Any) -> None:
        if self.http2 is not None:
            self.http2.stop()
        for _ in range(int(FINISH_SECONDS / FINISH_STEP)):
            for channel in list(self.open):
                if not channel.busy:
                    channel.loseConnection()
            if not self.open:
                break
            await deferLater(clock, FINISH_STEP)
        self._stop_work()
        for channel in list(self.open):
            channel.transport.abortConnection()

    def log(self, request: Any) -> None:
        """Record a finished request in the metrics; twisted.web calls this method."""
        label = self._label_of(request.uri)
        method = request.method.decode("latin-1")
        if method not in HTTP_METHODS:
            method = "other"
        self.counts[label, method, request.code] += 1
        if label not in self._streams:  # these last as long as the client reads
            self.histograms[label].observe(self._clock.seconds() - request.begun)

    def counted(self) -> Iterator[tuple[Counted, int]]:
        """Yield the number of finished requests for each route, method and status."""
        yield from self.counts.items()

    def durations(self) -> Iterator[tuple[str, Histogram]]:
        """Yield each route's label with its histogram of request durations."""
        yield from self.histograms.items()


if TYPE_CHECKING:
    # twisted.web sets `HTTPConnection.site` without types, so mypy checks the fit here.
    _SITE_OF_CONNECTIONS: type[ConnectionSite] = Site


def _is_being_served(connection: Any) -> bool:
    return bool(connection.busy and not connection.arriving)


_TOO_SLOW: Final = plain_response(
    Problem(408, "the request took too long to arrive; nothing was done").response()
)
