"""
Distinguishes a copy of a running member from that member after a restart.

Both have the member's data directory with one more start (`kvdb.core.wal.starts`).  If
the copy were admitted, the original would be refused from then on, as the older one.

Rules:

* while one start of a member is connected, another one has to wait;
* an open connection proves nothing: a machine that lost its power closes none.  So the
  member is dialled anew.  If the connected start responds, it has run at the same time
  as the newcomer, which is then refused for good;
* if the newcomer responds, or the connected start falls silent, the newcomer is
  checked like any other peer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from attrs import define, field

from kvdb.core.peer.connection import ConnectionState, PeerConnection
from kvdb.core.peer.framing import FrameType
from kvdb.core.peer.handshake import MemberIdentity, Refusal, RefusalCode
from kvdb.core.wal.starts import Start

MAX_COPIES: Final = 256
"""
The most processes that are remembered as refused for running on a copy of another
member's data directory; the oldest is forgotten first.
"""


@define(slots=True, eq=False)
class Probe:
    """
    A `Channel` that only completes the handshake, to find out which process responds at
    a member's URL.
    """

    _on_response: Callable[[MemberIdentity], None]
    _on_close: Callable[[], None]

    def opened(self, connection: PeerConnection) -> None:
        assert connection.hello is not None, "it was greeted"
        connection.close()
        self._on_response(connection.hello.identity)

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """Ignore the frame: a probe closes its connection right after the handshake."""

    def tick(self, now: float) -> None:
        """Do nothing: a probe has no periodic work."""

    def closed(self, reason: str, ours: bool) -> None:
        self._on_close()


@define(slots=True, eq=False)
class Copies:
    """
    Refuses a process that runs on a copy of a connected member's data directory.

    @ivar connections: all peer connections of this member.
    @ivar dial: connects a `Probe`, which finds out what process responds at a member's
        URL, and closes the probe if connecting fails.
    """

    connections: Collection[PeerConnection]
    dial: Callable[[int, Probe], None]
    _refused: dict[Start, Refusal] = field(factory=dict)
    _probes_in_flight: set[int] = field(factory=set)

    def judge(self, peer: MemberIdentity, host: str) -> Refusal | None:
        """
        Refuse a peer that dialled from `host` if it is known to run on a copy of a
        member's data directory, or if another process with its data directory is still
        connected; otherwise return None.
        """
        start, node = peer.starts.newest, peer.node_id
        if start is None:  # the peer is too old, and is refused for that
            return None
        if start in self._refused:
            return self._refused[start]
        connected = self._connected(peer)
        if not connected or start in connected.values():
            return None
        if node not in self._probes_in_flight:
            self._probes_in_flight.add(node)
            probe = Probe(
                lambda found: self._on_response(found, start, host),
                lambda: self._probes_in_flight.discard(node),
            )
            self.dial(node, probe)
        return Refusal(
            RefusalCode.STILL_CONNECTED,
            f"member {node} is still connected from {next(iter(connected)).host}; its"
            f" new start at {host} is admitted once that process is gone",
        )

    def _connected(self, peer: MemberIdentity) -> dict[PeerConnection, Start | None]:
        """
        The open connections from processes with the member id and data directory of
        `peer`, each with the `Start` that identifies that run of the process (None if
        it sent none).
        """
        return {
            one: one.hello.identity.starts.newest
            for one in self.connections
            if one.state is ConnectionState.OPEN
            and one.hello is not None
            and one.hello.identity.node_id == peer.node_id
            and one.hello.identity.instance_id == peer.instance_id
        }

    def _on_response(self, found: MemberIdentity, newcomer: Start, host: str) -> None:
        running = found.starts.newest
        for connection, start in self._connected(found).items():
            # Another start now responds at the member's URL, so this connection is left
            # over from a process that is gone.
            if start != running:
                connection.abort()
        # The responder is the newcomer or a later start of it: a restart, not a copy.
        if found.starts.remembers(newcomer):
            return
        self._refused[newcomer] = Refusal(
            RefusalCode.ROLLED_BACK,
            f"member {found.node_id} runs at {found.url}, and the process at {host} has"
            " a copy of its data directory: a copy cannot join.  To use its data, make"
            " a cluster of its own with kvdbctl recover",
        )
        if len(self._refused) > MAX_COPIES:
            del self._refused[next(iter(self._refused))]
