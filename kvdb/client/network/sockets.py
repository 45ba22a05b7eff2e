"""
Requests over non-blocking sockets and the standard library's TLS.

A request is a generator that looks up the host, connects, sends and receives, and that
yields what it waits for.  Only the waiting differs between the two transports: `poll`
in `kvdb.client.network.blocking`, and the event loop in `kvdb.client.network.on_loop`.

Rules:

* a generator may be resumed at any time, also when nothing that it waits for is ready;
* a connection belongs to one request or to the pool, and to no thread or event loop.
  The pool takes no lock, so signal handlers and finalizers can use it too;
* a connection is reused only after a complete response, and never in a forked child;
* nothing is retried here, and no redirect is followed: both could send a write twice
  without the caller knowing.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Generator, Sequence
from contextlib import suppress
from functools import lru_cache
from select import POLLIN, POLLOUT
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

from kvdb.client.clock import now
from kvdb.client.network import http1
from kvdb.client.network.addresses import MAX_ENDPOINTS
from kvdb.client.network.exchange import (
    CONNECT_SECONDS,
    IDLE_CONNECTIONS,
    IDLE_SECONDS,
    REASONS,
    Exchange,
    HTTPRequest,
    HTTPResponse,
    NoResponse,
    Transport,
    why_tls_failed,
)
from kvdb.client.network.lookups import Lookups, Outcome, TooManyLookups

if TYPE_CHECKING:
    from kvdb.client.network.stdlib_tls import Contexts
    from kvdb.client.tls import TLS

SOCKET_READ_BYTES: Final = 64 << 10
"""Bytes to read at once.  A larger buffer would be mapped anew for every response."""

ADDRESS_SECONDS: Final = 0.1
"""Seconds before the next address of a host is tried in parallel (RFC 8305)."""

FIRST_LOOKUP_PAUSE: Final = 0.001
LONGEST_LOOKUP_PAUSE: Final = 0.05
"""The longest time in seconds between two checks whether a name lookup has ended."""

_NEVER: Final = float("inf")

Wanted = tuple[Sequence[tuple[int, int]], float]
"""
What a request waits for: any of the pairs of a file descriptor and its `poll` events,
but at most for a number of seconds.
"""


class _Origin(NamedTuple):
    """The parts of an endpoint's URL; `authority` is the value of the header Host."""

    host: str
    port: int
    authority: str
    is_secure: bool


@lru_cache(MAX_ENDPOINTS)
def _origin(endpoint: str) -> _Origin:
    try:
        url = urlsplit(endpoint)
        is_secure = url.scheme == "https"
        usual = 443 if is_secure else 80
        port = url.port or usual
    except ValueError:  # a member has reported this URL
        raise NoResponse("the URL is invalid", False) from None
    authority = url.netloc.removesuffix(f":{usual}")
    return _Origin(url.hostname or "", port, authority, is_secure)


class _Connection:
    """
    A connected socket.

    @ivar not_ready: the errors with which the socket says that it would block.
    @ivar used: when its last response was complete.
    """

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self.not_ready: tuple[type[OSError], ...] = (BlockingIOError,)
        self.used = 0.0

    def __del__(self) -> None:
        self.socket.close()  # a program need not close its client

    def is_usable(self) -> bool:
        """Whether this idle connection is recent, and the member has not closed it."""
        if now() - self.used > IDLE_SECONDS:
            return False
        try:
            self.socket.recv(1)
        except OSError as error:
            return isinstance(error, self.not_ready)
        return False

    def receive(self, unread: bytearray) -> None:
        """Append what has arrived to `unread`."""
        try:
            # This is more than a record of TLS, so OpenSSL holds back nothing that
            # `poll` would not see.
            data = self.socket.recv(SOCKET_READ_BYTES)
        except self.not_ready:
            return
        if not data:
            raise NoResponse(REASONS["ConnectionDone"], True)
        unread += data


