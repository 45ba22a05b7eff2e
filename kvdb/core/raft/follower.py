"""
Message handling for followers, and for candidates that hear from a leader.

A follower accepts entries, heartbeats and snapshots from the leader, and forwards to it
requests that only a leader can handle.

Rule: a leader's log contains all committed entries.  If a leader has a different entry
at a committed index, that index is not acknowledged: `CommittedConflict` is raised, and
the member must stop.
"""

from __future__ import annotations

from kvdb.core.raft.confchange import restore as restore_configuration
from kvdb.core.raft.config import ProposalDropped
from kvdb.core.raft.election import Campaign, hup
from kvdb.core.raft.membership import switch_to
from kvdb.core.raft.messages import (
    NO_NODE,
    Message,
    MessageType,
    ReadState,
    Role,
    Snapshot,
)
from kvdb.core.raft.raft import Raft
from kvdb.core.raft.readonly import ReadOnlyOption


def step_follower(raft: Raft, message: Message) -> None:
    """Handle a message on a follower.  The message is of the current term, or local."""
    kind = message.type
    if kind is MessageType.APP:
        _hear_leader(raft, message)
        handle_append(raft, message)
    elif kind is MessageType.HEARTBEAT:
        _hear_leader(raft, message)
        handle_heartbeat(raft, message)
    elif kind is MessageType.SNAP:
        _hear_leader(raft, message)
        handle_snapshot(raft, message)
    elif kind is MessageType.PROP:
        _forward_proposal(raft, message)
    elif kind is MessageType.TRANSFER_LEADER:
        _forward(raft, message, "a request to transfer leadership")
    elif kind is MessageType.READ_INDEX:
        _forward(raft, message, "a request for a read barrier")
    elif kind is MessageType.READ_INDEX_RESP:
        raft.read_states.append(ReadState(message.index, message.context))
    elif kind is MessageType.FORGET_LEADER:
        _forget_leader(raft)
    elif kind is MessageType.TIMEOUT_NOW:
        raft.logger.debug(
            "member %d campaigns at once, because leader %d is handing over to it",
            raft.id,
            message.from_,
        )
        # No pre-vote: the leader requested this election.
        hup(raft, Campaign.TRANSFER)


def _hear_leader(raft: Raft, message: Message) -> None:
    raft.election_elapsed = 0
    raft.leader = message.from_


def _forward_proposal(raft: Raft, message: Message) -> None:
    if raft.leader == NO_NODE:
        raft.logger.debug(
            "member %d drops a proposal: it knows no leader to forward it to", raft.id
        )
        raise ProposalDropped
    if raft.config.disable_proposal_forwarding:
        raft.logger.debug(
            "member %d drops a proposal: forwarding is turned off, and member %d leads",
            raft.id,
            raft.leader,
        )
        raise ProposalDropped
    message.to = raft.leader
    raft.send(message)


def _forward(raft: Raft, message: Message, what: str) -> None:
    if raft.leader == NO_NODE:
        raft.logger.debug(
            "member %d drops %s: it knows no leader to forward it to", raft.id, what
        )
        return
    message.to = raft.leader
    message.term = 0
    raft.send(message)


def _forget_leader(raft: Raft) -> None:
    if raft.read_only.option is ReadOnlyOption.LEASE_BASED:
        # A lease requires that followers remember the leader until it expires.
        raft.logger.error(
            "member %d must keep following its leader: lease-based reads depend on"
            " that",
            raft.id,
        )
        return
    if raft.leader != NO_NODE:
        raft.logger.debug(
            "member %d no longer counts on member %d as the leader of term %d",
            raft.id,
            raft.leader,
            raft.term,
        )
        raft.leader = NO_NODE


