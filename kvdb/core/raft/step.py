"""
The two inputs of the state machine: messages, and ticks of the clock.

`step` applies the rules common to all roles (paper, section 5.1): a higher term makes
any member a follower, and a message of a lower term is stale.  Messages of the current
term are handled by the module of the role: `kvdb.core.raft.follower`,
`kvdb.core.raft.candidate`, `kvdb.core.raft.leader`.

The same inputs give the same outputs: no clock is read, and randomness comes from the
`Config`.
"""

from __future__ import annotations

from kvdb.core.raft.candidate import step_candidate
from kvdb.core.raft.confchange import restore
from kvdb.core.raft.config import (
    Config,
    ProposalDropped,
)
from kvdb.core.raft.election import (
    Campaign,
    handle_vote_request,
    hup,
    refuse_in_lease,
    reject_vote,
)
from kvdb.core.raft.follower import step_follower
from kvdb.core.raft.leader import step_leader
from kvdb.core.raft.log import RaftLog, entries_size
from kvdb.core.raft.membership import switch_to
from kvdb.core.raft.messages import (
    NO_NODE,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Role,
    Snapshot,
)
from kvdb.core.raft.raft import Raft, payload_size
from kvdb.core.raft.readonly import ReadOnly
from kvdb.core.raft.storage import LogReader
from kvdb.core.raft.tracker import Tracker

_ROLES = {
    Role.FOLLOWER: step_follower,
    Role.CANDIDATE: step_candidate,
    Role.PRE_CANDIDATE: step_candidate,
    Role.LEADER: step_leader,
}
_FROM_LEADER = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})
_VOTE_REQUESTS = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})


def new_raft(config: Config, storage: LogReader) -> Raft:
    """
    Create a member's Raft state from `storage`, as a follower that knows no leader.

    @raise ValueError: the settings are invalid or contradictory.
    """
    config.validate()
    hard_state, conf_state = storage.initial_state()
    limit = config.max_committed_size_per_ready or config.max_size_per_msg
    raft = Raft(
        id=config.id,
        config=config,
        log=RaftLog.open(storage, config.logger, limit),
        tracker=Tracker(config.max_inflight_msgs, config.max_inflight_bytes),
        read_only=ReadOnly(config.read_only_option),
        logger=config.logger,
    )
    switch_to(raft, *restore(raft.tracker, raft.log.last_index(), conf_state))
    _load(raft, hard_state)
    if config.applied > 0:
        raft.log.applied_to(config.applied, 0)
    raft.become_follower(raft.term, NO_NODE)
    log = raft.log
    raft.logger.info(
        "member %d starts in term %d; its log ends at index %d, is committed up to %d"
        " and applied up to %d",
        raft.id,
        raft.term,
        log.last_index(),
        log.committed,
        log.applied,
    )
    return raft


def _load(raft: Raft, hard_state: HardState) -> None:
    if hard_state == HardState():
        return
    log = raft.log
    assert log.committed <= hard_state.commit <= log.last_index(), (
        f"the stored commit index {hard_state.commit} lies outside the log, which"
        f" covers the indexes {log.committed} to {log.last_index()}"
    )
    log.committed = hard_state.commit
    raft.term = hard_state.term
    raft.vote = hard_state.vote


# Time.


def tick(raft: Raft) -> None:
    """
    Advance the core's logical clock by one tick, which may trigger a heartbeat or an
    election.
    """
    if raft.role is Role.LEADER:
        _tick_leader(raft)
        return
    raft.election_elapsed += 1
    if raft.promotable and raft.election_elapsed >= raft.randomized_election_timeout:
        raft.election_elapsed = 0
        step(raft, Message(MessageType.HUP, from_=raft.id))


def _tick_leader(raft: Raft) -> None:
    raft.heartbeat_elapsed += 1
    raft.election_elapsed += 1
    if raft.election_elapsed >= raft.config.election_tick:
        raft.election_elapsed = 0
        if raft.config.check_quorum:
            step(raft, Message(MessageType.CHECK_QUORUM, from_=raft.id))
        # A transfer that took this long has failed: accept proposals again.
        raft.transferee = NO_NODE
    if raft.role is not Role.LEADER:
        return
    if raft.heartbeat_elapsed >= raft.config.heartbeat_tick:
        raft.heartbeat_elapsed = 0
        step(raft, Message(MessageType.BEAT, from_=raft.id))


# Messages.


