"""A TLS connection in memory, in virtual time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from twisted.internet.error import ConnectionAborted, ConnectionDone
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.core.telemetry.limits import LimitHits
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog
from kvdb.core.tls.files import Material, load
from kvdb.core.tls.policy import DEFAULT_POLICY, TLSPolicy
from kvdb.core.tls.reload import RealFiles, Reloadable
from kvdb.core.tls.settings import TLSFiles
from kvdb.core.tls.transport import Dialler, Server
from tests.support.certificates import Authority, Pair


class Recorder(Protocol):
    """Records the decrypted data."""

    def __init__(self) -> None:
        self.heard = b""
        self.lost: Failure | None = None

    def dataReceived(self, data: bytes) -> None:
        self.heard += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = reason


class Wire(StringTransport):
    """A transport whose bytes are transferred by `carry`."""

    aborted = False

    def setTcpNoDelay(self, enabled: bool) -> None: ...

    def abortConnection(self) -> None:
        self.aborted = self.disconnecting = True


def material(
    pair: Pair,
    authority: Authority | None,
    auth: bool = False,
    policy: TLSPolicy = DEFAULT_POLICY,
) -> Reloadable[Material]:
    """Load real files."""
    named = TLSFiles(
        prefix="",
        cert=pair.cert,
        key=pair.key,
        ca=None if authority is None else authority.path,
        client_cert_auth=auth,
        policy=policy,
    )
    files = RealFiles()
    return Reloadable("TLS", named.paths, files, partial(load, files, named))


def recorders() -> Any:
    factory: Any = Factory.forProtocol(Recorder)
    factory.noisy = False
    return factory


End = tuple[Any, Wire]
"""One end of a connection, with its transport."""


def end(factory: Any) -> End:
    """Create an end with `factory`; `within` is the inner protocol."""
    protocol = factory.buildProtocol(None)
    protocol.within = protocol.wrappedProtocol
    wire = Wire()
    protocol.makeConnection(wire)
    return protocol, wire


class Listening:
    """A TLS server; `said` has its log messages."""

    def __init__(
        self,
        found: Reloadable[Material],
        auth: bool = False,
        wrapped: Any = None,
        plain_response: Callable[[bytes], bytes] = lambda data: b"speak TLS",
        protocols: Sequence[bytes] = (),
    ) -> None:
        self.clock = Clock()
        self.events: list[Any] = []
        log: Any = Logger("kvdb.test", observer=self.events.append)  # type: ignore[arg-type]
        self.factory = Server(
            found,
            auth,
            wrapped or recorders(),
            self.clock,
            RateLimitedLog(self.clock, log),
            "the port",
            plain_response,
            protocols,
            LimitHits(self.clock),
        )

    @property
    def said(self) -> str:
        return "\n".join(event["text"] for event in self.events)

    def accept(self) -> End:
        """Accept a connection."""
        return end(self.factory)


def dialled(found: Reloadable[Material], host: str, clock: Clock) -> End:
    """The client's end."""
    return end(Dialler(found, host, recorders(), clock))


def drop(one: End) -> None:
    """Close the connection if it was asked to, as the reactor would."""
    protocol, wire = one
    assert wire.disconnecting, "it was not asked to close"
    protocol.connectionLost(
        Failure(ConnectionAborted() if wire.aborted else ConnectionDone())
    )


def carry(one: End, other: End) -> None:
    """Transfer bytes until both ends are silent or closed."""
    ends = [one, other]
    closed = [False, False]
    while True:
        moved = False
        for mine, (_, wire) in enumerate(ends):
            data = wire.value()
            wire.clear()
            other_end = ends[1 - mine][0]
            if data and not closed[1 - mine]:
                other_end.dataReceived(data)
                moved = True
            if wire.disconnecting and not closed[mine] and not wire.value():
                closed[mine] = moved = True
                drop(ends[mine])
                if not closed[1 - mine]:
                    closed[1 - mine] = True
                    other_end.connectionLost(Failure(ConnectionDone()))
        if not moved:
            return
