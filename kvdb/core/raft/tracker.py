"""
The membership, and the leader's view of each member.

A `Configuration` names the members: voters (two sets in a joint configuration),
learners, and voters that are about to become learners.  The `Tracker` holds the current
configuration, a `Progress` for each member, and the votes of the current election.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define, field, frozen

from kvdb.core.raft.messages import ConfState
from kvdb.core.raft.progress import Inflights, Progress, ProgressMap
from kvdb.core.raft.quorum import VoteResult, joint_committed, joint_vote


def describe_ids(ids: Iterable[int]) -> str:
    """
    Format member ids in hexadecimal, as the conformance cases print them: `(1 2 a)`.
    """
    return "(" + " ".join(f"{node:x}" for node in sorted(ids)) + ")"


def describe_members(configuration: Configuration) -> str:
    """Format a membership for the log: `voters 1, 2, 10; learners 4`."""
    groups = {
        "voters": configuration.incoming,
        "outgoing voters": configuration.outgoing,
        "learners": configuration.learners,
        "future learners": configuration.learners_next,
    }
    parts = [
        f"{name} {', '.join(map(str, sorted(ids)))}"
        for name, ids in groups.items()
        if ids
    ]
    return "; ".join(parts) or "no members yet"


@frozen(slots=True)
class Configuration:
    """
    The ids of the cluster's voters and learners.

    @ivar incoming: the voters; in a joint configuration, the new ones.
    @ivar outgoing: the previous voters; empty unless the configuration is joint.
    @ivar learners: members that receive the log and do not vote; none is a voter.
    @ivar learners_next: voters of `outgoing` that become learners when the joint
        configuration is left.
    @ivar auto_leave: the leader leaves the joint configuration automatically.
    """

    incoming: frozenset[int] = frozenset()
    outgoing: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()
    learners_next: frozenset[int] = frozenset()
    auto_leave: bool = False

    @property
    def joint(self) -> bool:
        """
        Whether a change of voters is in progress, so that decisions need a majority of
        both the old and the new voters.
        """
        return bool(self.outgoing)

    @property
    def voters(self) -> frozenset[int]:
        """
        The ids of all voters, including the outgoing ones of a joint configuration.
        """
        return self.incoming | self.outgoing

    def is_quorum(self, members: set[int]) -> bool:
        """
        Whether `members` include a majority of the voters: in a joint configuration, of
        both the old and the new ones.  Learners and non-members do not count.
        """
        incoming, outgoing = self.incoming, self.outgoing
        return 2 * len(members & incoming) > len(incoming) and (
            not outgoing or 2 * len(members & outgoing) > len(outgoing)
        )

    def conf_state(self) -> ConfState:
        """Convert this configuration to the form stored in snapshots and on disk."""
        return ConfState(
            voters=tuple(sorted(self.incoming)),
            learners=tuple(sorted(self.learners)),
            voters_outgoing=tuple(sorted(self.outgoing)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )

    def __str__(self) -> str:
        text = "voters=" + describe_ids(self.incoming)
        if self.outgoing:
            text += "&&" + describe_ids(self.outgoing)
        if self.learners:
            text += " learners=" + describe_ids(self.learners)
        if self.learners_next:
            text += " learners_next=" + describe_ids(self.learners_next)
        if self.auto_leave:
            text += " autoleave"
        return text


@define(slots=True)
class Tracker:
    """
    Holds the current membership, each member's replication progress, and the votes of
    the current election.

    @ivar max_inflight: limit on unacknowledged append messages per member.
    @ivar max_inflight_bytes: limit on the entry data in flight to one member, in bytes;
        0 for no limit.
    @ivar progress: each member's `Progress` by its id, in order of ids.
    """

    max_inflight: int
    max_inflight_bytes: int = 0
    configuration: Configuration = Configuration()
    progress: ProgressMap = field(factory=dict)
    votes: dict[int, bool] = field(factory=dict)

    def new_inflights(self) -> Inflights:
        """Create an empty window of messages in flight, with this tracker's limits."""
        return Inflights(self.max_inflight, self.max_inflight_bytes)

    def install(self, configuration: Configuration, progress: ProgressMap) -> None:
        """Replace the current configuration and the progress of its members."""
        self.configuration = configuration
        self.progress = {node: progress[node] for node in sorted(progress)}

    def reset_progress(self, own_id: int, last_index: int) -> None:
        """
        Forget what is known about the other members' logs, after a change of term or
        role.
        """
        for node, old in self.progress.items():
            self.progress[node] = Progress(
                match=last_index if node == own_id else 0,
                next=last_index + 1,
                inflights=self.new_inflights(),
                is_learner=old.is_learner,
            )

    @property
    def is_singleton(self) -> bool:
        """
        Whether the cluster has exactly one voter, and no joint change in progress.
        """
        return len(self.configuration.incoming) == 1 and not self.configuration.joint

    def committed(self) -> int:
        """The highest log index that a majority of the voters has stored."""
        configuration = self.configuration
        held = {node: progress.match for node, progress in self.progress.items()}
        return joint_committed(configuration.incoming, configuration.outgoing, held)

    def vote_result(self, votes: dict[int, bool]) -> VoteResult:
        """
        Whether `votes` win, lose or leave undecided an election among the current
        voters.
        """
        configuration = self.configuration
        return joint_vote(configuration.incoming, configuration.outgoing, votes)

    def quorum_active(self) -> bool:
        """
        Whether the leader has heard from a majority of the voters since its last quorum
        check.
        """
        heard = {
            node: progress.recent_active
            for node, progress in self.progress.items()
            if not progress.is_learner
        }
        return self.vote_result(heard) is VoteResult.WON

    def record_vote(self, node: int, granted: bool) -> None:
        """Record a member's vote; only its first vote in an election counts."""
        self.votes.setdefault(node, granted)

    def tally(self) -> tuple[int, int, VoteResult]:
        """
        Count the current election: the votes granted, the votes refused, and the
        result.
        """
        cast = [
            self.votes[node]
            for node, progress in self.progress.items()
            if not progress.is_learner and node in self.votes
        ]
        granted = sum(cast)
        return granted, len(cast) - granted, self.vote_result(self.votes)
