"""
Message handling for candidates and pre-candidates: count votes, or follow the leader of
this term.

Rule: a candidate becomes leader only after its own vote is counted, which happens once
that vote is durable (`kvdb.core.raft.raft`), even if the other votes already form a
majority.  Otherwise a power failure could erase its term and vote; it could then win
the same term again, and give an index another entry of the same term.
"""

from __future__ import annotations

from kvdb.core.raft.config import ProposalDropped
from kvdb.core.raft.election import Campaign, poll, start_campaign
from kvdb.core.raft.follower import handle_append, handle_heartbeat, handle_snapshot
from kvdb.core.raft.messages import NO_NODE, Message, MessageType, Role
from kvdb.core.raft.quorum import VoteResult
from kvdb.core.raft.raft import Raft
from kvdb.core.raft.replication import broadcast_append

_FROM_LEADER = {
    MessageType.APP: handle_append,
    MessageType.HEARTBEAT: handle_heartbeat,
    MessageType.SNAP: handle_snapshot,
}


def step_candidate(raft: Raft, message: Message) -> None:
    """
    Handle a message on a candidate or pre-candidate.  The message is of the current
    term, or local.
    """
    kind = message.type
    awaited = (
        MessageType.PRE_VOTE_RESP
        if raft.role is Role.PRE_CANDIDATE
        else MessageType.VOTE_RESP
    )
    if kind in _FROM_LEADER:
        # Another member has won this term.
        raft.become_follower(message.term, message.from_)
        _FROM_LEADER[kind](raft, message)
    elif kind is awaited:
        _count(raft, message)
    elif kind is MessageType.PROP:
        raft.logger.debug(
            "member %d drops a proposal: an election is in progress in term %d",
            raft.id,
            raft.term,
        )
        raise ProposalDropped
    elif kind is MessageType.TIMEOUT_NOW:
        raft.logger.debug(
            "member %d is already campaigning, so it ignores the leadership transfer"
            " from member %d",
            raft.id,
            message.from_,
        )


def _count(raft: Raft, message: Message) -> None:
    result = poll(raft, message.from_, message.type, not message.reject)
    if result is VoteResult.WON:
        if raft.role is Role.PRE_CANDIDATE:
            start_campaign(raft, Campaign.ELECTION)
        elif raft.id in raft.tracker.votes:
            raft.become_leader()
            broadcast_append(raft)
    elif result is VoteResult.LOST:
        # Keep the current term: a pre-vote response may carry the next one.
        raft.become_follower(raft.term, NO_NODE)
