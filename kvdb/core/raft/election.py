"""
Elections: requesting and granting votes (paper, section 5.2; thesis, section 9.6).

An election begins when the election timeout expires, with a pre-vote first if that is
enabled, or immediately when the leader transfers leadership.  The vote requests of a
transfer are marked, so that members that still hear from the leader respond too.
"""

from __future__ import annotations

import enum

from kvdb.core.raft.messages import (
    NO_NODE,
    EntryType,
    Message,
    MessageType,
    Role,
)
from kvdb.core.raft.quorum import VoteResult
from kvdb.core.raft.raft import Raft

TRANSFER_CONTEXT = b"CampaignTransfer"
"""
Marks the vote requests of a leadership transfer, which members consider even while they
hear from a leader.
"""

VOTE_NAMES = {
    MessageType.VOTE: "vote",
    MessageType.VOTE_RESP: "vote",
    MessageType.PRE_VOTE: "pre-vote",
    MessageType.PRE_VOTE_RESP: "pre-vote",
}
"""What the log calls the subject of each type of vote request and response."""

_SCAN_BYTES = 1 << 20
"""Bytes of log read at a time when searching for membership changes."""


class Campaign(enum.Enum):
    """How an election begins."""

    PRE_ELECTION = "pre-election"
    ELECTION = "election"
    TRANSFER = "transfer"


def response_type(request: MessageType) -> MessageType:
    """The type of the response to a vote request."""
    if request is MessageType.VOTE:
        return MessageType.VOTE_RESP
    return MessageType.PRE_VOTE_RESP


def hup(raft: Raft, campaign: Campaign) -> None:
    """
    Start a campaign, unless the member leads, may not become leader, or has a committed
    membership change to apply first.
    """
    if raft.role is Role.LEADER:
        raft.logger.debug("member %d leads, so it needs no election", raft.id)
        return
    if not raft.promotable:
        raft.logger.warning(
            "member %d holds no election: it is not a voter, or is installing a"
            " snapshot",
            raft.id,
        )
        return
    if _has_unapplied_conf_change(raft):
        # The configuration known here, and with it the quorum, may be outdated.
        raft.logger.warning(
            "member %d postpones its election until it has applied a committed"
            " membership change",
            raft.id,
        )
        return
    start_campaign(raft, campaign)


def _has_unapplied_conf_change(raft: Raft) -> bool:
    log = raft.log
    # The application reports a batch of entries only when it has applied all of them,
    # and may have compacted the first ones by then.
    low = max(log.applied + 1, log.first_index())
    while low <= log.committed:
        entries = log.slice(low, log.committed + 1, _SCAN_BYTES)
        if any(entry.type is not EntryType.NORMAL for entry in entries):
            return True
        low += len(entries)
    return False


def start_campaign(raft: Raft, campaign: Campaign) -> None:
    """
    Become a candidate or pre-candidate, and request the vote of every voter, including
    this member.
    """
    if campaign is Campaign.PRE_ELECTION:
        raft.become_pre_candidate()
        kind = MessageType.PRE_VOTE
        term = raft.term + 1  # the term of the election that would follow
    else:
        raft.become_candidate()
        kind = MessageType.VOTE
        term = raft.term
    context = TRANSFER_CONTEXT if campaign is Campaign.TRANSFER else b""
    last_index = raft.log.last_index()
    last_term = raft.log.last_term()
    for node in sorted(raft.tracker.configuration.voters):
        if node == raft.id:
            # Counted once it is durable, like every vote.
            raft.send(Message(response_type(kind), to=node, term=term))
            continue
        raft.logger.debug(
            "member %d asks member %d for a %s for term %d; its own log ends at index"
            " %d of term %d",
            raft.id,
            node,
            VOTE_NAMES[kind],
            term,
            last_index,
            last_term,
        )
        raft.send(
            Message(
                kind,
                to=node,
                term=term,
                index=last_index,
                log_term=last_term,
                context=context,
            )
        )


def refuse_in_lease(raft: Raft, message: Message) -> bool:
    """
    Whether to ignore a vote request of a higher term because a leader was heard from
    recently (paper, section 6, last paragraphs).
    """
    if message.context == TRANSFER_CONTEXT or not raft.in_lease:
        return False
    remaining = raft.config.election_tick - raft.election_elapsed
    raft.logger.debug(
        "member %d still hears from leader %d, so it ignores requests like member"
        " %d's for a %s for %d more ticks",
        raft.id,
        raft.leader,
        message.from_,
        VOTE_NAMES[message.type],
        remaining,
    )
    return True


def handle_vote_request(raft: Raft, message: Message) -> None:
    """Grant or reject a vote or a pre-vote."""
    can_vote = (
        raft.vote == message.from_
        or (raft.vote == NO_NODE and raft.leader == NO_NODE)
        or (message.type is MessageType.PRE_VOTE and message.term > raft.term)
    )
    if can_vote and raft.log.is_up_to_date(message.index, message.log_term):
        # With the candidate's term, which differs from this member's in a pre-vote.
        raft.send(
            Message(response_type(message.type), to=message.from_, term=message.term)
        )
        if message.type is MessageType.VOTE:
            raft.election_elapsed = 0
            raft.vote = message.from_
            raft.logger.info(
                "member %d votes for member %d as the leader of term %d",
                raft.id,
                message.from_,
                message.term,
            )
        else:
            raft.logger.debug(
                "member %d would vote for member %d in term %d",
                raft.id,
                message.from_,
                message.term,
            )
    else:
        reject_vote(raft, message)


def reject_vote(raft: Raft, message: Message) -> None:
    """Refuse a vote or pre-vote request.  The response carries this member's term."""
    raft.logger.debug(
        "member %d refuses member %d a %s for term %d. The candidate's log ends at"
        " index %d of term %d, and its own at index %d of term %d; it is in term %d,"
        " with leader %d and a vote for member %d (0 means none)",
        raft.id,
        message.from_,
        VOTE_NAMES[message.type],
        message.term,
        message.index,
        message.log_term,
        raft.log.last_index(),
        raft.log.last_term(),
        raft.term,
        raft.leader,
        raft.vote,
    )
    raft.send(
        Message(
            response_type(message.type),
            to=message.from_,
            term=raft.term,
            reject=True,
        )
    )


def poll(raft: Raft, node: int, kind: MessageType, granted: bool) -> VoteResult:
    """
    Count the vote of member `node`, and return whether the election is won, lost or
    pending.
    """
    raft.tracker.record_vote(node, granted)
    yes, no, result = raft.tracker.tally()
    raft.logger.debug(
        "member %d is %s the %s of member %d: %d in favour and %d against so far",
        raft.id,
        "granted" if granted else "refused",
        VOTE_NAMES[kind],
        node,
        yes,
        no,
    )
    return result
