"""Majorities: `kvdb.core.raft.quorum`, compared with their definition."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import combinations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.raft.quorum import (
    INFINITE_INDEX,
    VoteResult,
    joint_committed,
    joint_vote,
    majority_committed,
    majority_vote,
)
from tests.core.raft.descriptions import describe_majority

MAX_EXAMPLES = 100

ids = st.integers(1, 9)
voter_sets = st.frozensets(ids, max_size=7)
indexes = st.integers(0, 12)
acks = st.dictionaries(ids, indexes)
ballots = st.dictionaries(ids, st.booleans())


def majorities(voters: Collection[int]) -> list[frozenset[int]]:
    """
    The smallest sets of more than half of `voters`; one empty set if there are none.
    """
    size = len(voters) // 2 + 1 if voters else 0
    return [frozenset(chosen) for chosen in combinations(sorted(voters), size)]


def held_by_a_majority(voters: Collection[int], acked: Mapping[int, int]) -> int:
    """The highest index that all members of some majority hold."""
    return max(
        min((acked.get(voter, 0) for voter in majority), default=INFINITE_INDEX)
        for majority in majorities(voters)
    )


def outcomes(voters: Collection[int], votes: Mapping[int, bool]) -> set[bool]:
    """
    Whether the election can still be won, and whether it can still be lost, depending
    on the missing votes.
    """
    open_ = [voter for voter in voters if voter not in votes]
    possible = set()
    for count in range(len(open_) + 1):
        # Only the number of granted votes matters.
        granted = {voter for voter in voters if votes.get(voter)} | set(open_[:count])
        possible.add(any(majority <= granted for majority in majorities(voters)))
    return possible


AS_RESULT = {
    frozenset({True}): VoteResult.WON,
    frozenset({False}): VoteResult.LOST,
    frozenset({True, False}): VoteResult.PENDING,
}


class Committed(SynchronousTestCase):
    """The index held by a majority."""

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets, acks)
    def test_the_highest_index_held_by_a_majority(
        self, voters: frozenset[int], acked: dict[int, int]
    ) -> None:
        self.assertEqual(
            majority_committed(voters, acked), held_by_a_majority(voters, acked)
        )

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets, voter_sets, acks)
    def test_a_joint_configuration_uses_the_lower_index(
        self, incoming: frozenset[int], outgoing: frozenset[int], acked: dict[int, int]
    ) -> None:
        expected = min(
            majority_committed(incoming, acked), majority_committed(outgoing, acked)
        )
        self.assertEqual(joint_committed(incoming, outgoing, acked), expected)
        self.assertEqual(joint_committed(outgoing, incoming, acked), expected)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets, voter_sets, acks, ids, indexes)
    def test_the_index_is_monotonic(
        self,
        incoming: frozenset[int],
        outgoing: frozenset[int],
        acked: dict[int, int],
        voter: int,
        more: int,
    ) -> None:
        further = {**acked, voter: acked.get(voter, 0) + more}
        self.assertLessEqual(
            joint_committed(incoming, outgoing, acked),
            joint_committed(incoming, outgoing, further),
        )

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets.filter(bool), acks, ids, indexes)
    def test_only_voters_count(
        self, voters: frozenset[int], acked: dict[int, int], other: int, index: int
    ) -> None:
        if other not in voters:
            self.assertEqual(
                majority_committed(voters, acked),
                majority_committed(voters, {**acked, other: index}),
            )

    def test_no_voters(self) -> None:
        self.assertEqual(majority_committed([], {}), INFINITE_INDEX)
        self.assertEqual(joint_committed([], [], {}), INFINITE_INDEX)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets.filter(bool), acks)
    def test_the_table_shows_all_voters(
        self, voters: frozenset[int], acked: dict[int, int]
    ) -> None:
        """One line per voter, with shorter bars for those that are behind."""
        header, *lines = describe_majority(voters, acked).splitlines()
        self.assertEqual(header, " " * len(voters) + "    idx")
        self.assertEqual(len(lines), len(voters))
        bars = {}
        for voter, line in zip(sorted(voters), lines, strict=True):
            bar, index, id = line.split()
            self.assertEqual(id, f"(id={voter:x})")
            self.assertEqual(int(index), acked.get(voter, 0))
            self.assertEqual(bar == "?", voter not in acked)
            bars[voter] = len(bar)
        known = [voter for voter in sorted(voters) if voter in acked]
        for one, other in combinations(known, 2):
            self.assertEqual(acked[one] < acked[other], bars[one] < bars[other])


class Votes(SynchronousTestCase):
    """The state of an election."""

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets, ballots)
    def test_an_election_is_decided_when_missing_votes_cannot_change_it(
        self, voters: frozenset[int], votes: dict[int, bool]
    ) -> None:
        expected = AS_RESULT[frozenset(outcomes(voters, votes))]
        self.assertIs(majority_vote(voters, votes), expected)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets, voter_sets, ballots)
    def test_a_joint_configuration_requires_both_majorities(
        self,
        incoming: frozenset[int],
        outgoing: frozenset[int],
        votes: dict[int, bool],
    ) -> None:
        halves = {majority_vote(incoming, votes), majority_vote(outgoing, votes)}
        for result in (VoteResult.LOST, VoteResult.PENDING, VoteResult.WON):
            if result in halves:
                self.assertIs(joint_vote(incoming, outgoing, votes), result)
                self.assertIs(joint_vote(outgoing, incoming, votes), result)
                break

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets, voter_sets, ballots, ids, st.booleans())
    def test_a_decided_election_stays_decided(
        self,
        incoming: frozenset[int],
        outgoing: frozenset[int],
        votes: dict[int, bool],
        voter: int,
        vote: bool,
    ) -> None:
        before = joint_vote(incoming, outgoing, votes)
        after = joint_vote(incoming, outgoing, {voter: vote, **votes})
        if before is not VoteResult.PENDING:
            self.assertIs(after, before)

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets.filter(bool), voter_sets, ballots)
    def test_two_candidates_cannot_both_win(
        self,
        incoming: frozenset[int],
        outgoing: frozenset[int],
        votes: dict[int, bool],
    ) -> None:
        against = {voter: not vote for voter, vote in votes.items()}
        results = [joint_vote(incoming, outgoing, v) for v in (votes, against)]
        self.assertNotEqual(results, [VoteResult.WON, VoteResult.WON])

    @settings(max_examples=MAX_EXAMPLES, deadline=None)
    @given(voter_sets.filter(bool), acks, indexes)
    def test_holders_of_a_committed_entry_can_elect_a_leader(
        self, voters: frozenset[int], acked: dict[int, int], index: int
    ) -> None:
        """Commits and elections use the same majorities."""
        votes = {voter: acked.get(voter, 0) >= index for voter in voters}
        self.assertEqual(
            majority_vote(voters, votes) is VoteResult.WON,
            majority_committed(voters, acked) >= index,
        )
