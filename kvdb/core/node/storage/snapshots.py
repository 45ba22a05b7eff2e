"""
Snapshots: sending the store to a follower that needs compacted entries, and installing
a received one.

The leader's core requests a snapshot.  The store at that moment is streamed from a
point-in-time view while writes continue.  The receiver builds a new store beside its
own, which serves until the new one is complete, and only then notifies its core.

Rules: one snapshot is received at a time; it replaces the store completely or not at
all; a snapshot that the core no longer wants is discarded.  It is received no faster
than the disk takes it, and takes no space that the store in use needs.  A member that
has refused one is offered the next after a pause, and so is one whose snapshot could
not be read from the store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, Protocol

from attrs import define, evolve, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import detach
from kvdb.core.node.raft_state import RaftControl, RaftObserver
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.writes.proposals import Proposals
from kvdb.core.peer.snapshots import SnapshotDeclined, SnapshotRefused
from kvdb.core.raft.messages import Message, Snapshot
from kvdb.core.store.engine.base import SLOW_BACKLOG, EngineError
from kvdb.core.store.snapshots.progress import PROGRESS_SECONDS, progress_text
from kvdb.core.store.snapshots.snapshot import SnapshotReceiver, StoreSnapshot
from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import DiskFull
from kvdb.core.wal.log import WriteAheadLog

log = Logger(namespace="kvdb.node")

PAUSE_SECONDS: Final = 10.0
"""The longest pause between two offers of a snapshot to a member that refuses them.
The pause starts at one second, and doubles with each refusal."""

NO_ROOM_SECONDS: Final = 600.0
"""For this many seconds after a member ran out of disk space while receiving a
snapshot, it accepts another only if its free space is at least the size of the sender's
store.  Normally half of that size is enough to try, because the size includes obsolete
records that a snapshot omits."""


class SnapshotNetwork(Protocol):
    """
    The operation on the connections to other members that `Snapshots` needs: streaming
    a snapshot to one of them.
    """

    def send_snapshot(
        self, to: int, message: Message, chunks: Iterator[bytes]
    ) -> Deferred[None]:
        """Stream a snapshot to member `to`.  The result fires once all has arrived."""


@define(slots=True, eq=False)
class Snapshots(RaftObserver):
    """
    Sends snapshots of the store to other members, and receives and installs theirs.

    @ivar receive: passes a message to the Raft core, and processes what it produces.
    @ivar installed: called when a snapshot has replaced the store.
    @ivar store_bytes_of: returns the size of a member's store, or 0 if it is unknown.
    @ivar count_sent: the number of snapshots sent that arrived.
    @ivar count_failed: the number of snapshots sent that did not arrive.
    @ivar count_installed: the number of snapshots installed on this member.
    """

    clock: IReactorTime
    store: Store
    log: WriteAheadLog
    raft: RaftControl
    disk: DiskHealth
    receive: Callable[[Sequence[Message]], None]
    proposals: Proposals
    network: SnapshotNetwork
    installed: Callable[[], None]
    store_bytes_of: Callable[[int], int]
    count_sent: int = 0
    count_failed: int = 0
    count_installed: int = 0
    _received: tuple[Snapshot, SnapshotReceiver] | None = None
    _incoming: Incoming | None = None
    _require_full_size_until: float = 0.0
    _no_room: tuple[float, str] | None = None
    _pause: float = 1.0
    _paused_until: dict[int, float] = field(factory=dict)
    # The receiver and the bytes so far.  The key is not the receiver, because a second
    # snapshot for it fails at once, while the first one goes on.
    _outgoing: dict[StoreSnapshot, tuple[int, int]] = field(factory=dict)
    _log_progress_at: float = 0.0

    def ticked(self) -> None:
        if self._incoming is not None:
            self._incoming.poll()
            self._log_progress()
        for node, until in list(self._paused_until.items()):
            if self.clock.seconds() >= until:
                del self._paused_until[node]
                self.raft.report_snapshot(node, False)

    def stop(self) -> None:
        """
        Discard the snapshot that is being received, if its transfer is paused until the
        disk catches up.  Called when the member stops.
        """
        if self._incoming is not None and self._incoming.is_waiting:
            self._incoming.abort()

    def leader_changed(self) -> None:
        self._paused_until.clear()

    # Progress.

    def bytes_so_far(self, node: int) -> int | None:
        """
        Return the bytes of a snapshot that this member has sent to member `node`, or
        has received if it is `node` itself.  None if no such snapshot is under way.
        """
        if node == self.raft.node_id:
            return None if self._incoming is None else self._incoming.bytes_received
        return next((sent for to, sent in self._outgoing.values() if to == node), None)

    def progress(self) -> str | None:
        """Describe the snapshot that this member is receiving; None without one."""
        received = self.bytes_so_far(self.raft.node_id)
        if received is None:
            return None
        return progress_text(received, self.store_bytes_of(self.raft.leader))

    def _log_progress(self) -> None:
        now = self.clock.seconds()
        if now >= self._log_progress_at and (progress := self.progress()):
            self._log_progress_at = now + PROGRESS_SECONDS
            log.info("this member is {progress}", progress=progress)

    # Sending.

    def send(self, message: Message) -> None:
        """
        Stream a snapshot of the store to the follower to which the Raft core has
        addressed the snapshot message `message`.
        """
        view = self.store.open_snapshot()
        snapshot = Snapshot(view.index, view.term, view.conf_state)
        log.info(
            "sending member {node} a snapshot at index {index}",
            node=message.to,
            index=view.index,
        )
        # The receiver checks the term's first entry against its committed ones.  The
        # core leaves it out, because its messages equal those of etcd's library.
        core = self.raft.core
        term_start = core.term_start if core.term == message.term else 0
        offer = evolve(message, snapshot=snapshot, index=term_start)
        chunks = self._counted_chunks(view, message.to)
        sent = self.network.send_snapshot(message.to, offer, chunks)

        def ended(result: object) -> None:
            self._outgoing.pop(view, None)
            view.close()
            failed = isinstance(result, Failure)
            self.count_failed += failed
            self.count_sent += not failed
            log.info(
                "the snapshot for member {node} {outcome}",
                node=message.to,
                outcome=(
                    f"did not arrive: {result.getErrorMessage()}"
                    if isinstance(result, Failure)
                    else "arrived"
                ),
            )
            lasting = SnapshotDeclined, EngineError
            if isinstance(result, Failure) and result.check(*lasting):
                # The Raft core offers another snapshot as soon as it learns of the
                # failure.  This cause may last, so report the failure only after a
                # pause.
                self._paused_until[message.to] = self.clock.seconds() + self._pause
                self._pause = min(2 * self._pause, PAUSE_SECONDS)
            else:
                self._pause = 1.0
                self.raft.report_snapshot(message.to, not failed)

        detach(sent.addBoth(ended))

    def _counted_chunks(self, view: StoreSnapshot, to: int) -> Iterator[bytes]:
        sent = 0
        for chunk in view.chunks():
            sent += len(chunk)
            self._outgoing[view] = to, sent
            yield chunk

    # Receiving.

    def begin(self, message: Message) -> Incoming:
        """
        Start receiving the snapshot that another member offers in `message`.

        @raise SnapshotRefused: the previous snapshot is not installed or removed yet,
            or there is too little free space.
        """
        if self._received is not None:
            raise SnapshotRefused("the previous snapshot is still being installed")
        if self.store.engines.is_discarding:
            # Otherwise each broken transfer to a slow disk would add its write buffers.
            raise SnapshotRefused("an earlier copy of the store is still being removed")
        size = self.store_bytes_of(message.from_)
        has_failed = self.clock.seconds() < self._require_full_size_until
        self._require_free_space(size if has_failed else size // 2)
        self._incoming = Incoming(self, message, self.store.receive_snapshot())
        self._log_progress_at = self.clock.seconds() + PROGRESS_SECONDS
        return self._incoming

    def _require_free_space(self, size: int) -> None:
        self._no_room = None
        if why := self._why_no_room(size):
            self._no_room = self.clock.seconds(), why
            raise SnapshotRefused(why)

    def _why_no_room(self, size: int) -> str | None:
        store = self.store
        try:
            self.disk.room()
        except DiskFull as error:
            return str(error)
        space = self.log.space(store.engines.directory)
        if space is None or space.free - store.unflushed_bytes >= size:
            return None
        return (
            f"no space on the disk for {store.engines.directory}:"
            f" {space.free >> 20} MiB are free, and a snapshot requires at least"
            f" {size >> 20}"
        )

    def alarms(self) -> Iterator[str]:
        """Yield an alarm while this member refuses snapshots for lack of space."""
        if (
            self._no_room
            and self.clock.seconds() < self._no_room[0] + 2 * PAUSE_SECONDS
        ):
            yield f"this member cannot catch up: {self._no_room[1]}.  Free some space"

    def check_room(self, size: int) -> None:
        """
        Check that `size` more bytes of the incoming snapshot fit on the disk.

        @raise SnapshotRefused: there is too little free space.
        """
        try:
            self._require_free_space(size)
        except SnapshotRefused:
            self._require_full_size_until = self.clock.seconds() + NO_ROOM_SECONDS
            raise

    def received(self, message: Message, receiver: SnapshotReceiver) -> None:
        """
        Pass a complete snapshot to the Raft core, and discard it if the core ignores
        it.
        """
        snapshot = message.snapshot
        assert snapshot is not None, "a MsgSnap without its snapshot"
        self._received = (snapshot, receiver)
        self.receive([message])
        # Compare the identity: the core may still hold another one at the same index,
        # which is installed and not yet synced.
        if self.raft.status().snapshot is not snapshot:
            log.info(
                "ignored the snapshot at index {index}: it contains nothing new",
                index=snapshot.index,
            )
            self._received = None
            receiver.abort()

    def install(self, snapshot: Snapshot) -> None:
        """
        Replace the store with a received snapshot that the Raft core has accepted.

        @raise DiskFull: there is no space for it; nothing was changed.
        """
        assert self._received is not None and self._received[0] == snapshot, (
            f"the snapshot to install, at index {snapshot.index}, was not received"
        )
        self.store.install(self._received[1])
        self._received = None
        self.proposals.forget_outcomes()
        self.count_installed += 1
        log.info("installed the snapshot at index {index}", index=snapshot.index)
        self.installed()


@define(slots=True, eq=False)
class Incoming:
    """
    A snapshot that is being received into a new store.  Implements `SnapshotSink`.

    @ivar bytes_received: the bytes that have arrived; None once the transfer has ended.
    """

    _snapshots: Snapshots
    _message: Message
    _receiver: SnapshotReceiver
    _waiting: tuple[Callable[[], bool], Deferred[None]] | None = None
    bytes_received: int | None = field(default=0, init=False)

    @property
    def is_waiting(self) -> bool:
        """Whether the transfer of the snapshot is paused until the disk catches up."""
        return self._waiting is not None

    def chunk(self, data: bytes) -> Deferred[None]:
        """
        Write the next bytes of the snapshot to the new store.  The result fires when
        the disk is ready for more.

        @raise SnapshotRefused: the disk is too full, or the sender's term has ended.
        """
        if 0 < self._message.term < self._snapshots.raft.term:
            # The core would ignore it in the end, and the new leader's has to wait.
            raise SnapshotRefused("its sender's term as leader has ended")
        engine = self._receiver.engine
        self._snapshots.check_room(engine.unflushed_bytes + len(data))
        self._receiver.write(data)
        self.bytes_received = (self.bytes_received or 0) + len(data)
        return self._wait_until(lambda: engine.backlog < SLOW_BACKLOG)

    def finish(self) -> Deferred[None]:
        """
        Flush the completely received snapshot to disk, and offer it to the Raft core.
        """
        return Deferred.fromCoroutine(self._finish())

    async def _finish(self) -> None:
        engine = self._receiver.engine
        try:
            engine.begin_flush()
            await self._wait_until(engine.flushed)
            self._receiver.finish()
        except Exception:
            self._receiver.abort()  # the caller does not abort after `finish`
            raise
        finally:
            self.bytes_received = None
        self._snapshots.received(self._message, self._receiver)

    def abort(self) -> None:
        """Discard the partly received snapshot."""
        self._waiting = self.bytes_received = None
        self._receiver.abort()

    def _wait_until(self, condition: Callable[[], bool]) -> Deferred[None]:
        holds: Deferred[None] = Deferred()
        self._waiting = condition, holds
        self.poll()
        return holds

    def poll(self) -> None:
        """Resume the paused transfer of the snapshot if the disk has caught up."""
        if self._waiting is None:
            return
        condition, holds = self._waiting
        try:
            if not condition():
                return
        except Exception:
            self._waiting = None
            holds.errback()
        else:
            self._waiting = None
            holds.callback(None)
