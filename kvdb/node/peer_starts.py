"""
The newest start that this member has seen of each other member, kept in its log.

Rules:

* a new start is written to the log before the peer's messages are processed, and synced
  without blocking the reactor; if the disk is full it is kept in memory, and written
  once there is space;
* removed members are dropped when the next start is recorded.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from typing import Protocol

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvdb.peer.handshake import MemberIdentity
from kvdb.wal.filesystem import DiskFull
from kvdb.wal.journal import LogClosed
from kvdb.wal.starts import MAX_PEERS, PeerStart


class StartsLog(Protocol):
    """The part of `kvdb.wal.log.WriteAheadLog` that `PeerStarts` uses."""

    peer_starts: Mapping[int, PeerStart]

    def note_peer_starts(self, peer_starts: Mapping[int, PeerStart]) -> Deferred[None]:
        """
        Write each peer's newest start to the log.  The result fires once it is durable.
        """


@define(slots=True, eq=False)
class PeerStarts:
    """
    Remembers the newest start of each other member, so that a member that comes back
    with an older copy of its data directory is detected.

    @ivar failed: called with the error if the starts can no longer be made durable.
    @ivar known: the newest start of each peer, by member id.
    """

    log: StartsLog
    failed: Callable[[Failure], None]
    known: dict[int, PeerStart] = field(init=False)
    _unwritten: bool = False

    def __attrs_post_init__(self) -> None:
        self.known = dict(self.log.peer_starts)

    def met(self, peer: MemberIdentity, members: Container[int]) -> None:
        """Record the newest start of a member that was admitted."""
        newest = peer.starts.newest
        if newest is None:
            return
        start = PeerStart(peer.instance_id, newest)
        before = self.known.get(peer.node_id)
        if before == start or (before is None and len(self.known) >= MAX_PEERS):
            return
        self.known = {node: met for node, met in self.known.items() if node in members}
        self.known[peer.node_id] = start
        self._write()

    def ticked(self) -> None:
        """
        Retry writing the peers' starts to the log if a full disk refused them before.
        """
        if self._unwritten:
            self._write()

    def _write(self) -> None:
        try:
            self.log.note_peer_starts(self.known).addErrback(self._not_durable)
        except DiskFull:
            self._unwritten = True
        except LogClosed:
            pass  # the node is being stopped
        except Exception:
            # Called by connections, which cannot handle the error.
            self.failed(Failure())
        else:
            self._unwritten = False

    def _not_durable(self, failure: Failure) -> None:
        if not failure.check(LogClosed):
            self.failed(failure)
