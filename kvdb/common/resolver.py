"""
A name resolver for a reactor that does not use the reactor's thread pool.

Twisted's own resolver does, so ten lookups that hang block all other names, and the
reactor waits for them when it stops.  See `kvdb.common.lookups`.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from typing import Final

from attrs import define, field, frozen
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.error import DNSLookupError
from twisted.internet.interfaces import (
    IAddress,
    IHostnameResolver,
    IHostResolution,
    IResolutionReceiver,
)
from zope.interface import implementer

from kvdb.common.lookups import Lookups, Outcome, TooManyLookups

_ADDRESS_TYPES: Final = {socket.AF_INET: IPv4Address, socket.AF_INET6: IPv6Address}


@implementer(IHostResolution)
@define(slots=True, eq=False)
class _Resolution:
    name: str
    _stop_waiting: Callable[[], None]
    is_cancelled: bool = False

    def cancel(self) -> None:
        self.is_cancelled = True
        self._stop_waiting()


@implementer(IHostnameResolver)
@frozen(slots=True)
class Resolver:
    """
    Resolves names to TCP addresses.

    @param call_from_thread: runs a function in the reactor's thread.
    """

    _call_from_thread: Callable[..., object]
    _lookups: Lookups = field(factory=Lookups)

    def resolveHostName(
        self,
        resolutionReceiver: IResolutionReceiver,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Sequence[type[IAddress]] | None = None,
        transportSemantics: str = "TCP",
    ) -> IHostResolution:
        """
        Start to resolve `hostName`, as Twisted's `IHostnameResolver` specifies.

        @raise DNSLookupError: too many lookups are in flight.  A receiver could only be
            told that the name has no address.
        """

        def deliver(outcome: Outcome) -> None:
            if resolution.is_cancelled:
                return
            for family, *_, address in outcome if isinstance(outcome, list) else ():
                kind = _ADDRESS_TYPES.get(family)
                if kind and (addressTypes is None or kind in addressTypes):
                    resolutionReceiver.addressResolved(kind("TCP", *address))
            resolutionReceiver.resolutionComplete()

        def done(outcome: Outcome) -> None:
            self._call_from_thread(deliver, outcome)

        try:
            stop_waiting = self._lookups.start(hostName, portNumber, done)
        except TooManyLookups as error:
            raise DNSLookupError(f"{hostName}: {error}") from None
        resolution = _Resolution(hostName, stop_waiting)
        resolutionReceiver.resolutionBegan(resolution)
        return resolution