class SocketExchange(Exchange[HTTPResponse]):
    """
    A request in flight on a socket.

    @ivar wanted: what to wait for before the next call of `advance`.
    """

    def __init__(self, steps: Generator[Wanted, None, HTTPResponse]) -> None:
        self._steps = steps
        self._is_sent = False
        self.wanted: Wanted = (), 0

    def advance(self) -> None:
        """Do all that is possible without waiting."""
        try:
            while (wanted := next(self._steps)) is _SENDING:
                self._is_sent = True
            self.wanted = wanted
        except StopIteration as stop:
            self.outcome = stop.value
        except NoResponse as error:
            self.outcome = error

    def abort(self) -> bool:
        self._steps.close()
        return self._is_sent


_SENDING: Final[Wanted] = ((), 0)
"""Yielded by a request just before its first byte may leave."""


class SocketTransport(Transport):
    """
    The base of the transports over sockets, which keeps the idle connections.

    @ivar headers: sent with each request.
    """

    def __init__(self, headers: dict[str, str], tls: TLS | None = None) -> None:
        """@raise ValueError: a certificate or the key in `tls` is invalid."""
        self.headers = headers
        self._contexts: Contexts | None = None if tls is None else tls.contexts()
        self._idle: dict[str, list[_Connection]] = {}
        self._lookups = Lookups()
        self._process = os.getpid()

    def start(self, endpoint: str, request: HTTPRequest) -> SocketExchange:
        if self._process != os.getpid():
            # The parent goes on using the connections, and has the lookups' threads.
            self._idle, self._lookups, self._process = {}, Lookups(), os.getpid()
        exchange = SocketExchange(self._exchange(endpoint, request))
        exchange.advance()
        return exchange

    async def close(self) -> None:
        idle, self._idle = self._idle, {}
        for connections in tuple(idle.values()):
            while (connection := _pop(connections)) is not None:
                connection.socket.close()

    def _exchange(
        self, endpoint: str, request: HTTPRequest
    ) -> Generator[Wanted, None, HTTPResponse]:
        origin = _origin(endpoint)
        idle = self._idle.setdefault(endpoint, [])
        while (connection := _pop(idle)) is not None and not connection.is_usable():
            connection.socket.close()
        if connection is None:
            connection = _Connection((yield from self._connect(origin)))
        is_sent = is_reusable = False
        try:
            if origin.is_secure and not connection.used:
                yield from self._secure(connection, origin.host)
            yield _SENDING
            is_sent = True
            data = http1.encoded(request, origin.authority, self.headers)
            response, is_reusable = yield from _converse(connection, endpoint, data)
            return response
        except OSError as error:
            raise NoResponse(_why_lost(error), is_sent) from None
        finally:
            # `close` replaces the pool, so a request in flight leaves nothing open.
            is_open = self._idle.get(endpoint) is idle
            if is_reusable and is_open and len(idle) < IDLE_CONNECTIONS:
                connection.used = now()
                idle.append(connection)
            else:
                connection.socket.close()

    def _connect(self, origin: _Origin) -> Generator[Wanted, None, socket.socket]:
        """Connect to the first of the host's addresses that accepts."""
        untried = yield from self._addresses(origin)
        trying: dict[socket.socket, float] = {}  # with the time at which each began
        errors: list[OSError] = []
        try:
            while untried or trying:
                next_try = max(trying.values(), default=-_NEVER) + ADDRESS_SECONDS
                try:
                    if untried and now() >= next_try:
                        trying[_begin_connecting(*untried.pop(0))] = now()
                        continue
                    if (connected := _take_connected(trying)) is not None:
                        return connected
                except OSError as error:
                    errors.append(error)
                    continue
                due = min(trying.values()) + CONNECT_SECONDS
                seconds = min(due, next_try if untried else _NEVER) - now()
                yield [(one.fileno(), POLLOUT) for one in trying], seconds
        finally:
            for one in trying:
                one.close()
        why = _why_not_connected(errors[0]) if errors else REASONS["DNSLookupError"]
        raise NoResponse(why, False)

    def _addresses(
        self, origin: _Origin
    ) -> Generator[Wanted, None, list[tuple[int, Any]]]:
        """Return the family and the socket address of each address of the host."""
        for family in (socket.AF_INET, socket.AF_INET6):
            with suppress(OSError, ValueError):
                socket.inet_pton(family, origin.host)
                return [(family, (origin.host, origin.port))]
        outcomes: list[Outcome] = []
        try:
            host = origin.host.encode()
            cancel = self._lookups.start(host, origin.port, outcomes.append)
        except TooManyLookups as error:
            raise NoResponse(str(error), False) from None
        try:
            # A pipe from the lookup's thread could be closed, and its number reused,
            # just as that thread writes to it.
            pause = FIRST_LOOKUP_PAUSE
            while not outcomes:
                yield (), pause
                pause = min(pause * 1.5, LONGEST_LOOKUP_PAUSE)
        finally:
            cancel()
        [found] = outcomes
        if isinstance(found, Exception):
            return []
        return [(family, address) for family, *_, address in found]

    def _secure(self, connection: _Connection, host: str) -> Generator[Wanted]:
        from kvdb.client.network import stdlib_tls  # `ssl` is slow to import

        if self._contexts is None:
            self._contexts = stdlib_tls.system_contexts()
        secured = stdlib_tls.wrap(self._contexts.current(), connection.socket, host)
        connection.socket, connection.not_ready = secured, stdlib_tls.NOT_READY
        while events := stdlib_tls.shake_hands(secured, host):
            yield ((secured.fileno(), events),), _NEVER


