"""
The Twisted client's connections to the members: names, addresses and TLS.

Rule: everything here uses the reactor that it is given.  Twisted's `wrapClientTLS`
imports the global one, and thereby installs it; see `kvdb.common.host_endpoint`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast
from weakref import proxy

from attrs import field, frozen
from twisted.internet import tcp
from twisted.internet.defer import Deferred, gatherResults, succeed
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import (
    IHandshakeListener,
    IProtocolFactory,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure
from twisted.web.client import URI, Agent, HTTPConnectionPool
from twisted.web.iweb import IAgentEndpointFactory, IPolicyForHTTPS
from zope.interface import implementer

from kvdb.client.network.exchange import CONNECT_SECONDS, IDLE_SECONDS, never
from kvdb.client.network.pool import Pooled
from kvdb.common.host_endpoint import HostEndpoint, Preference
from kvdb.common.lookups import Lookups
from kvdb.common.resolver import Resolver


@implementer(IStreamClientEndpoint)
class AgentConnection(HTTPConnectionPool, Pooled):
    """
    One HTTP connection, with an agent that uses no other.  Twisted hands out its HTTP
    connections only through pools, so this is a pool of one, and its own endpoint.
    """

    cachedConnectionTimeout = IDLE_SECONDS  # type: ignore[assignment]
    retryAutomatically = False
    _protocol: Any

    def __init__(self, reactor: Any, endpoints: EndpointFactory) -> None:
        super().__init__(reactor)
        self.agent = Agent.usingEndpointFactory(reactor, endpoints, self)

    async def open(self, endpoint: IStreamClientEndpoint) -> None:
        """Connect to `endpoint`."""
        self._protocol = await super().getConnection(None, endpoint)
        if isinstance(endpoint, TLSEndpoint):
            self.is_outdated = getattr(endpoint.creator, "is_outdated", never)

    def getConnection(self, key: object, endpoint: object) -> Deferred[Any]:
        return super().getConnection(None, self)

    def connect(self, factory: IProtocolFactory) -> Deferred[Any]:
        return succeed(self._protocol)

    def is_open(self) -> bool:
        protocol = self._protocol
        return protocol.state == "QUIESCENT" and not protocol.transport.disconnecting

    def is_connected(self) -> bool:
        return self._protocol.state not in ("ABORTING", "CONNECTION_LOST")

    def close(self) -> Deferred[Any]:
        """Close the connection; fires when it is closed."""
        # The pool has it, and a timer for it, only after a response.
        return gatherResults([self.closeCachedConnections(), self._protocol.abort()])


@implementer(IAgentEndpointFactory)
@frozen(slots=True)
class EndpointFactory:
    """Creates the TCP or TLS endpoints through which Twisted's HTTP agent connects."""

    _reactor: Any
    _policy: IPolicyForHTTPS
    _order: Preference | None = None
    _lookups: Lookups = field(factory=Lookups)
    _addresses: Sequence[str] | None = None

    def host_of(self, uri: URI) -> HostEndpoint:
        """Return the endpoint for TCP connections to the host of `uri`."""
        host = uri.host.decode("ascii").strip("[]")
        return HostEndpoint(
            self._reactor,
            host,
            uri.port,
            CONNECT_SECONDS,
            self._order,
            self._resolver(),
            self._addresses,
        )

    def endpointForURI(self, uri: URI) -> Any:
        way = self.host_of(uri)
        if uri.scheme != b"https":
            return way
        creator = self._policy.creatorForNetloc(uri.host, uri.port)
        return TLSEndpoint(self._reactor, way, creator)

    def _resolver(self) -> Resolver | None:
        """
        Return a replacement for Twisted's default resolver, in whose thread pool one
        name that hangs would block all others; None if the program has chosen its own.
        """
        installed = getattr(self._reactor, "nameResolver", None)
        # By its name, because Twisted does not export the class.
        if type(installed).__name__ != "GAIResolver":
            return None
        return Resolver(self._reactor.callFromThread, self._lookups)


@implementer(IStreamClientEndpoint)
@frozen(slots=True)
class TLSEndpoint:
    """
    A Twisted client endpoint that wraps the connections of another endpoint in TLS.  It
    delivers a connection only when its handshake is complete.
    """

    _reactor: Any
    _way: HostEndpoint
    creator: Any

    def connect(self, factory: IProtocolFactory) -> Deferred[Any]:
        listening = WrappingFactory(factory)
        listening.protocol = _HandshakeListener
        secured = TLSMemoryBIOFactory(self.creator, True, listening, self._reactor)
        connecting = self._way.connect(secured)
        return connecting.addCallback(_connected)


@implementer(IHandshakeListener)
class _HandshakeListener(ProtocolWrapper):
    """
    Stands between TLS and the application's protocol.

    @ivar ready: fires with the latter after the handshake, or with why that has failed.
    """

    def __init__(self, factory: Any, wrapped: Any) -> None:
        super().__init__(factory, wrapped)
        self.ready: Deferred[Any] = Deferred(lambda _: self.abortConnection())

    def handshakeCompleted(self) -> None:
        if not self.ready.called:
            self.ready.callback(self.wrappedProtocol)

    def loseConnection(self) -> None:
        super().loseConnection()
        # TLS would wait for the member's closing alert, which a hung one never sends.
        cast(Any, self.transport).transport.loseConnection()

    stopProducing = loseConnection

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        super().connectionLost(reason)
        if not self.ready.called:
            self.ready.errback(reason)


def _connected(protocol: Any) -> Any:
    """Wait for the handshake, and give the application's protocol."""
    if isinstance(protocol.transport, tcp.Connection):
        _read_after_failed_writes(protocol.transport)
    return protocol.wrappedProtocol.ready


def _read_after_failed_writes(transport: Any) -> None:
    """
    Make a TCP transport deliver what has arrived before it reports a failed write.

    A server that refuses a client's certificate sends an alert and closes, while a
    client of TLS 1.3 is already sending its request.  Twisted would drop that alert
    unread, and the request would seem to have been lost with an unknown outcome.
    """
    # A strong reference would keep the transport's buffer until a garbage collection.
    write, own = type(transport).writeSomeData, proxy(transport)

    def write_some_data(data: bytes) -> Any:
        if isinstance(result := write(own, data), ConnectionLost):
            own.doRead()
        return result

    transport.writeSomeData = write_some_data
