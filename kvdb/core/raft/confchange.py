"""
Computation of membership changes.

A simple change adds or removes at most one voter, so that the majorities before and
after it overlap (thesis, section 4.1).  Any other change passes through a joint
configuration, in which both majorities must agree (paper, section 6): it is entered
first, and left once it is committed.

A `Changer` computes the next configuration and does not modify its input.  Rules that
hold for every configuration it returns:

* every member has a `Progress`, and only members have one;
* no member is both a voter and a learner;
* a voter of the outgoing half that becomes a learner is in `learners_next` until the
  joint configuration is left;
* outside a joint configuration, `learners_next` is empty and `auto_leave` is false.

The data of a membership entry is also encoded here::

    transition u8 | count u16 | (type u8, node id u64) * count | context

Numbers are big-endian.  Empty data is the empty change.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence

from attrs import define, frozen

from kvdb.core.raft.messages import (
    NO_NODE,
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
)
from kvdb.core.raft.progress import Progress, ProgressMap
from kvdb.core.raft.tracker import Configuration, Tracker

_HEAD = struct.Struct(">BH")
_CHANGE = struct.Struct(">BQ")

MAX_CHANGES = 1000
"""The maximum number of single changes in one membership entry."""


class ConfChangeError(Exception):
    """A membership change is invalid for the current configuration."""


Change = ConfChange | ConfChangeV2
Result = tuple[Configuration, ProgressMap]


def as_v2(change: Change) -> ConfChangeV2:
    """Convert a membership change to a `ConfChangeV2`, if it is not one already."""
    if isinstance(change, ConfChangeV2):
        return change
    single = ConfChangeSingle(change.type, change.node_id)
    return ConfChangeV2((single,), ConfChangeTransition.AUTO, change.context)


def leaves_joint(change: ConfChangeV2) -> bool:
    """Whether the change leaves the joint configuration."""
    return not change.changes and change.transition is ConfChangeTransition.AUTO


def joint_auto_leave(change: ConfChangeV2) -> bool | None:
    """
    Whether the joint configuration that the change enters is left automatically; None
    if the change is a simple one.
    """
    if change.transition is ConfChangeTransition.AUTO and len(change.changes) <= 1:
        return None
    return change.transition is not ConfChangeTransition.JOINT_EXPLICIT


def encode_conf_change(change: Change) -> bytes:
    """Encode the data of a membership entry."""
    v2 = as_v2(change)
    if leaves_joint(v2) and not v2.context:
        return b""
    if len(v2.changes) > MAX_CHANGES:
        raise ValueError(f"{len(v2.changes)} changes; the limit is {MAX_CHANGES}")
    singles = [_CHANGE.pack(single.type, single.node_id) for single in v2.changes]
    head = _HEAD.pack(v2.transition, len(singles))
    return b"".join([head, *singles, v2.context])


def decode_conf_change(entry: Entry) -> Change:
    """
    Decode the data of a membership entry.

    @raise ValueError: the data is malformed.
    """
    data = entry.data
    if not data:
        return ConfChangeV2()
    try:
        transition, count = _HEAD.unpack_from(data)
        if count > MAX_CHANGES:
            raise ValueError(f"{count} changes; the limit is {MAX_CHANGES}")
        end = _HEAD.size + count * _CHANGE.size
        pairs = [
            _CHANGE.unpack_from(data, offset)
            for offset in range(_HEAD.size, end, _CHANGE.size)
        ]
        changes = tuple(
            ConfChangeSingle(ConfChangeType(kind), node) for kind, node in pairs
        )
        v2 = ConfChangeV2(changes, ConfChangeTransition(transition), data[end:])
    except struct.error as error:
        raise ValueError(
            f"the membership change at index {entry.index} is truncated"
        ) from error
    if entry.type is EntryType.CONF_CHANGE:
        if len(changes) != 1:
            raise ValueError(
                f"the membership change at index {entry.index} has"
                f" {len(changes)} changes; its type requires one"
            )
        return ConfChange(changes[0].type, changes[0].node_id, v2.context)
    return v2


def describe_conf_change(change: Change) -> str:
    """Format a membership change for the log: `add voter 4, remove member 1`."""
    steps = [f"{_ACTIONS[one.type]} {one.node_id}" for one in as_v2(change).changes]
    return ", ".join(steps) or "complete the joint change"


_ACTIONS = {
    ConfChangeType.ADD_NODE: "add voter",
    ConfChangeType.REMOVE_NODE: "remove member",
    ConfChangeType.UPDATE_NODE: "update member",
    ConfChangeType.ADD_LEARNER_NODE: "add learner",
}


@define(slots=True)
class _Draft:
    """A mutable copy of a configuration, to which a `Changer` applies changes."""

    tracker: Tracker
    last_index: int
    incoming: set[int]
    outgoing: set[int]
    learners: set[int]
    learners_next: set[int]
    progress: ProgressMap
    auto_leave: bool = False

    def apply(self, changes: Iterable[ConfChangeSingle]) -> None:
        for change in changes:
            if change.node_id == NO_NODE:
                continue  # a committed change that the application refused
            if change.type is ConfChangeType.ADD_NODE:
                self.make_voter(change.node_id)
            elif change.type is ConfChangeType.ADD_LEARNER_NODE:
                self.make_learner(change.node_id)
            elif change.type is ConfChangeType.REMOVE_NODE:
                self.remove(change.node_id)
        if not self.incoming:
            raise ConfChangeError("the change would leave the cluster without a voter")

    def make_voter(self, node: int) -> None:
        progress = self.progress.get(node)
        if progress is None:
            self.add(node, is_learner=False)
            return
        progress.is_learner = False
        self.learners.discard(node)
        self.learners_next.discard(node)
        self.incoming.add(node)

    def make_learner(self, node: int) -> None:
        progress = self.progress.get(node)
        if progress is None:
            self.add(node, is_learner=True)
            return
        if progress.is_learner:
            return
        self.remove(node)
        self.progress[node] = progress
        if node in self.outgoing:
            self.learners_next.add(node)
        else:
            progress.is_learner = True
            self.learners.add(node)

    def remove(self, node: int) -> None:
        if node not in self.progress:
            return
        self.incoming.discard(node)
        self.learners.discard(node)
        self.learners_next.discard(node)
        if node not in self.outgoing:
            del self.progress[node]

    def add(self, node: int, *, is_learner: bool) -> None:
        (self.learners if is_learner else self.incoming).add(node)
        self.progress[node] = Progress(
            match=0,
            # Probe from the last index: a new member's log is usually empty, and its
            # rejection reports what it has.
            next=max(self.last_index, 1),
            inflights=self.tracker.new_inflights(),
            is_learner=is_learner,
            # Active until the next quorum check: otherwise a new member could cost the
            # leader its quorum.
            recent_active=True,
        )

    def finish(self) -> Result:
        configuration = Configuration(
            frozenset(self.incoming),
            frozenset(self.outgoing),
            frozenset(self.learners),
            frozenset(self.learners_next),
            self.auto_leave,
        )
        check_invariants(configuration, self.progress)
        return configuration, {
            node: self.progress[node] for node in sorted(self.progress)
        }


def check_invariants(configuration: Configuration, progress: ProgressMap) -> None:
    """
    Check that a configuration is consistent: exactly its members have a `Progress`, no
    voter is a learner, and `learners_next` and `auto_leave` are set only in a joint
    configuration.

    @raise ConfChangeError: a rule is violated.
    """
    c = configuration
    members = c.incoming | c.outgoing | c.learners | c.learners_next
    for node in sorted(members - progress.keys()):
        raise ConfChangeError(f"member {node} has no replication state")
    for node in sorted(progress.keys() - members):
        raise ConfChangeError(f"{node} has replication state, but is not a member")
    for node in sorted(c.learners_next):
        if node not in c.outgoing:
            raise ConfChangeError(f"future learner {node} is no outgoing voter")
        if progress[node].is_learner:
            raise ConfChangeError(
                f"future learner {node} is treated as a learner too early"
            )
    for node in sorted(c.learners):
        if node in c.outgoing:
            raise ConfChangeError(f"learner {node} is also an outgoing voter")
        if node in c.incoming:
            raise ConfChangeError(f"learner {node} is also a voter")
        if not progress[node].is_learner:
            raise ConfChangeError(f"learner {node} is treated as a voter")
    if not c.joint:
        if c.learners_next:
            raise ConfChangeError("only a joint change can have future learners")
        if c.auto_leave:
            raise ConfChangeError("only a joint change can complete automatically")


@frozen(slots=True)
class Changer:
    """
    Computes the configuration that results from a membership change, without modifying
    the current one.

    @ivar tracker: the current configuration and progress.
    @ivar last_index: the leader's last index, from which new members are probed.
    """

    tracker: Tracker
    last_index: int

    def _draft(self) -> _Draft:
        c = self.tracker.configuration
        progress = {node: p.copy() for node, p in self.tracker.progress.items()}
        check_invariants(c, progress)
        return _Draft(
            self.tracker,
            self.last_index,
            set(c.incoming),
            set(c.outgoing),
            set(c.learners),
            set(c.learners_next),
            progress,
            c.auto_leave,
        )

    def simple(self, changes: Iterable[ConfChangeSingle]) -> Result:
        """
        Add or remove at most one voter, and any number of learners.

        @raise ConfChangeError: more than one voter changes, no voter is left, or the
            configuration is joint.
        """
        draft = self._draft()
        if draft.outgoing:
            raise ConfChangeError(
                "the change of voters in progress must be completed first"
            )
        before = set(draft.incoming)
        draft.apply(changes)
        if len(before ^ draft.incoming) > 1:
            raise ConfChangeError(
                "changing several voters at once takes a joint configuration"
            )
        return draft.finish()

    def enter_joint(
        self, auto_leave: bool, changes: Iterable[ConfChangeSingle]
    ) -> Result:
        """
        Enter a joint configuration, with any number of changes.

        @raise ConfChangeError: the configuration is already joint, or has no voter.
        """
        draft = self._draft()
        if draft.outgoing:
            raise ConfChangeError("only one joint change can be in progress at a time")
        if not draft.incoming:
            raise ConfChangeError("a joint change needs existing voters to start from")
        draft.outgoing = set(draft.incoming)
        draft.apply(changes)
        draft.auto_leave = auto_leave
        return draft.finish()

    def leave_joint(self) -> Result:
        """
        Leave the joint configuration, keeping only the new voters and the learners.

        @raise ConfChangeError: the configuration is not joint.
        """
        draft = self._draft()
        if not draft.outgoing:
            raise ConfChangeError("there is no joint change to complete")
        for node in draft.learners_next:
            draft.learners.add(node)
            draft.progress[node].is_learner = True
        draft.learners_next = set()
        for node in draft.outgoing - draft.incoming - draft.learners:
            del draft.progress[node]
        draft.outgoing = set()
        draft.auto_leave = False
        return draft.finish()

    def change(self, change: ConfChangeV2) -> Result:
        """
        Compute the result of `change`, which is simple, enters a joint configuration,
        or leaves one.
        """
        if leaves_joint(change):
            return self.leave_joint()
        auto_leave = joint_auto_leave(change)
        if auto_leave is None:
            return self.simple(change.changes)
        return self.enter_joint(auto_leave, change.changes)


def restore(tracker: Tracker, last_index: int, state: ConfState) -> Result:
    """
    Rebuild the configuration that a snapshot stores as `state`, with a fresh `Progress`
    for each member.
    """
    empty = Tracker(tracker.max_inflight, tracker.max_inflight_bytes)
    voters = _adds(ConfChangeType.ADD_NODE, state.voters)
    learners = _adds(
        ConfChangeType.ADD_LEARNER_NODE, (*state.learners, *state.learners_next)
    )
    if not state.voters_outgoing:
        for single in [*voters, *learners]:
            empty.install(*Changer(empty, last_index).simple([single]))
        return empty.configuration, empty.progress
    # First the voters before the joint change, then the change itself.
    for single in _adds(ConfChangeType.ADD_NODE, state.voters_outgoing):
        empty.install(*Changer(empty, last_index).simple([single]))
    removals = _adds(ConfChangeType.REMOVE_NODE, state.voters_outgoing)
    return Changer(empty, last_index).enter_joint(
        state.auto_leave, [*removals, *voters, *learners]
    )


def _adds(kind: ConfChangeType, nodes: Sequence[int]) -> list[ConfChangeSingle]:
    return [ConfChangeSingle(kind, node) for node in nodes]