def step(raft: Raft, message: Message) -> None:
    """
    Handle a Raft message: compare its term with the member's, then dispatch by its type
    and the member's role.

    @raise ProposalDropped: the message was a proposal, and was not appended.
    """
    if message.term > raft.term:
        if not _meet_higher_term(raft, message):
            return
    elif message.term < raft.term and message.term != 0:
        _meet_lower_term(raft, message)
        return
    kind = message.type
    if kind is MessageType.HUP:
        before = Campaign.PRE_ELECTION if raft.config.pre_vote else Campaign.ELECTION
        hup(raft, before)
    elif kind is MessageType.STORAGE_APPEND_RESP:
        _appended(raft, message)
    elif kind is MessageType.STORAGE_APPLY_RESP:
        _applied(raft, message)
    elif kind in _VOTE_REQUESTS:
        handle_vote_request(raft, message)
    else:
        _ROLES[raft.role](raft, message)


def _meet_higher_term(raft: Raft, message: Message) -> bool:
    """
    Handle a message's term that is higher than the member's, usually by becoming a
    follower; return whether to process the message further.
    """
    kind = message.type
    if kind in _VOTE_REQUESTS and refuse_in_lease(raft, message):
        return False
    if kind is MessageType.PRE_VOTE:
        return True  # its term has not begun
    if kind is MessageType.PRE_VOTE_RESP and not message.reject:
        return True  # has the term of the request
    raft.logger.debug(
        "member %d leaves term %d: member %d is already in term %d (%s)",
        raft.id,
        raft.term,
        message.from_,
        message.term,
        kind.name,
    )
    leader = message.from_ if kind in _FROM_LEADER else NO_NODE
    raft.become_follower(message.term, leader)
    return True


def _meet_lower_term(raft: Raft, message: Message) -> None:
    kind = message.type
    config = raft.config
    if (config.check_quorum or config.pre_vote) and kind in (
        MessageType.HEARTBEAT,
        MessageType.APP,
    ):
        # With these options, a member that was partitioned cannot win an election by
        # its higher term, and the leader would never learn of that term.  Respond, so
        # that the leader steps down and both can continue.
        raft.send(Message(MessageType.APP_RESP, to=message.from_))
    elif kind is MessageType.PRE_VOTE:
        # Reject it, so that the sender learns the term: otherwise two members could
        # wait for each other.
        reject_vote(raft, message)
    elif kind is MessageType.STORAGE_APPEND_RESP:
        # The entry may have been replaced since by one of another term; a snapshot has
        # not.
        if message.index != 0:
            raft.logger.debug(
                "member %d does not count a log write of term %d as durable: its"
                " entries may have been replaced by term %d",
                raft.id,
                message.term,
                raft.term,
            )
        if message.snapshot is not None:
            _snapshot_applied(raft, message.snapshot)
    else:
        raft.logger.debug(
            "member %d, in term %d, discards an outdated %s that member %d sent in"
            " term %d",
            raft.id,
            raft.term,
            kind.name,
            message.from_,
            message.term,
        )


# Responses of the local threads.


def _appended(raft: Raft, message: Message) -> None:
    if message.index != 0:
        raft.log.unstable.stable_to(message.index, message.log_term)
    if message.snapshot is not None:
        _snapshot_applied(raft, message.snapshot)


def _snapshot_applied(raft: Raft, snapshot: Snapshot) -> None:
    raft.log.unstable.stable_snapshot_to(snapshot.index)
    _applied_to(raft, snapshot.index, 0)


def _applied(raft: Raft, message: Message) -> None:
    if message.entries:
        entries = message.entries
        _applied_to(raft, entries[-1].index, entries_size(entries))
        raft.give_back(payload_size(entries))


def _applied_to(raft: Raft, index: int, size: int) -> None:
    index = max(index, raft.log.applied)
    raft.log.applied_to(index, size)
    configuration = raft.tracker.configuration
    if (
        configuration.auto_leave
        and raft.role is Role.LEADER
        and index >= raft.pending_conf_index
    ):
        _leave_joint(raft)


def _leave_joint(raft: Raft) -> None:
    """
    Propose to leave the joint configuration; a dropped proposal is retried when the
    next entries are applied.
    """
    entry = Entry(0, 0, EntryType.CONF_CHANGE_V2)
    message = Message(MessageType.PROP, from_=raft.id, entries=[entry])
    try:
        step(raft, message)
    except ProposalDropped:
        raft.logger.debug(
            "leader %d cannot complete the membership change yet, and will try again",
            raft.id,
        )
    else:
        raft.logger.info(
            "leader %d proposes to complete the membership change, so that only the"
            " new voters count",
            raft.id,
        )
