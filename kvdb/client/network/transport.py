"""
HTTP requests to a single endpoint, over treq.

Rules:

* a request that times out is cancelled, and its connection closed;
* nothing is retried here, and no redirect is followed: both could send a write twice
  without the caller knowing;
* an idle connection is closed before the member closes it (`IDLE_SECONDS`): a request
  sent on a connection that is being closed is lost.
"""

from __future__ import annotations

import io
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from attrs import define, field, frozen
from hyperlink import EncodedURL
from OpenSSL import SSL
from treq.client import HTTPClient
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredSemaphore,
    TimeoutError,
    succeed,
)
from twisted.internet.error import (
    ConnectError,
    ConnectingCancelledError,
    DNSLookupError,
)
from twisted.internet.error import TimeoutError as ConnectionTimeout
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.web.client import (
    Agent,
    HTTPConnectionPool,
    ResponseDone,
)
from twisted.web.http_headers import Headers
from twisted.web.iweb import (
    IAgent,
    IBodyProducer,
    IPolicyForHTTPS,
)
from zope.interface import implementer

from kvdb.client.logs import logger
from kvdb.client.network.connecting import EndpointFactory
from kvdb.client.network.exchange import (
    IDLE_SECONDS,
    MAX_RECEIVED_BYTES,
    REASONS,
    HTTPRequest,
    HTTPResponse,
    NoResponse,
    TooLong,
)
from kvdb.client.tls import TLS, Untrusted
from kvdb.former_names import keep_former_names

IDLE_CONNECTIONS: Final = 32
"""The maximum number of idle connections that are kept for each endpoint."""

CLOSE_SECONDS: Final = 1.0
"""Seconds to wait for members to close idle connections too, as TLS requires."""

HIGH_BYTES: Final = 256 << 10
"""Bytes of a streamed response that the client buffers before it pauses the sender."""


class Body(Protocol):
    """The body of a streamed response, with flow control."""

    transport: Any

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._chunks: deque[bytes] = deque()
        self._held = 0
        self._paused = False
        self._ended: Failure | None = None
        self._waiting: Deferred[None] | None = None
        self._silence = 0.0  # seconds of cancelled reads since the last data

    def dataReceived(self, data: bytes) -> None:
        self._chunks.append(data)
        self._held += len(data)
        if self._held > HIGH_BYTES and not self._paused:
            self._paused = True
            self.transport.pauseProducing()
        self._wake()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._ended = reason
        self._wake()

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.callback(None)

    def _forget(self, waiting: Deferred[None]) -> None:
        self._waiting = None

    async def read(self, seconds: float | None = None) -> bytes:
        """
        Wait for data, and return all that was received; empty at the end of the body.

        @param seconds: the timeout; none by default.  The timeout keeps running after a
            cancelled read, so that it also expires for a caller that polls with shorter
            waits.
        @raise NoResponse: the connection was lost, or no data was received in time.
        """
        if not self._chunks and self._ended is None:
            waiting: Deferred[None] = Deferred(self._forget)
            self._waiting = waiting
            if seconds is not None:
                waiting.addTimeout(max(seconds - self._silence, 0), self._reactor)
            begun = self._reactor.seconds()
            try:
                await waiting
            except TimeoutError:
                raise NoResponse(f"no data received for {seconds:g} s", True) from None
            except CancelledError:
                self._silence += self._reactor.seconds() - begun
                raise
        self._silence = 0.0
        if self._chunks:
            data = b"".join(self._chunks)
            self._chunks.clear()
            self._held = 0
            if self._paused:
                self._paused = False
                self.transport.resumeProducing()
            return data
        assert self._ended is not None, "woken without data or an end"
        if self._ended.check(ResponseDone):
            return b""
        raise _no_response(self._ended.value or self._ended)

    def close(self) -> None:
        """Stop receiving the body of the response."""
        if self._ended is None:
            self.transport.stopProducing()


@implementer(IBodyProducer)
class _Bytes:
    """A request body in memory."""

    def __init__(self, data: io.BytesIO) -> None:
        self._data = data.getvalue()
        self.length = len(self._data)

    def startProducing(self, consumer: Any) -> Deferred[None]:
        consumer.write(self._data)
        return succeed(None)

    def pauseProducing(self) -> None:
        pass

    def resumeProducing(self) -> None:
        pass

    def stopProducing(self) -> None:
        pass


