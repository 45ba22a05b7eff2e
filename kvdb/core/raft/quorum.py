"""
Majorities in simple and joint configurations.

Pure functions of sets of voter ids (paper, section 5.3 for commit, 5.2 for votes;
section 6 for joint configurations, where both majorities must agree).

Rules: an empty set of voters agrees to everything, so that a joint configuration with
an empty half behaves like the other half alone; a voter without a response counts as
index 0 and as a vote not yet cast.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from typing import Final

INFINITE_INDEX: Final = 2**64 - 1
"""
The commit index computed for an empty set of voters: so high that the other half of a
joint configuration decides alone.
"""


class VoteResult(enum.Enum):
    """Whether an election is won, lost or still undecided."""

    PENDING = "VotePending"
    LOST = "VoteLost"
    WON = "VoteWon"


def majority_committed(voters: Collection[int], acked: Mapping[int, int]) -> int:
    """The highest index that more than half of `voters` have."""
    count = len(voters)
    if count == 0:
        return INFINITE_INDEX
    held = sorted([acked.get(voter, 0) for voter in voters])
    return held[count - (count // 2 + 1)]


def joint_committed(
    incoming: Collection[int], outgoing: Collection[int], acked: Mapping[int, int]
) -> int:
    """
    The highest index that a majority of `incoming` and a majority of `outgoing` (if it
    has voters) have acknowledged.
    """
    committed = majority_committed(incoming, acked)
    if outgoing:
        committed = min(committed, majority_committed(outgoing, acked))
    return committed


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """The state of an election among `voters`, given the `votes` cast."""
    if not voters:
        return VoteResult.WON
    cast = list(map(votes.get, voters))
    granted, missing = cast.count(True), cast.count(None)
    majority = len(voters) // 2 + 1
    if granted >= majority:
        return VoteResult.WON
    if granted + missing >= majority:
        return VoteResult.PENDING
    return VoteResult.LOST


def joint_vote(
    incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]
) -> VoteResult:
    """
    The result of an election in a joint configuration: won if both sets of voters grant
    a majority, lost if either refuses one.
    """
    first = majority_vote(incoming, votes)
    second = majority_vote(outgoing, votes)
    if first is second:
        return first
    if VoteResult.LOST in (first, second):
        return VoteResult.LOST
    return VoteResult.PENDING
