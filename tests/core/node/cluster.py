"""
A cluster of complete nodes in virtual time: real cores, logs and stores, messages
passed as bytes, and disks that can crash.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, TypeVar

from attrs import evolve
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.core.access.initial import InitialUser
from kvdb.core.node.backup.destination import BackupDestination
from kvdb.core.node.node import Node
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.log_and_store import open_log_and_store
from kvdb.core.peer.codec import decode_messages, encode_frames
from kvdb.core.peer.handshake import Hello, MemberIdentity, Purpose, Refusal
from kvdb.core.peer.report import decode_report, encode_report
from kvdb.core.peer.snapshots import SnapshotDeclined, SnapshotRefused
from kvdb.core.raft.messages import Message
from kvdb.core.store.commands import Member, Outcome, Put
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.releases import MAX_VERSION
from kvdb.core.store.store import Store
from kvdb.core.wal import log as durable_log
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.moves import Move
from simulation.filesystem import SimulatedFileSystem
from tests.support.earlier_release import as_left_by_earlier_release

DELAY = 0.001
"""Latency of a message, in seconds."""

REDIAL = 0.1
"""Seconds between two connection attempts."""

CLUSTER_ID = 0xC0FFEE

T = TypeVar("T")


def url(node: int) -> str:
    """The peer URL of a member."""
    return f"http://127.0.0.1:{10_000 + node}"


class Wire:
    """The `Network` of one node."""

    def __init__(self, cluster: Cluster, node_id: int) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.urls: dict[int, str] = {}
        self.open: dict[int, tuple[MemberIdentity, MemberIdentity, int]] = {}
        self.own = cluster.machines[node_id].node
        cluster.clock.callLater(REDIAL, self._dial)

    def _dial(self) -> None:
        """Periodically greet nodes that do not know this life of the node."""
        own = self.cluster.machines.get(self.node_id)
        if own is not None and own.node is not None and own.node is self.own:
            for to in sorted(self.urls):
                self._reaches(to)
            self.cluster.clock.callLater(REDIAL, self._dial)

    def _reaches(self, to: int) -> Machine | None:
        """The other machine, if both are connected."""
        machine = self.cluster.machines.get(to)
        own = self.cluster.machines[self.node_id]
        pair = (self.node_id, to)
        if machine is None or pair in self.cluster.cut or own.node is None:
            return None
        if machine.node is None or self.node_id not in self.cluster.machines:
            return None
        ends = (own.node.identity, machine.node.identity, self.cluster.memberships)
        known = self.open.get(to)
        if known and all(a is b for a, b in zip(known, ends, strict=True)):
            return machine  # they have greeted each other
        hello = Hello(own.node.identity, to, Purpose.MESSAGES)
        refusal = machine.node.judge(hello)
        if refusal is not None:
            self.cluster.refusals.append((self.node_id, refusal))
            # As on a network, it does not arrive while the node is still sending.
            self.cluster.clock.callLater(0, self._refused, to, refusal)
            return None
        answer = Hello(machine.node.identity, self.node_id, Purpose.MESSAGES)
        if own.node is None or own.node.judge(answer) is not None:
            return None
        machine.learn(own.node.identity)
        self.open[to] = ends
        return machine

    def _refused(self, by: int, refusal: Refusal) -> None:
        own = self.cluster.machines.get(self.node_id)
        if own is not None and own.node is not None and own.node is self.own:
            own.node.refused(by, refusal)

    def send(self, to: int, messages: Sequence[Message]) -> None:
        """See `kvdb.core.node.parts.NodeNetwork`, as for all below."""
        frames = [body for body, _ in encode_frames(messages)]
        machine = self._reaches(to)
        if machine is not None:
            self.cluster.clock.callLater(DELAY, self._deliver, machine, frames)

    def send_now(self, message: Message) -> bool:
        """See there."""
        if message.to not in self.connected():
            return False
        self.send(message.to, [message])
        return True

    def _deliver(self, machine: Machine, frames: list[bytes]) -> None:
        if (self.node_id, machine.node_id) in self.cluster.cut:
            return
        for frame in frames:
            if machine.node is not None:
                machine.node.messages_received(self.node_id, decode_messages(frame))

    def set_members(self, urls: dict[int, str]) -> None:
        """See there."""
        self.urls = urls
        self.cluster.memberships += 1

    def connected(self) -> Collection[int]:
        """See there."""
        return [
            to
            for to in sorted(self.urls)
            if (self.node_id, to) not in self.cluster.cut
            and (machine := self.cluster.machines.get(to)) is not None
            and machine.node is not None
        ]

    def queued_bytes(self) -> dict[int, int]:
        """See there."""
        return {}  # these links are never full

    def connected_from(self) -> Collection[int]:
        """See there."""
        return [
            node
            for node, machine in sorted(self.cluster.machines.items())
            if node != self.node_id
            and (node, self.node_id) not in self.cluster.cut
            and machine.node is not None
        ]

    def receiving_from(self) -> Collection[int]:
        """See there."""
        return ()  # messages arrive whole

    def round_trip_seconds(self, node: int) -> float | None:
        """See there."""
        return self.cluster.round_trips.get(node)

    def who_asks(self, url: str) -> Deferred[str]:
        """See there."""
        return succeed("no process rejoins here")

    def send_reports(self) -> None:
        """See there."""
        assert self.own is not None
        report = decode_report(encode_report(self.own.report()))
        for to in self.connected():
            if node := self.cluster.machines[to].node:
                node.report_received(self.node_id, report)

    def versions(self) -> dict[int, int]:
        """See there."""
        spoken = dict.fromkeys(self.open, MAX_VERSION) | self.cluster.versions
        return {n: v for n, v in spoken.items() if v and n != self.node_id}

    def send_snapshot(
        self, to: int, message: Message, chunks: Iterator[bytes]
    ) -> Deferred[None]:
        """See there."""
        done: Deferred[None] = Deferred()
        frames = [body for body, _ in encode_frames([message])]
        self.cluster.clock.callLater(
            self.cluster.snapshot_seconds,
            self._stream,
            to,
            frames[0],
            list(chunks),
            done,
        )
        return done

    def _stream(
        self, to: int, frame: bytes, chunks: list[bytes], done: Deferred[None]
    ) -> None:
        machine = self._reaches(to)
        if machine is None or machine.node is None:
            done.errback(Failure(ConnectionError("cut")))
            return
        try:
            sink = machine.node.snapshots.begin(decode_messages(frame)[0])
            for chunk in chunks:
                sink.chunk(chunk)
        except SnapshotRefused as refusal:
            done.errback(SnapshotDeclined(str(refusal)))
            return
        sink.finish()
        self.cluster.snapshots += 1
        done.callback(None)


class Machine:
    """
    The machine of a node; its disk survives restarts.

    @ivar moves, forget_moves, settings, backup_destination: for the next start of the
        node.
    """

    def __init__(self, cluster: Cluster, node_id: int) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.disk = SimulatedFileSystem(
            cluster.clock, random.Random(cluster.random.random())
        )
        self.engines = MemoryEngines()
        self.node: Node | None = None
        self.log: WriteAheadLog | None = None
        self.stopped: list[tuple[str, int]] = []
        self.moves: dict[int, Move] = {}
        self.forget_moves: Callable[[], None] = lambda: None
        self.settings: NodeSettings | None = None  # instead of the cluster's
        self.backup_destination = cluster.backup_destination

    def start(self, *, members: Sequence[int] = ()) -> Node:
        """
        Start the node: the first time with the cluster's initial `members`, or with
        none to join.
        """
        cluster = self.cluster
        log = WriteAheadLog.open(
            self.disk, "/data", cluster.clock, segment_bytes=64 << 10
        )
        store = Store.open(self.engines)
        if log.identity is None:
            instance = cluster.random.getrandbits(63)
            cluster_id = CLUSTER_ID if members else 0
            log.set_identity(
                durable_log.WalIdentity(cluster_id, self.node_id, instance)
            )
        if members and store.applied_index == 0:
            founders = [Member(n, url(n)) for n in members]
            if cluster.restored_at:
                store.begin_anew(CLUSTER_ID, founders, cluster.restored_at)
            else:
                store.bootstrap(CLUSTER_ID, founders)
            if cluster.is_earlier:
                store = as_left_by_earlier_release(self.engines)
        assert log.identity is not None
        starts = log.identity.starts.begin(cluster.random.getrandbits(63))
        identity = evolve(log.identity, starts=starts)
        log.set_identity(identity)
        self.log = log
        self.node = Node(
            cluster.clock,
            random.Random(cluster.random.random()),
            MemberIdentity(
                self.node_id,
                identity.instance_id,
                identity.cluster_id,
                url(self.node_id),
                starts,
            ),
            open_log_and_store(log, store),
            self.settings or cluster.settings,
            self._stop,
            lambda: cluster.epoch + cluster.clock.seconds(),
            is_restored=bool(cluster.restored_at),
            moves=self.moves,
            forget_moves=self.forget_moves,
            initial_users=cluster.initial_users,
            backup_destination=self.backup_destination,
        )
        self.node.attach(Wire(cluster, self.node_id))
        self.node.start()
        return self.node

    def learn(self, peer: MemberIdentity) -> None:
        """Set what a handshake tells a joining node."""
        if self.node is not None and self.node.identity.cluster_id == 0:
            self.node.cluster_learned(peer.cluster_id)

    def _stop(self, why: str, status: int) -> None:
        self.stopped.append((why, status))
        self.stop()

    def stop(self) -> None:
        """Stop the node; its writes are kept."""
        if self.node is not None:
            self.node.halt()
            self.node = None
        if self.log is not None:
            self.log.close()
            self.log = None

    def is_down(self) -> bool:
        """Whether no node is running."""
        return self.node is None

    def crash(self) -> None:
        """Lose power: unsynced writes may be lost."""
        self.stop()
        self.disk.crash()
        self.engines.crash()


class Cluster:
    """
    @ivar cut: pairs (from, to) between which messages are lost.
    @ivar refusals: the refused nodes, with reasons.
    @ivar versions: the protocol version by which the others know a node, or 0 if they
        have not met it.  A node without one speaks this release's, once it is met.
    @ivar round_trips: the round-trip time that the others measure to a node.
    @ivar snapshots: the number of snapshots received.
    @ivar snapshot_seconds: the duration of a transfer.
    @ivar memberships: how often connections were notified of a membership.
    @ivar is_earlier: whether the data is that of an earlier release.
    @ivar restored_at: the initial revision, if the cluster is a restored one.
    @ivar epoch: the time of day at the start, in seconds since 1970.
    """

    def __init__(
        self,
        size: int,
        seed: int = 0,
        *,
        is_earlier: bool = False,
        restored_at: int = 0,
        epoch: float = 0.0,
        initial_users: Sequence[InitialUser] = (),
        backup_destination: BackupDestination | None = None,
        **settings: object,
    ) -> None:
        self.backup_destination = backup_destination
        self.initial_users = initial_users
        self.clock = Clock()
        self.random = random.Random(seed)
        self.settings = NodeSettings(**settings)  # type: ignore[arg-type]
        self.cut: set[tuple[int, int]] = set()
        self.versions: dict[int, int] = {}
        self.round_trips: dict[int, float] = {}
        self.is_earlier = is_earlier
        self.restored_at, self.epoch = restored_at, epoch
        self.refusals: list[tuple[int, Refusal]] = []
        self.snapshots = 0
        self.snapshot_seconds = DELAY
        self.memberships = 0
        self.machines: dict[int, Machine] = {}
        self.first = range(1, size + 1)
        for node_id in self.first:
            self.add(node_id)
        for node_id in self.first:
            self.machines[node_id].start(members=self.first)

    def add(self, node_id: int) -> Machine:
        """Add a machine; its node is not started."""
        machine = self.machines[node_id] = Machine(self, node_id)
        return machine

    def node(self, node_id: int) -> Node:
        """A running node."""
        node = self.machines[node_id].node
        assert node is not None, f"node {node_id} does not run"
        return node

    def nodes(self) -> list[Node]:
        """All running nodes."""
        return [m.node for m in self.machines.values() if m.node is not None]

    def isolate(self, *nodes: int) -> None:
        """Partition `nodes` from the rest."""
        for a in self.machines:
            for b in self.machines:
                if (a in nodes) != (b in nodes):
                    self.cut.add((a, b))

    def run(self, seconds: float) -> None:
        """Advance the time."""
        end = self.clock.seconds() + seconds
        while self.clock.seconds() < end:
            self._step(end)

    def until(self, condition: Callable[[], bool], seconds: float = 30.0) -> None:
        """Advance the time until `condition` holds; fails after a timeout."""
        end = self.clock.seconds() + seconds
        while not condition():
            assert self.clock.seconds() < end, "it did not come to hold in time"
            self._step(end)

    def _step(self, end: float) -> None:
        """Advance by steps of half a `DELAY`, until a call has run or it is `end`."""
        due = min([end, *(call.getTime() for call in self.clock.getDelayedCalls())])
        # `advance` sorts all calls, even in the many steps in which none is due.
        while self.clock.rightNow + DELAY / 2 < due:
            self.clock.rightNow += DELAY / 2
        self.clock.advance(DELAY / 2)

    def leader(self) -> Node:
        """The leader, once one is elected and a majority follows it."""

        def found() -> list[Node]:
            return [
                node
                for node in self.nodes()
                if node.raft.leading
                and 2 * sum(n.raft.leader == node.raft.node_id for n in self.nodes())
                > len(node.store.conf_state.voters)
            ]

        self.until(lambda: bool(found()))
        return max(found(), key=lambda node: node.raft.core.term)

    def result(self, deferred: Deferred[T], seconds: float = 30.0) -> T:
        """The result of `deferred`; raises if it fails or times out."""
        results: list[Any] = []
        deferred.addBoth(results.append)
        self.until(lambda: bool(results), seconds)
        if isinstance(results[0], Failure):
            results[0].raiseException()
        value: T = results[0]
        return value

    def put(self, node: Node, key: bytes, value: bytes) -> Outcome:
        """Write, and wait for the result."""
        return self.result(node.write(Put(key, value)))

    def read(self, node: Node, key: bytes) -> bytes | None:
        """Read linearizably."""
        self.result(node.read_barrier())
        record = node.store.get(key)
        return None if record is None else record.value

    def settle(self) -> None:
        """Wait until all running nodes have applied the same entries."""
        self.leader()
        self.until(
            lambda: (
                len({n.store.applied_index for n in self.nodes()}) == 1
                and len({n.raft.core.log.last_index() for n in self.nodes()}) == 1
            )
        )