class _Encoded(EncodedURL):
    """A URL that is used unchanged: treq would decode its host as an IDNA 2008 name,
    which fails for IPv6 addresses."""

    def to_uri(self) -> EncodedURL:
        return self


@frozen(slots=True)
class _Slots:
    """A semaphore on a reactor that limits how many requests a client has in flight."""

    _reactor: Any
    _free: DeferredSemaphore

    async def acquire(self, seconds: float) -> bool:
        try:
            await self._free.acquire().addTimeout(seconds, self._reactor)
        except TimeoutError:
            return False
        return True

    def release(self) -> None:
        self._free.release()


@define(slots=True, eq=False)
class HTTPTransport:
    """
    A `kvdb.client.network.exchange.Transport` on a reactor, which also opens streams.

    @ivar headers: sent with each request.
    @ivar _silent: the endpoints that did not respond to their last request.
    """

    reactor: Any
    headers: dict[str, str] = field(repr=False)  # contains credentials
    _http: HTTPClient
    _close: Callable[[], Deferred[Any]]
    _silent: set[str] = field(factory=set, init=False)

    @classmethod
    def for_client(
        cls,
        reactor: Any,
        headers: dict[str, str],
        tls: TLS | None,
        agent: IAgent | None,
    ) -> HTTPTransport:
        """
        Create the transport for a client, over `agent` if given, or else over sockets.
        """
        if not (tls is None or isinstance(tls, TLS)):
            raise TypeError("tls: requires a TLS, or None")
        if agent is not None:
            return cls.over_agent(reactor, headers, agent)
        return cls.over_sockets(reactor, headers, None if tls is None else tls.policy())

    @classmethod
    def over_sockets(
        cls, reactor: Any, headers: dict[str, str], policy: IPolicyForHTTPS | None
    ) -> HTTPTransport:
        """Create a transport that opens and pools its own connections."""
        pool = HTTPConnectionPool(reactor)
        pool.cachedConnectionTimeout = IDLE_SECONDS  # type: ignore[assignment]
        pool.maxPersistentPerHost = IDLE_CONNECTIONS
        pool.retryAutomatically = False
        endpoints = EndpointFactory(reactor, policy or TLS().policy())
        agent = Agent.usingEndpointFactory(reactor, endpoints, pool)
        http = HTTPClient(agent, data_to_body_producer=_Bytes)
        return cls(reactor, headers, http, pool.closeCachedConnections)

    @classmethod
    def over_agent(
        cls, reactor: Any, headers: dict[str, str], agent: IAgent
    ) -> HTTPTransport:
        """A transport over the caller's agent, whose connections the caller closes."""
        http = HTTPClient(agent, data_to_body_producer=_Bytes)
        return cls(reactor, headers, http, lambda: succeed(None))

    def close(self) -> Deferred[Any]:
        """Close the idle connections; fires when they are closed, or after
        `CLOSE_SECONDS`."""
        over: Deferred[None] = Deferred()
        waiting = self.reactor.callLater(CLOSE_SECONDS, over.callback, None)

        def closed(_: object) -> None:
            if waiting.active():
                waiting.cancel()
                over.callback(None)

        self._close().addCallback(closed)
        return over

    def slots(self, count: int) -> _Slots:
        return _Slots(self.reactor, DeferredSemaphore(count))

    async def sleep(self, seconds: float) -> None:
        await deferLater(self.reactor, seconds)

    async def ask(
        self, endpoint: str, request: HTTPRequest, seconds: float
    ) -> HTTPResponse:
        response: HTTPResponse = await self._logged(
            endpoint, self._ask(endpoint, request), seconds
        )
        return response

    async def open(
        self, endpoint: str, request: HTTPRequest, seconds: float
    ) -> tuple[HTTPResponse, Body | None]:
        """
        Send a request; with status 200, leave the body to be read by the caller.

        @param seconds: the timeout until the response begins.
        @return: the response, and its body if the status is 200.
        @raise NoResponse: no response began within `seconds`.
        """
        opened: tuple[HTTPResponse, Body | None] = await self._logged(
            endpoint, self._open(endpoint, request), seconds
        )
        return opened

    async def _logged(self, endpoint: str, coroutine: Any, seconds: float) -> Any:
        """Run a request, and log when `endpoint` stops or resumes responding."""
        try:
            result = await self._in_time(coroutine, seconds)
        except NoResponse as error:
            if endpoint not in self._silent:
                self._silent.add(endpoint)
                # Once a request was sent, an error may quote bytes of the response.
                why = "the request failed" if error.sent and not error.late else error
                logger.warning("no response from %s: %s", endpoint, why)
            raise
        if endpoint in self._silent:
            self._silent.discard(endpoint)
            logger.info("reconnected to %s", endpoint)
        return result

    async def _in_time(self, coroutine: Any, seconds: float) -> Any:
        asking: Deferred[Any] = Deferred.fromCoroutine(coroutine)
        is_late = is_cancelled = False

        def time_out() -> None:
            nonlocal is_late
            is_late = True
            asking.cancel()

        def cancel(_: Deferred[Any]) -> None:
            nonlocal is_cancelled
            is_cancelled = True
            asking.cancel()

        # A cancelled request can fail with different errors, so remember whether the
        # timeout or the caller cancelled it.
        answered: Deferred[Any] = Deferred(cancel)
        asking.addBoth(answered.callback)
        call = self.reactor.callLater(seconds, time_out)
        try:
            return await answered
        except (CancelledError, NoResponse) as error:
            if is_late:
                sent = not isinstance(error, NoResponse) or error.sent
                raise NoResponse.within(seconds, sent) from None
            if is_cancelled:
                raise CancelledError() from None
            raise
        finally:
            if call.active():
                call.cancel()

    async def _send(self, endpoint: str, request: HTTPRequest) -> Any:
        try:
            return await self._http.request(
                request.method,
                _Encoded.from_text(endpoint + request.target),
                headers=Headers(
                    {k: [v] for k, v in {**self.headers, **request.headers}.items()}
                ),
                data=io.BytesIO(request.body) if request.body else None,
                allow_redirects=False,
                unbuffered=True,
                reactor=self.reactor,
            )
        except CancelledError:
            raise
        except Exception as error:  # sockets, TLS and parsers raise many types
            raise _no_response(error) from error

    async def _open(
        self, endpoint: str, request: HTTPRequest
    ) -> tuple[HTTPResponse, Body | None]:
        response = await self._send(endpoint, request)
        body = Body(self.reactor)
        response.deliverBody(body)
        headers = _headers(response)
        if response.code == 200:
            return HTTPResponse(endpoint, 200, headers, b""), body
        data = await _whole(body)
        return HTTPResponse(endpoint, response.code, headers, data), None

    async def _ask(self, endpoint: str, request: HTTPRequest) -> HTTPResponse:
        response = await self._send(endpoint, request)
        body = Body(self.reactor)
        response.deliverBody(body)
        data = await _whole(body)
        return HTTPResponse(endpoint, response.code, _headers(response), data)


