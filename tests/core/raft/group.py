"""
A group of members in one process, for tests of the core alone. Messages are delivered
in rounds; links can be cut; members can be stopped, and restarted from their logs.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from kvdb.core.raft.config import Config, PeerNotFound, ProposalDropped
from kvdb.core.raft.log import RaftLog
from kvdb.core.raft.messages import (
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    ReadState,
    Role,
    Snapshot,
)
from kvdb.core.raft.rawnode import RawNode
from tests.core.raft.memory import MemoryLog

ELECTION_TICKS = 10


class Group:
    """
    @ivar up: the running members, by id.
    @ivar cut: pairs (from, to) whose messages are lost.
    @ivar lose: whether a message is lost in transit.
    @ivar applied: the data of the entries applied by each member.
    @ivar reads: the answers that each member got to its requests for the read index.
    """

    def __init__(self, size: int, seed: int = 0, **config: object) -> None:
        self.random = random.Random(seed)
        self.config = {"check_quorum": True, "pre_vote": True, **config}
        self.ids = range(1, size + 1)
        self.disks: dict[int, MemoryLog] = {}
        self.up: dict[int, RawNode] = {}
        self.applied: dict[int, list[bytes]] = {}
        self.reads: dict[int, list[ReadState]] = {node: [] for node in self.ids}
        self.cut: set[tuple[int, int]] = set()
        self.lose: Callable[[Message], bool] = lambda message: False
        self.in_flight: list[Message] = []
        for node in self.ids:
            disk = MemoryLog()
            disk.apply_snapshot(Snapshot(1, 1, ConfState(tuple(self.ids))))
            self.disks[node] = disk
            self.start(node)

    def start(self, node: int) -> None:
        """Start a member from its log."""
        self.applied[node] = []
        self.up[node] = RawNode(
            Config(
                id=node,
                election_tick=ELECTION_TICKS,
                heartbeat_tick=1,
                random=random.Random(self.random.random()),
                applied=1,
                **self.config,  # type: ignore[arg-type]
            ),
            self.disks[node],
        )

    def stop(self, node: int) -> None:
        """Stop a member; what it had not stored or sent is lost."""
        del self.up[node]

    def isolate(self, *nodes: int) -> None:
        """Cut every link between `nodes` and the rest."""
        for a in self.ids:
            for b in self.ids:
                if (a in nodes) != (b in nodes):
                    self.cut.add((a, b))

    def carry_out(self, node: int) -> bool:
        """Process one Ready of a member; return whether there was one."""
        raft = self.up[node]
        if not raft.has_ready():
            return False
        ready = raft.ready()
        disk = self.disks[node]
        if ready.hard_state is not None:
            disk.set_hard_state(ready.hard_state)
        disk.append(ready.entries)
        for entry in ready.committed_entries:
            if entry.type is EntryType.NORMAL and entry.data:
                self.applied[node].append(entry.data)
        self.reads[node].extend(ready.read_states)
        self.in_flight.extend(ready.messages)
        raft.advance()
        return True

    def deliver(self) -> bool:
        """Deliver all messages in flight, in order; return whether there were any."""
        messages, self.in_flight = self.in_flight, []
        for message in messages:
            lost = (message.from_, message.to) in self.cut or self.lose(message)
            if message.to in self.up and not lost:
                try:
                    self.up[message.to].step(message)
                except (PeerNotFound, ProposalDropped):
                    pass
        return bool(messages)

    def settle(self) -> None:
        """Run until nothing happens without a tick."""
        busy = True
        while busy:
            busy = False
            for node in list(self.up):
                while self.carry_out(node):
                    busy = True
            busy = self.deliver() or busy

    def tick(self, count: int = 1) -> None:
        """Tick all members, and settle after each tick."""
        for _ in range(count):
            for raft in self.up.values():
                raft.tick()
            self.settle()

    def leaders(self) -> list[int]:
        """The members that believe to be leader."""
        return [n for n, r in self.up.items() if r.raft.role is Role.LEADER]

    def elect(self, node: int | None = None) -> int:
        """Elect `node`, or any member; return the leader."""
        if node is not None:
            self.up[node].campaign()
            self.settle()
        else:
            for _ in range(20 * ELECTION_TICKS):
                if self.leaders():
                    break
                self.tick()
        leaders = self.leaders()
        assert leaders, "there is no leader"
        return max(leaders, key=lambda n: self.up[n].raft.term)

    def propose(self, node: int, *datas: bytes) -> None:
        """Propose on a member, and settle."""
        self.up[node].propose(datas)
        self.settle()

    def log(self, node: int) -> list[tuple[int, int, bytes]]:
        """The whole log of a member: index, term and data."""
        log: RaftLog = self.up[node].raft.log
        return [
            (entry.index, entry.term, entry.data)
            for entry in log.entries(log.first_index(), 2**63)
        ]


def append(
    term: int, previous: tuple[int, int], terms: list[int], commit: int = 0
) -> Message:
    """
    An append message from member 1: entries of `terms` after `previous`, an index and
    its term.
    """
    index, log_term = previous
    entries = [
        Entry(entry_term, index + 1 + i, EntryType.NORMAL, b"x")
        for i, entry_term in enumerate(terms)
    ]
    return Message(
        MessageType.APP,
        from_=1,
        term=term,
        index=index,
        log_term=log_term,
        entries=entries,
        commit=commit,
    )
