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

from kvdb.common.tasks import detach
from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.wal.filesystem import DiskFull
from kvdb.core.wal.journal import LogClosed
from kvdb.core.wal.starts import MAX_PEERS, PeerStart


class StartsLog(Protocol):
    """
    The part of the Raft log on disk (`kvdb.core.wal.log.WriteAheadLog`) that stores,
    for each peer, the number and random id of the latest start of its process.
    """

    peer_starts: Mapping[int, PeerStart]

    def note_peer_starts(self, peer_starts: Mapping[int, PeerStart]) -> Deferred[None]:
        """
        Write to the log, for each peer, the number and random id of the latest start of
        its process.  The result fires once the write is durable.
        """


@define(slots=True, eq=False)
class PeerStarts:
    """
    Detects a member that comes back with an older copy of its data directory.  Each
    time a member's process starts, it records a random start id in its directory.  This
    class remembers the newest start id of each other member, which an older copy lacks.

    @ivar failed: called with the error if the start ids can no longer be made durable.
    @ivar known: the number and id of the newest start of each peer, by member id.
    """

    log: StartsLog
    failed: Callable[[Failure], None]
    known: dict[int, PeerStart] = field(init=False)
    _unwritten: bool = False

    def __attrs_post_init__(self) -> None:
        self.known = dict(self.log.peer_starts)

    def met(self, peer: MemberIdentity, members: Container[int]) -> None:
        """
        Record the random id that `peer`, whose connection was just admitted, drew when
        its process last started.  If the peer later returns without that id, its data
        directory is an older copy.
        """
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
        Retry writing to the log the ids that identify the latest start of each peer's
        process, if a full disk refused that write before.
        """
        if self._unwritten:
            self._write()

    def _write(self) -> None:
        try:
            detach(self.log.note_peer_starts(self.known).addErrback(self._not_durable))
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
