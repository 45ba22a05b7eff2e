"""
Checks the two rules that hold whatever has happened to the members' volumes.

* A member destroys nothing that it has reason to take for the last copy of a write.
  It deletes no data whose history of starts has forked or is unreadable, and once it
  has seen its committed entries conflict with a leader's, its data stays as it is.
* A cluster that can commit before an automatic removal can commit after it, unless a
  fault began too late for the leader to know.

Acknowledged writes that members destroy in any other way are counted, since nobody
could have noticed that these were the last copies.

Rule: the checks read disks and Raft's state, and never ask what a member has decided.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import partial
from random import Random
from typing import Final

from attrs import define, evolve, field, frozen
from twisted.internet.task import Clock

from kvdb.node.health.disk_health import HUNG_PATIENCE
from kvdb.node.node import Node
from kvdb.raft.confchange import as_v2, decode_conf_change
from kvdb.raft.log import CommittedConflict
from kvdb.raft.messages import NO_LIMIT, ConfChangeType, EntryType, Role
from kvdb.simulation.checks.linearizability import Violation
from kvdb.simulation.cluster import Cluster
from kvdb.simulation.filesystem import SimulatedFileSystem
from kvdb.simulation.machine import DATA, ENGINE_FILE, Machine, machine_at
from kvdb.wal.log import WalIdentity
from kvdb.wal.salvage import SalvagedLog
from kvdb.wal.segment import CorruptLog
from kvdb.wal.starts import Start

NOTICE_SECONDS: Final = 1.5
"""Seconds within which a leader must know that a voter acknowledges no entries."""

EVENT_SECONDS: Final = 0.3
"""More seconds than pass between two events of a running member."""

UNNOTICED: Final = "acknowledged writes lost unnoticed"
"""The name of the counter of the losses that violate no rule."""

_KEY: Final = re.compile(rb"/write-\d+-end")
_LIVE: Final = ("log", "store")


def key_of(number: int) -> str:
    """The key of a write, in a form that the checks recognize anywhere on a disk."""
    return f"/write-{number}-end"


@frozen(slots=True)
class Copy:
    """
    Data that a member has moved aside.

    @ivar writes: the keys in it.
    @ivar why_kept: why it must never be deleted; empty if it may be.
    """

    writes: frozenset[bytes]
    why_kept: str


@frozen(slots=True)
class Facts:
    """
    What the simulator knows about a volume.  A snapshot of the volume includes this.

    @ivar copies: the data that was moved aside, by its name in the data directory.
    @ivar has_conflict: whether the volume's member has seen a conflict with a leader.
    """

    copies: Mapping[str, Copy] = field(factory=dict)
    has_conflict: bool = False


@define(slots=True, eq=False)
class Harm:
    """
    The check of the two rules on a cluster whose removals are all automatic.

    @ivar acknowledged: the keys whose writes were acknowledged.
    @ivar facts: about the volume that each machine has now.
    @ivar _gone: the acknowledged writes that were on no machine at the last `audit` or
        `accept`.
    @ivar _preserved: by machine, the writes in a directory that has seen a conflict.
    @ivar _met: by instance id, the starts that the members had recorded of a directory
        when they removed its member.
    @ivar _able_at: by machine and member id, when it could last acknowledge entries.
    @ivar _changes: by machine, the term and index of its last membership change.
    @ivar _moved_in: by machine, the event in which it last moved its data aside.
    """

    _cluster: Cluster
    acknowledged: set[bytes] = field(factory=set)
    facts: dict[int, Facts] = field(factory=dict)
    _gone: set[bytes] = field(factory=set)
    _preserved: dict[int, frozenset[bytes]] = field(factory=dict)
    _met: dict[int, list[Start]] = field(factory=dict)
    _able_at: dict[tuple[int, int], float] = field(factory=dict)
    _changes: dict[int, tuple[int, int]] = field(factory=dict)
    _moved_in: dict[int, int] = field(factory=dict)

    def watch(self, machine: Machine) -> None:
        """Begin to check what the member on a new `machine` moves and deletes."""
        self.facts[machine.node_id] = Facts()
        machine.filesystem.before_unlink = partial(self._unlinks, machine)

    def look(self, machine: Machine) -> None:
        """Check `machine` after an event has run on it."""
        node, number = machine.node, machine.node_id
        if node is None:
            return
        facts = self.facts[number]
        if isinstance(node.error, CommittedConflict) and not facts.has_conflict:
            self.facts[number] = evolve(facts, has_conflict=True)
            self._preserved[number] = _live_writes(machine)
            self._cluster.counts["conflicts seen"] += 1
        if not node.raft.running:
            return
        # A leader cannot tell a disk that has hung for less time from a slow one.
        patience = HUNG_PATIENCE * machine.node_settings.election_timeout
        if node.writer.full is None and node.log.pending_sync_seconds() < patience:
            self._able_at[number, machine.member_id] = machine.timeline.now
        core = node.raft.core
        change = core.term, core.pending_conf_index
        if core.role is Role.LEADER and change != self._changes.get(number):
            self._changes[number] = change
            self._look_at_change(node)

    # Data.

    def audit(self) -> None:
        """Check what the members have done to their volumes since `accept`."""
        for number, preserved in self._preserved.items():
            now = _live_writes(self._cluster.machines[number])
            if now != preserved:
                raise Violation(
                    f"machine {number} has seen a conflict, and has changed its data:"
                    f" {len(preserved - now)} writes are gone, and"
                    f" {len(now - preserved)} are new"
                )
        before, self._gone = self._gone, self._missing()
        if lost := self._gone - before:
            self._cluster.counts[UNNOTICED] += len(lost)
            self._cluster.trace(f"{len(lost)} {UNNOTICED}")

    def accept(self) -> None:
        """Accept the volumes as the operator has just left them."""
        machines = self._cluster.machines
        self._gone = self._missing()
        self._preserved = {
            number: _live_writes(machines[number])
            for number, facts in self.facts.items()
            if facts.has_conflict
        }

    def _missing(self) -> set[bytes]:
        missing = set(self.acknowledged)
        for number, machine in self._cluster.machines.items():
            copies = self.facts[number].copies.values()
            missing.difference_update(
                _live_writes(machine), *(copy.writes for copy in copies)
            )
        return missing

    def _unlinks(self, machine: Machine, path: str, new_path: str) -> None:
        """Check the deletion of `path`, or its renaming if there is a `new_path`."""
        parent, _, name = path.rpartition("/")
        if name != ENGINE_FILE and not name.startswith("log-") and parent != DATA:
            return
        number, counts = machine.node_id, self._cluster.counts
        source, target = _entry_of(path), _entry_of(new_path)
        copies = dict(self.facts[number].copies)
        if source in _LIVE and target and target not in _LIVE:
            # Only before the first file of a move is the directory still whole.
            if self._moved_in.get(number) != machine.timeline.events:
                self._moved_in[number] = machine.timeline.events
                copies[target] = copy = self._inspect(machine)
                if copy.writes:
                    counts[f"data moved aside: {copy.why_kept or 'not forked'}"] += 1
        elif source in _LIVE and not target and name == ENGINE_FILE:
            self._check_deletion(machine, source, self._inspect(machine))
        elif source in copies and not target:
            self._check_deletion(machine, source, copies.pop(source))
        elif source in copies:
            copies[target] = copies.pop(source)
        self.facts[number] = evolve(self.facts[number], copies=copies)

    def _inspect(self, machine: Machine) -> Copy:
        """Describe the log and the store that `machine` uses now."""
        identity, why_kept = _read_identity(machine), ""
        if identity is None or not identity.node_id:
            why_kept = "its history is unreadable"
        elif identity.instance_id not in self._met:
            why_kept = "its history was not checked"
        elif any(
            start.id not in identity.starts.ids
            for start in self._met[identity.instance_id]
        ):
            why_kept = "its history has forked"
        return Copy(_live_writes(machine), why_kept)

    def _check_deletion(self, machine: Machine, name: str, copy: Copy) -> None:
        if not (writes := copy.writes & self.acknowledged):
            return
        self._cluster.counts["copies deleted"] += 1
        if copy.why_kept:
            # Raising here would look to the member like an error of its disk.
            self._cluster.fail(
                Violation(
                    f"machine {machine.node_id} deletes {name} with {len(writes)}"
                    f" acknowledged writes, although {copy.why_kept}"
                )
            )

    # Removals.

    def _look_at_change(self, leader: Node) -> None:
        core = leader.raft.core
        index = core.pending_conf_index
        if not core.log.first_index() <= index <= core.log.last_index():
            return
        [entry] = core.log.slice(index, index + 1, NO_LIMIT)
        if entry.type is EntryType.NORMAL or entry.term != core.term:
            return
        for change in as_v2(decode_conf_change(entry)).changes:
            if change.type is ConfChangeType.REMOVE_NODE:
                self._cluster.counts["automatic removals"] += 1
                self._note_starts(leader, change.node_id)
                self._check_removal(leader, change.node_id)

    def _note_starts(self, leader: Node, removed: int) -> None:
        """Note what `leader` and its followers have recorded of the removed member."""
        instance_id = leader.store.members[removed].instance_id
        records = (
            node.log.peer_starts.get(removed)
            for machine in self._cluster.up()
            if (node := machine.node)
            and node.raft.leader == leader.identity.node_id
            and node.store.cluster_id == leader.store.cluster_id
        )
        self._met[instance_id] = [
            one.start for one in records if one and one.instance_id == instance_id
        ]

    def _check_removal(self, leader: Node, removed: int) -> None:
        store, now = leader.store, self._cluster.timeline.now
        unable_for = {
            voter: now
            - self._able_at.get(
                (machine_at(store.members[voter].url), voter), -math.inf
            )
            for voter in store.conf_state.voters
        }
        able = [one for one, seconds in unable_for.items() if seconds < EVENT_SECONDS]
        staying = unable_for.keys() - {removed}
        unable = sorted(one for one in staying if unable_for[one] > NOTICE_SECONDS)
        if 2 * len(able) > len(unable_for) and 2 * len(unable) >= len(staying):
            machines = self._cluster.machines
            states = (
                _state(machines[machine_at(store.members[one].url)]) for one in unable
            )
            raise Violation(
                f"the removal of member {removed} stops a cluster that can commit: of"
                f" the voters {sorted(staying)} that stay, {unable} acknowledge nothing"
                f" ({', '.join(states)})"
            )


def _state(machine: Machine) -> str:
    if machine.node is None or not machine.node.raft.running:
        return "not running"
    return "hung disk" if machine.filesystem.hung else "full disk, or other data"


def _entry_of(path: str) -> str:
    """The entry of the data directory that has the file `path`; empty for no path."""
    return path.removeprefix(f"{DATA}/").partition("/")[0]


def _live_writes(machine: Machine) -> frozenset[bytes]:
    """The keys that are in the files of the log of `machine`, or in its store."""
    files = machine.filesystem.contents()
    parts = [
        data for path, data in files.items() if path.startswith(f"{DATA}/log/log-")
    ]
    if f"{DATA}/store/{ENGINE_FILE}" in files:
        # Reading through the engine would find its corrupt blocks.
        parts += machine.memory.current._pairs.irange(b"k", b"l")
    return frozenset(_KEY.findall(b"\n".join(parts)))


def _read_identity(machine: Machine) -> WalIdentity | None:
    """The newest identity that can be read in the log of `machine`."""
    disk = SimulatedFileSystem(Clock(), Random(0))
    disk.put_back(machine.filesystem.contents())
    disk.make_directory(f"{DATA}/log")
    with (
        suppress(CorruptLog),
        closing(
            SalvagedLog.read(disk, f"{DATA}/log", 1 << 63, 0, lambda _: None)
        ) as log,
    ):
        return log.identity
    return None
