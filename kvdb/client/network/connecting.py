"""
Connections to the members: names, addresses and TLS.

Rule: everything here uses the reactor that it is given.  Twisted's `wrapClientTLS`
imports the global one, and thereby installs it; see `kvdb.common.host_endpoint`.
"""

from __future__ import annotations

from typing import Any

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IProtocolFactory,
    IStreamClientEndpoint,
)
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.web.client import URI
from twisted.web.iweb import IAgentEndpointFactory, IPolicyForHTTPS
from zope.interface import implementer

from kvdb.client.network.address_order import AddressOrder
from kvdb.client.network.exchange import CONNECT_SECONDS
from kvdb.common.host_endpoint import HostEndpoint


@implementer(IAgentEndpointFactory)
@frozen(slots=True)
class EndpointFactory:
    """Creates the TCP or TLS endpoints through which Twisted's HTTP agent connects."""

    _reactor: Any
    _policy: IPolicyForHTTPS
    _order: AddressOrder | None = None

    def endpointForURI(self, uri: URI) -> Any:
        host = uri.host.decode("ascii").strip("[]")
        way = HostEndpoint(self._reactor, host, uri.port, CONNECT_SECONDS, self._order)
        if uri.scheme != b"https":
            return way
        creator = self._policy.creatorForNetloc(uri.host, uri.port)
        return TLSEndpoint(self._reactor, way, creator)


@implementer(IStreamClientEndpoint)
@frozen(slots=True)
class TLSEndpoint:
    """
    A Twisted client endpoint that wraps the connections of another endpoint in TLS.
    """

    _reactor: Any
    _way: HostEndpoint
    _creator: Any

    def connect(self, factory: IProtocolFactory) -> Deferred[Any]:
        secured = TLSMemoryBIOFactory(self._creator, True, factory, self._reactor)
        connecting = self._way.connect(secured)
        return connecting.addCallback(lambda protocol: protocol.wrappedProtocol)
