"""
Connections to a host by its name or address.

Twisted has `HostnameEndpoint`, which refuses names with underscores, as containers may
have, and imports the global reactor: that installs one, and takes the choice from
programs that run the client on an asyncio event loop.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from attrs import define, field, frozen
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.address import HostnameAddress, IPv4Address, IPv6Address
from twisted.internet.defer import CancelledError, Deferred, FailureGroup, race
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectingCancelledError, DNSLookupError
from twisted.internet.interfaces import (
    IAddress,
    IHostnameResolver,
    IHostResolution,
    IProtocolFactory,
    IResolutionReceiver,
    IStreamClientEndpoint,
)
from twisted.internet.task import deferLater
from zope.interface import implementer

ADDRESS_DELAY: Final = 0.1
"""Seconds before the next address of a host is tried in parallel (RFC 8305)."""


class Preference(Protocol):
    """Chooses the order in which the addresses of a host are tried."""

    def arrange(self, addresses: Sequence[str]) -> list[str]:
        """Return `addresses` in the order in which to try them."""

    def connected(self, address: str) -> None:
        """Record the address that has accepted a connection."""


@implementer(IStreamClientEndpoint)
@frozen(slots=True)
class HostEndpoint:
    """
    A client endpoint that tries all addresses of a host, and uses the first one that
    accepts the connection.

    @ivar timeout: the timeout of each attempt to connect, in seconds.
    @ivar preference: orders the addresses; None to keep the resolver's order.
    @ivar resolver: looks up the host; None for the reactor's resolver.
    @ivar addresses: the IP addresses of the host; None to look them up.
    """

    _reactor: Any
    _host: str
    _port: int
    timeout: float
    preference: Preference | None = None
    resolver: IHostnameResolver | None = None
    addresses: Sequence[str] | None = None

    def connect(self, factory: IProtocolFactory) -> Deferred[Any]:
        return Deferred.fromCoroutine(self._connect(factory))

    async def _connect(self, factory: IProtocolFactory) -> Any:
        error: BaseException
        try:
            addresses = list(self.addresses or await self.look_up())
            if self.preference is not None:
                addresses = self.preference.arrange(addresses)
            attempts = [
                deferLater(
                    self._reactor, position * ADDRESS_DELAY, endpoint.connect, factory
                )
                for position, endpoint in enumerate(map(self._endpoint_for, addresses))
            ]
            if not attempts:
                raise DNSLookupError(self._host)
            winner, protocol = await race(attempts)
        except FailureGroup as group:
            error = group.failures[0].value or group
        except CancelledError as cancelled:
            error = cancelled
        else:
            if self.preference is not None:
                self.preference.connected(addresses[winner])
            return protocol
        if isinstance(error, CancelledError):  # means that nothing was sent
            address = HostnameAddress(self._host.encode(), self._port)
            error = ConnectingCancelledError(address)
        raise error

    async def look_up(self) -> list[str]:
        """Return the IP addresses of the host; none if the lookup fails."""
        if isIPAddress(self._host) or isIPv6Address(self._host):
            return [self._host]
        try:
            self._host.encode("idna")  # as resolvers do, some of which fail silently
        except UnicodeError:
            return []
        found = _Addresses()
        resolver = self.resolver or self._reactor.nameResolver
        resolver.resolveHostName(found, self._host, self._port)
        try:
            return await found.hosts
        except CancelledError:
            found.cancel()
            raise

    def _endpoint_for(self, host: str) -> Any:
        kind = TCP6ClientEndpoint if isIPv6Address(host) else TCP4ClientEndpoint
        return kind(self._reactor, host, self._port, self.timeout)


@implementer(IResolutionReceiver)
@define(slots=True, eq=False)
class _Addresses:
    """
    Collects the IP addresses that a resolver finds for a host name.

    @ivar hosts: fires with all the addresses when the lookup is complete.
    """

    hosts: Deferred[list[str]] = field(factory=Deferred)
    _found: list[str] = field(factory=list)
    _resolution: IHostResolution | None = None

    def cancel(self) -> None:
        """
        Cancel the lookup, so that abandoned attempts do not pile up in the resolver.
        """
        if self._resolution is not None:
            with suppress(NotImplementedError):  # Twisted's own resolver cannot
                self._resolution.cancel()

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        self._resolution = resolutionInProgress

    def addressResolved(self, address: IAddress) -> None:
        if isinstance(address, (IPv4Address, IPv6Address)):
            self._found.append(address.host)

    def resolutionComplete(self) -> None:
        self.hosts.callback(self._found)
