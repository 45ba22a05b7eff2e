"""
Connections in memory, between clients and the members of `kvdb.client.testing`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Protocol

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IPushProducer, ITransport
from twisted.python.failure import Failure
from zope.interface import implementer

PIPE_BYTES: Final = 64 << 10
"""Bytes buffered by a connection before its writer is paused."""


class Member(Protocol):
    """
    The properties of a fake member that control its in-memory connections.

    @ivar latency: one-way delay, in seconds.
    @ivar is_frozen: whether no bytes are delivered.
    """

    latency: float
    is_frozen: bool


@implementer(ITransport, IPushProducer)
class End:
    """One end of an in-memory connection, which acts as a Twisted transport."""

    disconnecting = False

    def __init__(self, clock: Any, name: str, member: Member) -> None:
        self._clock = clock
        self._name = name
        self._member = member
        self._out: list[bytes] = []
        self._size = 0
        self._producer: Any = None
        self._told_to_wait = False
        self._paused = False
        self._closing = self._aborting = False
        self._call: Any = None
        self.protocol: Any = None
        self.other: End
        self.connected = True

    # Called by the protocol.

    def write(self, data: bytes) -> None:
        if self.connected and not self._closing:
            self._out.append(data)
            self._size += len(data)
            if self._producer is not None and self._size > PIPE_BYTES:
                self._tell_to_wait()
            self._wake()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def loseConnection(self, _: object = None) -> None:
        self._closing = self.disconnecting = True
        self._wake()

    def abortConnection(self) -> None:
        if self.connected and not self._aborting:
            self._aborting = True
            self._clock.callLater(0, self.cut, ConnectionAborted(), ConnectionLost())

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._producer = producer
        self._told_to_wait = False

    def unregisterProducer(self) -> None:
        self._producer = None
        self._wake()

    def pauseProducing(self) -> None:
        self._paused = True

    def resumeProducing(self) -> None:
        self._paused = False
        self.other._wake()

    def stopProducing(self) -> None:
        self.loseConnection()

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self._name, 0)

    getHost = getPeer

    # The simulated network.

    def _tell_to_wait(self) -> None:
        if not self._told_to_wait:
            self._told_to_wait = True
            self._producer.pauseProducing()

    def _wake(self) -> None:
        is_needed = self._out or self._closing or self._told_to_wait
        if is_needed and self._call is None and self.connected:
            self._call = self._clock.callLater(self._member.latency, self._deliver)

    def _deliver(self) -> None:
        self._call = None
        if not self.connected or self._member.is_frozen or self.other._paused:
            return
        data, self._out, self._size = b"".join(self._out), [], 0
        if data:
            self.other.protocol.dataReceived(data)
        if self._told_to_wait and self._producer is not None and self.connected:
            self._told_to_wait = False
            self._producer.resumeProducing()
        if self._closing and not self._out and self._producer is None:
            self.cut(ConnectionDone(), ConnectionDone())

    def thaw(self) -> None:
        self._wake()

    def cut(self, here: Exception, there: Exception) -> None:
        """
        Close the connection, with the reason `here` for this end and `there` for the
        other.
        """
        for end, reason in ((self, here), (self.other, there)):
            if end.connected:
                end.connected = False
                if end._call is not None:
                    end._call.cancel()
                    end._call = None
                end.protocol.connectionLost(Failure(reason))


def connect(clock: Any, member: Member, name: str, client: Any, server: Any) -> End:
    """
    Connect a client to a fake member in memory, and return the member's end.

    @param name: the member's name, which serves as its address.
    @param client, server: the protocol factories of the two ends.
    """
    here, there = End(clock, "client", member), End(clock, name, member)
    here.other, there.other = there, here
    here.protocol = client.buildProtocol(there.getPeer())
    there.protocol = server.buildProtocol(here.getPeer())
    there.protocol.makeConnection(there)
    here.protocol.makeConnection(here)
    return there
