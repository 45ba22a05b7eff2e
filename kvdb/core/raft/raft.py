"""
The state of one member, and its role changes.

`Raft` is the state on which the other modules of this package operate; their functions
take it as their first argument.  This module has only the operations that they share:
sending, appending, and becoming follower, candidate or leader (paper, figure 4)::

              times out          wins               steps down
    follower -----------> (pre-)candidate ---> leader -----------> follower

Rules:

* the term never decreases, and a vote is kept until the term ends;
* a message that depends on data being written (an accepted append, a vote) waits in
  `messages_after_append` until that data is durable, and so do a member's responses to
  itself;
* a leader's own entries count as stored on it only once they are durable.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, field

from kvdb.core.raft.config import Config
from kvdb.core.raft.log import RaftLog
from kvdb.core.raft.logger import RaftLogger
from kvdb.core.raft.messages import (
    ENTRY_OVERHEAD,
    NO_NODE,
    Entry,
    HardState,
    Message,
    MessageType,
    ReadState,
    Role,
    SoftState,
)
from kvdb.core.raft.readonly import ReadOnly
from kvdb.core.raft.tracker import Tracker

_AFTER_APPEND = frozenset(
    {MessageType.APP_RESP, MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP}
)
_CARRY_TERM = frozenset(
    {
        MessageType.VOTE,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESP,
    }
)
_NO_TERM = frozenset({MessageType.PROP, MessageType.READ_INDEX})

ROLE_NAMES = {
    Role.FOLLOWER: "StateFollower",
    Role.CANDIDATE: "StateCandidate",
    Role.LEADER: "StateLeader",
    Role.PRE_CANDIDATE: "StatePreCandidate",
}


def payload_size(entries: Sequence[Entry]) -> int:
    """The size of the data in `entries`, in bytes."""
    size = 0
    for entry in entries:
        size += entry.size - ENTRY_OVERHEAD
    return size


@define(slots=True, kw_only=True)
class Raft:
    """
    The whole Raft state of one member, on which the functions of this package operate.

    @ivar leader: the leader of this term, if known.
    @ivar transferee: the member to which this leader is transferring leadership.
    @ivar pending_conf_index: no membership change is accepted until the entry at this
        index is applied.
    @ivar term_start: the index of the first entry of the last term that this node led.
    @ivar uncommitted_size: bytes of data that this leader has accepted and not yet
        applied; an estimate.
    @ivar election_elapsed: ticks since the leader was last heard from, or since the
        member's own campaign began; on a leader, since its last quorum check.
    """

    id: int
    config: Config
    log: RaftLog
    tracker: Tracker
    read_only: ReadOnly
    logger: RaftLogger
    term: int = 0
    vote: int = NO_NODE
    role: Role = Role.FOLLOWER
    leader: int = NO_NODE
    is_learner: bool = False
    transferee: int = NO_NODE
    pending_conf_index: int = 0
    term_start: int = 0
    uncommitted_size: int = 0
    election_elapsed: int = 0
    heartbeat_elapsed: int = 0
    randomized_election_timeout: int = 0
    messages: list[Message] = field(factory=list)
    messages_after_append: list[Message] = field(factory=list)
    read_states: list[ReadState] = field(factory=list)

    def soft_state(self) -> SoftState:
        """The known leader and the member's role, which are not stored on disk."""
        return SoftState(self.leader, self.role)

    def hard_state(self) -> HardState:
        """The term, vote and commit index, which the member stores on disk."""
        return HardState(self.term, self.vote, self.log.committed)

    @property
    def promotable(self) -> bool:
        """Whether the member may campaign: a voter, with no snapshot in progress."""
        progress = self.tracker.progress.get(self.id)
        return (
            progress is not None
            and not progress.is_learner
            and not self.log.has_unstable_snapshot()
        )

    @property
    def in_lease(self) -> bool:
        """
        Whether the member heard from a leader so recently that it ignores vote
        requests.
        """
        return (
            self.config.check_quorum
            and self.leader != NO_NODE
            and self.election_elapsed < self.config.election_tick
        )

    # Sending and appending.

    def send(self, message: Message) -> None:
        """
        Queue `message` for sending.  A vote or an acknowledgement is held back until
        the data that it depends on is durable.
        """
        kind = message.type
        if message.from_ == NO_NODE:
            message.from_ = self.id
        if kind in _CARRY_TERM:
            assert message.term != 0, f"{kind.name} without a term"
        else:
            assert message.term == 0, f"{kind.name} with a term"
            if kind not in _NO_TERM:
                message.term = self.term
        if kind in _AFTER_APPEND:
            self.messages_after_append.append(message)
        else:
            assert message.to != self.id, f"{kind.name} sent to itself"
            self.messages.append(message)

    def append_entries(self, entries: Sequence[Entry]) -> bool:
        """
        Append this leader's new `entries`, setting their terms and indexes.

        @return: False if they were refused, because too much is uncommitted.
        """
        if not self._take_in(payload_size(entries)):
            self.logger.warning(
                "leader %d drops a proposal: %d bytes already wait to be committed,"
                " and the limit is %d",
                self.id,
                self.uncommitted_size,
                self.config.max_uncommitted_entries_size,
            )
            return False
        index = self.log.last_index()
        for entry in entries:
            index += 1
            entry.term = self.term
            entry.index = index
            entry.encoded = None  # any cached form has another index
        self.log.append(entries)
        self.send(Message(MessageType.APP_RESP, to=self.id, index=index))
        return True

    def _take_in(self, size: int) -> bool:
        limit = self.config.max_uncommitted_entries_size
        # Always accept an empty entry, and the first entry of any size: the limit must
        # not keep a leader from leading, nor block a large value forever.
        if (
            limit
            and size > 0
            and self.uncommitted_size > 0
            and self.uncommitted_size + size > limit
        ):
            return False
        self.uncommitted_size += size
        return True

    def give_back(self, size: int) -> None:
        """
        Subtract `size` bytes of applied data from `uncommitted_size`, so that the
        leader can accept more proposals.
        """
        self.uncommitted_size = max(0, self.uncommitted_size - size)

    # Roles.

    def reset_election_timeout(self) -> None:
        """Choose a new random election timeout (paper, section 5.2)."""
        ticks = self.config.election_tick
        self.randomized_election_timeout = ticks + self.config.random.randrange(ticks)

    def _reset(self, term: int) -> None:
        if self.term != term:
            assert term > self.term, f"term {term} after term {self.term}"
            self.term = term
            self.vote = NO_NODE
        self.leader = NO_NODE
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.reset_election_timeout()
        self.transferee = NO_NODE
        self.tracker.votes.clear()
        self.tracker.reset_progress(self.id, self.log.last_index())
        self.pending_conf_index = 0
        self.uncommitted_size = 0
        self.read_only.reset(term)

    def become_follower(self, term: int, leader: int) -> None:
        """
        Become a follower of `leader` in `term`; `NO_NODE` means that no leader is
        known.
        """
        self._reset(term)
        self.leader = leader
        self.role = Role.FOLLOWER
        self.logger.debug("member %d is a follower in term %d", self.id, self.term)

    def become_candidate(self) -> None:
        """Start an election in a new term, with the member's own vote."""
        assert self.role is not Role.LEADER, "a leader became candidate"
        self._reset(self.term + 1)
        self.vote = self.id
        self.role = Role.CANDIDATE
        self.logger.debug(
            "member %d opens term %d and asks for votes", self.id, self.term
        )

    def become_pre_candidate(self) -> None:
        """Start a pre-vote; term and vote do not change."""
        assert self.role is not Role.LEADER, "a leader became pre-candidate"
        self.tracker.votes.clear()
        self.leader = NO_NODE
        self.role = Role.PRE_CANDIDATE
        self.logger.debug(
            "member %d checks whether it could win term %d", self.id, self.term + 1
        )

    def become_leader(self) -> None:
        """
        Become the leader of the current term, and append the term's first entry.
        """
        assert self.role is not Role.FOLLOWER, "a follower became leader"
        self._reset(self.term)
        self.leader = self.id
        self.role = Role.LEADER
        progress = self.tracker.progress[self.id]
        progress.become_replicate()
        progress.recent_active = True
        # The log may already have a membership change: accept no other until all
        # current entries are applied.
        self.pending_conf_index = self.log.last_index()
        data = self.config.first_entry_data(self.log.last_index())
        self.append_entries([Entry(0, 0, data=data)])
        self.term_start = self.log.last_index()
        self.logger.debug(
            "member %d has won the election of term %d", self.id, self.term
        )