def _headers(response: Any) -> dict[str, str]:
    return {
        name.decode("latin-1").lower(): values[-1].decode("latin-1")
        for name, values in response.headers.getAllRawHeaders()
    }


async def _whole(body: Body) -> bytes:
    parts, size = [], 0
    try:
        while data := await body.read():
            parts.append(data)
            size += len(data)
            if size > MAX_RECEIVED_BYTES:
                raise TooLong(
                    f"the response has more than {MAX_RECEIVED_BYTES} bytes", True
                )
    finally:
        body.close()
    return b"".join(parts)


_NOT_SENT: Final = (
    ConnectError,
    ConnectingCancelledError,
    ConnectionTimeout,
    DNSLookupError,
)
"""
The errors that occur before a connection exists, so the request cannot have been sent.
"""


def _no_response(error: object) -> NoResponse:
    """Convert an error of Twisted or OpenSSL to a `NoResponse`."""
    reasons = getattr(error, "reasons", None)
    inner = reasons[0].value if reasons else error
    if isinstance(inner, _NOT_SENT):
        return NoResponse(_words(inner), False)
    if isinstance(inner, Untrusted):
        return NoResponse(f"its certificate {inner}", False, True, remedy=inner.remedy)
    if type(inner).__name__ == "VerificationError":  # from an agent of the caller
        return NoResponse("its certificate is for another host name", False, True)
    text = _words(inner)
    if "certificate verify failed" in text:
        why = "its certificate is not signed by a trusted CA"
        return NoResponse(why, False, True)
    return NoResponse(text, True)


def _words(error: object) -> str:
    known = REASONS.get(type(error).__name__)
    if known is not None:
        return known
    if type(error) is SSL.Error and error.args:
        why = ", ".join(reason for _, _, reason in error.args[0])
        if why == "wrong version number":
            return "it does not use TLS (use http://)"
        return f"TLS failed: {why}"
    return " ".join((str(error) or type(error).__name__).split())


keep_former_names(__name__)