def _converse(
    connection: _Connection, endpoint: str, request: bytes
) -> Generator[Wanted, None, tuple[HTTPResponse, bool]]:
    """Send `request`; return the response, and whether the connection is reusable."""
    descriptor = connection.socket.fileno()
    unsent, unread = memoryview(request), bytearray()
    parser = http1.parse(endpoint, unread)
    can_send = True
    while True:
        try:
            while unsent and can_send:
                unsent = unsent[connection.socket.send(unsent) :]
        except connection.not_ready:
            pass
        except OSError:
            # A member may refuse a request before the end of its body, and close.
            can_send = False
        events = POLLIN | POLLOUT if unsent and can_send else POLLIN
        yield ((descriptor, events),), _NEVER
        connection.receive(unread)
        if (response := next(parser)) is not None:
            is_closing = response.headers.get("connection", "").lower() == "close"
            return response, not (unsent or unread or is_closing)


def _pop(idle: list[_Connection]) -> _Connection | None:
    try:
        return idle.pop()  # a check beforehand would race with other threads
    except IndexError:
        return None


def _begin_connecting(family: int, address: Any) -> socket.socket:
    made = socket.socket(family, socket.SOCK_STREAM)
    try:
        made.setblocking(False)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(BlockingIOError):
            made.connect(address)
    except BaseException:
        made.close()
        raise
    return made


def _take_connected(trying: dict[socket.socket, float]) -> socket.socket | None:
    """
    Take a socket that has connected out of `trying`, if there is one.

    @raise OSError: a socket has failed to connect, and was taken out and closed.
    """
    for one, begun in tuple(trying.items()):
        with suppress(OSError):
            one.getpeername()
            del trying[one]
            return one
        code = one.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if not code and now() >= begun + CONNECT_SECONDS:
            code = errno.ETIMEDOUT
        if code:
            del trying[one]
            one.close()
            raise OSError(code, os.strerror(code))
    return None


def _why_not_connected(error: OSError) -> str:
    """Describe why a connection attempt failed, in the words of the Twisted client."""
    name = "NoRouteError" if error.errno == errno.ENETUNREACH else type(error).__name__
    why = f"{error.errno}: {os.strerror(error.errno or 0)}"
    return REASONS.get(name, f"An error occurred while connecting: {why}.")


def _why_lost(error: OSError) -> str:
    """Describe why a connection has ended, in the words of the Twisted client."""
    reason = getattr(error, "reason", None)  # only errors of TLS have one
    if not reason or "EOF" in reason:
        return REASONS["ConnectionLost"]
    return why_tls_failed(reason.lower().replace("_", " "))