def handle_append(raft: Raft, message: Message) -> None:
    """Append a leader's entries, or reject them and say where the logs may match."""
    log = raft.log
    to = message.from_
    if message.index < log.committed:
        # An old message: its entries are already committed here, unless they differ.
        log.check_committed(message.index, message.log_term)
        repeated = message.entries[: log.committed - message.index]
        for entry in repeated:
            log.check_committed(entry.index, entry.term)
        log.check_held(repeated)
        raft.send(Message(MessageType.APP_RESP, to=to, index=log.committed))
        return
    last = log.maybe_append(
        message.index, message.log_term, message.entries, message.commit
    )
    if last is not None:
        raft.send(Message(MessageType.APP_RESP, to=to, index=last))
        return
    log.check_committed(message.index, message.log_term)
    raft.logger.debug(
        "member %d refuses entries from leader %d: they follow index %d of term %d,"
        " which its log does not have",
        raft.id,
        to,
        message.index,
        message.log_term,
    )
    # Do not step back one index at a time (paper, section 5.3, end): entries with a
    # higher term than the leader's at this index cannot be in its log, so skip them
    # all.
    hint, hint_term = log.find_conflict_by_term(
        min(message.index, log.last_index()), message.log_term
    )
    raft.send(
        Message(
            MessageType.APP_RESP,
            to=to,
            index=message.index,
            reject=True,
            reject_hint=hint,
            log_term=hint_term,
        )
    )


def handle_heartbeat(raft: Raft, message: Message) -> None:
    """
    Advance the commit index to that of a leader's heartbeat, and respond to the leader.
    """
    raft.log.commit_to(message.commit)
    raft.send(
        Message(MessageType.HEARTBEAT_RESP, to=message.from_, context=message.context)
    )


def handle_snapshot(raft: Raft, message: Message) -> None:
    """Replace the log by a snapshot, if the snapshot is ahead of it."""
    snapshot = message.snapshot or Snapshot()
    raft.log.check_committed(snapshot.index, snapshot.term)
    if message.index:
        # This is where the leader's term began.  A leader that has lost committed
        # entries began it among them, which the snapshot's last entry does not show.
        raft.log.check_committed(message.index, message.term)
    restored = restore(raft, snapshot)
    raft.logger.debug(
        "member %d %s the snapshot up to index %d from leader %d; its commit index is"
        " now %d",
        raft.id,
        "accepts" if restored else "does not use",
        snapshot.index,
        message.from_,
        raft.log.committed,
    )
    index = raft.log.last_index() if restored else raft.log.committed
    raft.send(Message(MessageType.APP_RESP, to=message.from_, index=index))


def restore(raft: Raft, snapshot: Snapshot) -> bool:
    """
    Replace the member's log and membership by `snapshot`, unless the log already has
    its entries or the snapshot cannot be used.

    @return: whether the log and the membership were replaced.
    """
    log = raft.log
    if snapshot.index <= log.committed:
        return False
    if raft.role is not Role.FOLLOWER:
        raft.logger.warning(
            "member %d discards a snapshot and steps down: only a follower can"
            " install one. This is a bug in kvdb",
            raft.id,
        )
        raft.become_follower(raft.term + 1, NO_NODE)
        return False
    state = snapshot.conf_state
    if raft.id not in (*state.voters, *state.learners, *state.voters_outgoing):
        raft.logger.warning(
            "member %d discards the snapshot up to index %d, whose membership does"
            " not include it",
            raft.id,
            snapshot.index,
        )
        return False
    if log.matches(snapshot.index, snapshot.term):
        # The log already has all entries of the snapshot: only advance the commit
        # index.
        raft.logger.info(
            "member %d needs no snapshot: its log already has the entries up to index"
            " %d",
            raft.id,
            snapshot.index,
        )
        log.commit_to(snapshot.index)
        return False
    log.restore(snapshot)
    switch_to(raft, *restore_configuration(raft.tracker, log.last_index(), state))
    raft.logger.info(
        "member %d replaces its log with the leader's snapshot up to index %d of term"
        " %d",
        raft.id,
        snapshot.index,
        snapshot.term,
    )
    return True
