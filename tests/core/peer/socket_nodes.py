"""Members that speak the peer protocol over real sockets."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from twisted.internet import reactor as default_reactor
from twisted.internet.task import deferLater

from kvdb.core.peer.addresses import tcp_dial
from kvdb.core.peer.connection import PeerSettings
from kvdb.core.peer.handshake import Hello, MemberIdentity, Refusal
from kvdb.core.peer.report import MemberReport
from kvdb.core.peer.snapshots import SnapshotSink
from kvdb.core.raft.messages import Message
from tests.core.peer.network import REPORT, Sink
from tests.core.peer.observed import ObservedPeers
from tests.support.processes import PATIENCE

reactor: Any = default_reactor

STEADY = PeerSettings(silence_seconds=PATIENCE, handshake_seconds=PATIENCE)
"""However slow the machine, no connection is given up."""


class Node:
    """A member on a port chosen by the system."""

    def __init__(self, node: int, settings: PeerSettings = STEADY) -> None:
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.socket.setblocking(False)
        self.port = self.socket.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.identity = MemberIdentity(node, 1, 1, self.url)
        self.received: list[Message] = []
        self.reports: list[tuple[int, MemberReport]] = []
        self.events: list[tuple[str, int]] = []
        self.sink = Sink()
        self.peers = ObservedPeers(
            reactor, Random(node), self, self._listen, tcp_dial(reactor), settings
        )

    def _listen(self, factory: Any) -> Any:
        with self.socket:
            return reactor.adoptStreamPort(
                self.socket.fileno(), socket.AF_INET, factory
            )

    def judge(self, hello: Hello) -> Refusal | None:
        return None

    def messages_received(self, sender: int, messages: Sequence[Message]) -> None:
        self.received += messages

    def report(self) -> MemberReport:
        return REPORT

    def report_received(self, sender: int, report: MemberReport) -> None:
        self.reports.append((sender, report))

    def connected(self, node_id: int) -> None:
        self.events.append(("connected", node_id))

    def has_room(self, node_id: int) -> None:
        pass

    def disconnected(self, node_id: int) -> None:
        self.events.append(("disconnected", node_id))

    def process_gone(self, node_id: int) -> None:
        self.events.append(("process gone", node_id))

    def unreachable(self, node_id: int) -> None:
        self.events.append(("unreachable", node_id))

    def refused(self, node_id: int, refusal: Refusal) -> None:
        raise AssertionError(refusal)

    def cluster_learned(self, cluster_id: int) -> None:
        raise AssertionError(cluster_id)

    def begin_snapshot(self, message: Message) -> SnapshotSink:
        return self.sink


async def until(condition: Callable[[], bool]) -> None:
    """Wait for a condition; the timeout of the test limits it."""
    while not condition():
        await deferLater(reactor, 0.002, lambda: None)
