"""
Membership changes: `kvdb.core.raft.confchange`, from every reachable configuration.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations

import pytest
from attrs import frozen
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.raft.confchange import (
    MAX_CHANGES,
    Changer,
    ConfChangeError,
    Result,
    check_invariants,
    decode_conf_change,
    encode_conf_change,
    restore,
)
from kvdb.core.raft.messages import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    EntryType,
)
from kvdb.core.raft.progress import Progress, ProgressMap
from kvdb.core.raft.quorum import VoteResult, joint_vote
from kvdb.core.raft.tracker import Configuration, Tracker

MAX_EXAMPLES = 100
MAX_INFLIGHT = 10
NODES = range(1, 6)

change_types = st.sampled_from(ConfChangeType)
changes = st.lists(
    st.builds(ConfChangeSingle, change_types, st.integers(0, NODES[-1])), max_size=5
)


@frozen
class Simple:
    """A simple change."""

    changes: list[ConfChangeSingle]

    def follow(self, changer: Changer) -> Result:
        return changer.simple(self.changes)


@frozen
class EnterJoint:
    """A change into a joint configuration."""

    auto_leave: bool
    changes: list[ConfChangeSingle]

    def follow(self, changer: Changer) -> Result:
        return changer.enter_joint(self.auto_leave, self.changes)


@frozen
class LeaveJoint:
    """The change out of a joint configuration."""

    changes: tuple[()] = ()

    def follow(self, changer: Changer) -> Result:
        return changer.leave_joint()


Step = Simple | EnterJoint | LeaveJoint

steps = st.one_of(
    st.builds(Simple, changes),
    st.builds(EnterJoint, st.booleans(), changes),
    st.builds(LeaveJoint),
)
histories = st.lists(steps, max_size=8).map(
    # From the first voter on, as a group has at least one.
    lambda later: [
        Simple([ConfChangeSingle(ConfChangeType.ADD_NODE, 1)]),
        *later,
    ]
)


def follow(history: Sequence[Step]) -> Iterator[tuple[Step, Tracker, Result | None]]:
    """
    Each step of `history`, with the configuration before it and the result; None for an
    error.
    """
    tracker = Tracker(MAX_INFLIGHT)
    for last_index, step in enumerate(history):
        try:
            result = step.follow(Changer(tracker, last_index))
        except ConfChangeError:
            yield step, tracker, None
            continue
        yield step, tracker, result
        tracker = Tracker(MAX_INFLIGHT)
        tracker.install(*result)
        for progress in tracker.progress.values():
            # So that kept progress differs from a new one.
            progress.maybe_update(last_index + 1)


def reached(history: Sequence[Step]) -> Tracker:
    """The result of `history`."""
    tracker = Tracker(MAX_INFLIGHT)
    for _, _, result in follow(history):
        if result is not None:
            tracker = Tracker(MAX_INFLIGHT)
            tracker.install(*result)
    return tracker


def copies(progress: ProgressMap) -> ProgressMap:
    return {node: one.copy() for node, one in progress.items()}


def has_quorum(configuration: Configuration, members: frozenset[int]) -> bool:
    votes = {node: node in members for node in NODES}
    result = joint_vote(configuration.incoming, configuration.outgoing, votes)
    return result is VoteResult.WON


def subsets() -> Iterator[frozenset[int]]:
    for size in range(len(NODES) + 1):
        yield from map(frozenset, combinations(NODES, size))


class Changes(SynchronousTestCase):
    """Properties of all changes."""

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(histories)
    def test_arguments_are_not_modified(self, history: list[Step]) -> None:
        """Neither by successful nor by refused changes."""
        tracker = Tracker(MAX_INFLIGHT)
        for last_index, step in enumerate(history):
            before = tracker.configuration, copies(tracker.progress)
            result = None
            try:
                result = step.follow(Changer(tracker, last_index))
            except ConfChangeError:
                pass
            self.assertEqual((tracker.configuration, tracker.progress), before)
            if result is not None:
                for node, progress in result[1].items():
                    self.assertIsNot(progress, tracker.progress.get(node))
                tracker.install(*result)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(histories)
    def test_results_satisfy_the_invariants(self, history: list[Step]) -> None:
        """See kvdb.core.raft.confchange."""
        for _, _, result in follow(history):
            if result is None:
                continue
            c, progress = result
            self.assertTrue(c.incoming)
            members = c.incoming | c.outgoing | c.learners | c.learners_next
            self.assertEqual(list(progress), sorted(members))
            self.assertNotIn(0, members)
            self.assertFalse(c.voters & c.learners)
            self.assertLessEqual(c.learners_next, c.outgoing - c.incoming)
            learners = {node for node in progress if progress[node].is_learner}
            self.assertEqual(learners, c.learners)
            if not c.joint:
                self.assertFalse(c.learners_next or c.auto_leave)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(histories)
    @pytest.mark.slow
    def test_old_and_new_majorities_overlap(self, history: list[Step]) -> None:
        """Otherwise each could elect its own leader."""
        for _, tracker, result in follow(history):
            before = tracker.configuration
            if result is None or not before.incoming:
                continue
            after, _ = result
            for members in subsets():
                others = frozenset(NODES) - members
                self.assertFalse(
                    has_quorum(before, members) and has_quorum(after, others),
                    f"{before} and {after} by {set(members)} and {set(others)}",
                )

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(histories)
    def test_progress_of_members_is_kept(self, history: list[Step]) -> None:
        """Unless it is removed in between; new members are probed."""
        for last_index, (step, tracker, result) in enumerate(follow(history)):
            if result is None:
                continue
            removed = {
                change.node_id
                for change in step.changes
                if change.type is ConfChangeType.REMOVE_NODE
            }
            for node, progress in result[1].items():
                old = tracker.progress.get(node)
                if old is None:
                    self.assertEqual(
                        (progress.match, progress.recent_active), (0, True)
                    )
                    self.assertEqual(progress.next, max(last_index, 1))
                elif node not in removed:
                    self.assertEqual(progress.match, old.match)
                    self.assertIs(progress.inflights, old.inflights)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(histories, changes, st.booleans())
    @pytest.mark.slow
    def test_joint_and_simple_changes_have_the_same_result(
        self, history: list[Step], change: list[ConfChangeSingle], auto_leave: bool
    ) -> None:
        """If a simple change is possible."""
        tracker = reached(history)
        try:
            simple, _ = Changer(tracker, 20).simple(change)
        except ConfChangeError:
            assume(False)
        joint = Tracker(MAX_INFLIGHT)
        joint.install(*Changer(tracker, 20).enter_joint(auto_leave, change))
        self.assertEqual(joint.configuration.auto_leave, auto_leave)
        self.assertEqual(joint.configuration.outgoing, tracker.configuration.incoming)
        left, _ = Changer(joint, 20).leave_joint()
        self.assertEqual(left, simple)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(histories)
    def test_restore_from_a_snapshot(self, history: list[Step]) -> None:
        """Joint configurations as well, with pending changes."""
        tracker = reached(history)
        state = tracker.configuration.conf_state()
        configuration, progress = restore(Tracker(MAX_INFLIGHT), 20, state)
        self.assertEqual(configuration, tracker.configuration)
        self.assertEqual(list(progress), list(tracker.progress))

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(histories, changes, st.sampled_from(ConfChangeTransition))
    @pytest.mark.slow
    def test_a_change_is_simple_or_enters_or_leaves_a_joint_configuration(
        self,
        history: list[Step],
        change: list[ConfChangeSingle],
        transition: ConfChangeTransition,
    ) -> None:
        """
        No changes leave; several, or an explicit request, enter; otherwise it is
        simple.
        """
        changer = Changer(reached(history), 20)
        expected: Step
        if not change and transition is ConfChangeTransition.AUTO:
            expected = LeaveJoint()
        elif len(change) == 1 and transition is ConfChangeTransition.AUTO:
            expected = Simple(change)
        else:
            by_itself = transition is not ConfChangeTransition.JOINT_EXPLICIT
            expected = EnterJoint(by_itself, change)

        def outcome(result: Result) -> Configuration:
            return result[0]

        try:
            wanted: object = outcome(expected.follow(changer))
        except ConfChangeError as error:
            wanted = str(error)
        v2 = ConfChangeV2(tuple(change), transition)
        try:
            got: object = outcome(changer.change(v2))
        except ConfChangeError as error:
            got = str(error)
        self.assertEqual(got, wanted)


class Invariants(SynchronousTestCase):
    """Invalid configurations are detected."""

    def test_each_rule_is_checked(self) -> None:
        one, two = frozenset({1}), frozenset({2})
        both = one | two
        cases = [
            (Configuration(both), {}, "2 has no replication state"),
            (Configuration(one, learners_next=one), {}, "is no outgoing voter"),
            (
                Configuration(two, one, learners_next=one),
                {1: True, 2: False},
                "too early",
            ),
            (
                Configuration(two, one, learners=one),
                {1: True, 2: False},
                "also an outgoing voter",
            ),
            (Configuration(both, learners=two), {2: True}, "also a voter"),
            (Configuration(one, learners=two), {2: False}, "treated as a voter"),
            (Configuration(one, auto_leave=True), {}, "complete automatically"),
        ]
        inflights = Tracker(MAX_INFLIGHT).new_inflights()
        for configuration, learners, message in cases:
            progress = {
                node: Progress(0, 1, inflights, is_learner=is_learner)
                for node, is_learner in {1: False, **learners}.items()
            }
            with self.assertRaisesRegex(ConfChangeError, message):
                check_invariants(configuration, progress)


conf_changes = st.one_of(
    st.builds(ConfChange, change_types, st.integers(0, 2**64 - 1), st.binary()),
    st.builds(
        ConfChangeV2,
        st.lists(
            st.builds(ConfChangeSingle, change_types, st.integers(0, 2**64 - 1)),
            max_size=4,
        ).map(tuple),
        st.sampled_from(ConfChangeTransition),
        st.binary(),
    ),
)


class Encoding(SynchronousTestCase):
    """The data of a membership entry."""

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(conf_changes)
    def test_round_trip(self, change: ConfChange | ConfChangeV2) -> None:
        """Of both kinds."""
        kind = (
            EntryType.CONF_CHANGE
            if isinstance(change, ConfChange)
            else EntryType.CONF_CHANGE_V2
        )
        entry = Entry(1, 1, kind, encode_conf_change(change))
        self.assertEqual(decode_conf_change(entry), change)

    def test_an_empty_change_has_an_empty_encoding(self) -> None:
        """As proposed by a leader that leaves a joint configuration."""
        self.assertEqual(encode_conf_change(ConfChangeV2()), b"")

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(st.binary(max_size=40), st.sampled_from(EntryType))
    def test_any_bytes_decode_or_are_refused(
        self, data: bytes, kind: EntryType
    ) -> None:
        """With no other error than the documented one."""
        try:
            decode_conf_change(Entry(1, 7, kind, data))
        except ValueError:
            pass

    def test_truncated_changes_are_refused(self) -> None:
        """Likewise several changes where only one is allowed."""
        single = ConfChangeSingle(ConfChangeType.ADD_NODE, 3)
        data = encode_conf_change(ConfChangeV2((single, single)))
        with self.assertRaisesRegex(ValueError, "index 7 is truncated"):
            decode_conf_change(Entry(1, 7, EntryType.CONF_CHANGE_V2, data[:-1]))
        with self.assertRaisesRegex(ValueError, "index 7 has 2 changes"):
            decode_conf_change(Entry(1, 7, EntryType.CONF_CHANGE, data))

    def test_too_many_changes_are_refused(self) -> None:
        """They are refused before they are proposed."""
        single = ConfChangeSingle(ConfChangeType.ADD_NODE, 3)
        with self.assertRaisesRegex(ValueError, "1001 changes"):
            encode_conf_change(ConfChangeV2((single,) * (MAX_CHANGES + 1)))
