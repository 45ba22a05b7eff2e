"""
Checks what members do once accidents have made them apply different entries.

* The checksum of entries stops a member only if a majority has applied other entries.
* A member that differs from a running majority stops.  Without a majority, the members
  that differ raise an alarm.

A member's *history* is the sequence of the entries that its store has applied.  The
check builds it from the logs.  After a restart or a snapshot, it finds the history
again by the store's index and checksum.  A wrong checksum then leaves the history
unknown, which excuses no stop unless some members really have different histories.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import permutations
from typing import Final

from attrs import define, field

from kvdb.core.node.node import Node
from kvdb.core.raft.messages import NO_LIMIT
from kvdb.core.store.log_checksum import LogChecksum
from kvdb.core.store.store_state import BOOTSTRAP_INDEX
from simulation.checks.linearizability import Violation
from simulation.cluster import Cluster
from simulation.machine import Machine

REUSED_TERMS: Final = "terms used twice"
"""The name of the counter of the terms that have two entries with the same index."""

STOPS: Final = "members stopped by the checksum"
"""The name of the counter of the members that have found themselves in a minority."""

DETECTION_SECONDS: Final = 10.0
"""The seconds within which connected members must notice that they differ."""

_History = tuple[tuple[int, bytes], ...]
"""The term and the data of each applied entry."""


def _differ(one: _History, other: _History) -> bool:
    return one[: len(other)] != other[: len(one)]


@define(slots=True, eq=False)
class Forks:
    """
    Follows the history of each member of `_cluster`.

    @ivar _current: by machine, its store's checksum object and history, if known.
    @ivar _by_state: each history, by its cluster id, last index and checksum.
    @ivar _longest: by cluster id and member id, the histories that the member has had,
        without those that it has continued.
    @ivar _entries: by cluster id and index, the terms and data that were applied there.
    """

    _cluster: Cluster
    _current: dict[int, tuple[LogChecksum, _History]] = field(factory=dict)
    _by_state: dict[tuple[int, int, int | None], _History] = field(factory=dict)
    _longest: dict[tuple[int, int], list[_History]] = field(
        factory=lambda: defaultdict(list)
    )
    _entries: dict[tuple[int, int], set[tuple[int, bytes]]] = field(
        factory=lambda: defaultdict(set)
    )
    _reused: set[tuple[int, int]] = field(factory=set)

    def look(self, machine: Machine, node: Node) -> None:
        """Note the entries that `node` has applied in the last event on `machine`."""
        store, log = node.store, node.raft.core.log
        checksum, index = store.log_checksum, store.applied_index
        state = store.cluster_id, index, checksum.value
        known, history = self._current.get(machine.node_id, (None, ()))
        following = BOOTSTRAP_INDEX + len(history) + 1
        if known is checksum and following > index:
            return
        if known is checksum and following >= log.first_index():
            for entry in log.slice(following, index + 1, NO_LIMIT):
                history += ((entry.term, entry.data),)
                self._note_entry(store.cluster_id, entry.index, history[-1])
            self._by_state[state] = history
        elif index == BOOTSTRAP_INDEX or state in self._by_state:
            history = self._by_state.get(state, ())
        else:
            self._current.pop(machine.node_id, None)
            return
        self._current[machine.node_id] = checksum, history
        longest = self._longest[store.cluster_id, node.raft.node_id]
        longest[:] = [one for one in longest if one != history[: len(one)]] + [history]

    def _note_entry(
        self, cluster_id: int, index: int, entry: tuple[int, bytes]
    ) -> None:
        applied, term = self._entries[cluster_id, index], entry[0]
        applied.add(entry)
        is_reused = sum(one[0] == term for one in applied) > 1
        if is_reused and (cluster_id, term) not in self._reused:
            self._reused.add((cluster_id, term))
            self._cluster.counts[REUSED_TERMS] += 1

    def stopped(self, machine: Machine, node: Node) -> None:
        """Check that the checksum has rightly stopped `node`, which `machine` runs."""
        self._cluster.counts[STOPS] += 1
        cluster_id, voters = node.store.cluster_id, node.store.conf_state.voters
        if (own := self._history(machine)) is None:
            is_right = any(len(applied) > 1 for applied in self._entries.values())
        else:
            differing = sum(
                any(_differ(own, one) for one in self._longest[cluster_id, voter])
                for voter in voters
                if voter != node.raft.node_id
            )
            is_right = 2 * differing > len(voters)
        if not is_right:
            raise Violation(
                f"the checksum stops machine {machine.node_id}, although no majority"
                " has applied other entries"
            )

    def _history(self, machine: Machine) -> _History | None:
        known, history = self._current.get(machine.node_id, (None, ()))
        node = machine.node
        return history if node and known is node.store.log_checksum else None

    def unnoticed(self) -> str:
        """Describe a difference that ready members have not acted on; empty if none."""
        ready = [
            (machine.node, history)
            for machine in self._cluster.up()
            if machine.node and machine.node.is_ready()
            if (history := self._history(machine)) is not None
        ]
        for (node, own), (other, theirs) in permutations(ready, 2):
            own_id, other_id = node.raft.node_id, other.raft.node_id
            if not (_differ(own, theirs) and node.reports.latest(other_id)):
                continue
            voters = node.store.conf_state.voters
            agreeing = [
                one
                for one, history in ready
                if one.raft.node_id in voters and node.reports.latest(one.raft.node_id)
                if _differ(own, history) and not _differ(theirs, history)
            ]
            if 2 * len(agreeing) > len(voters):
                return f"member {own_id} serves, although it differs from a majority"
            if not node.divergence.alarms:
                return f"member {own_id} differs from {other_id}, and has no alarm"
        return ""

    def await_detection(self) -> None:
        """Run the cluster until its members have acted on every difference."""
        self._cluster.run_until(lambda: not self.unnoticed(), DETECTION_SECONDS)
        if what := self.unnoticed():
            raise Violation(what)
