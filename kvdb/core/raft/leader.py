"""
Message handling for leaders: proposals, replication, leadership transfer.  Reads are
handled in `kvdb.core.raft.read_index`.
"""

from __future__ import annotations

from kvdb.core.raft.confchange import (
    as_v2,
    decode_conf_change,
    describe_conf_change,
)
from kvdb.core.raft.config import ProposalDropped
from kvdb.core.raft.messages import (
    NO_NODE,
    Entry,
    EntryType,
    Message,
    MessageType,
)
from kvdb.core.raft.progress import Progress, ProgressState
from kvdb.core.raft.raft import Raft
from kvdb.core.raft.read_index import (
    answer_confirmed_reads,
    beat,
    handle_read_index,
    release_postponed_reads,
)
from kvdb.core.raft.replication import (
    broadcast_append,
    maybe_commit,
    send_append,
    send_timeout_now,
)


def step_leader(raft: Raft, message: Message) -> None:
    """Handle a message on a leader.  The message is of the current term, or local."""
    kind = message.type
    if kind in _OWN:
        _OWN[kind](raft, message)
        return
    about_member = _ABOUT_MEMBER.get(kind)
    if about_member is None:
        return
    progress = raft.tracker.progress.get(message.from_)
    if progress is None:
        raft.logger.debug(
            "leader %d ignores a message about member %d, which is not in the cluster",
            raft.id,
            message.from_,
        )
        return
    about_member(raft, message, progress)


def _beat(raft: Raft, message: Message) -> None:
    beat(raft)


def _check_quorum(raft: Raft, message: Message) -> None:
    if not raft.tracker.quorum_active():
        raft.logger.warning(
            "member %d gives up leadership of term %d: it has not heard from a"
            " majority of the voters for an election timeout",
            raft.id,
            raft.term,
        )
        raft.become_follower(raft.term, NO_NODE)
    for node, progress in raft.tracker.progress.items():
        if node != raft.id:
            progress.recent_active = False


# Proposals.


def _propose(raft: Raft, message: Message) -> None:
    assert message.entries, "a proposal must contain at least one entry"
    if raft.id not in raft.tracker.progress:
        # Removed from the cluster: it leads only until another member is elected.
        raise ProposalDropped
    if raft.transferee != NO_NODE:
        raft.logger.debug(
            "leader %d drops a proposal while it hands over to member %d",
            raft.id,
            raft.transferee,
        )
        raise ProposalDropped
    entries = list(message.entries)
    next_index = raft.log.last_index() + 1
    for position, entry in enumerate(entries):
        if entry.type is EntryType.NORMAL:
            continue
        if _admit_conf_change(raft, entry):
            raft.pending_conf_index = next_index + position
        else:
            entries[position] = Entry(0, 0)
    if not raft.append_entries(entries):
        raise ProposalDropped
    broadcast_append(raft)


def _admit_conf_change(raft: Raft, entry: Entry) -> bool:
    """
    Whether a membership change may be appended now; if not, an empty entry is appended
    in its place.
    """
    change = decode_conf_change(entry)
    configuration = raft.tracker.configuration
    leaves = not as_v2(change).changes
    if raft.pending_conf_index > raft.log.applied:
        reason = f"it must first apply its log up to index {raft.pending_conf_index}"
    elif configuration.joint and not leaves:
        reason = "the previous change of voters is not complete"
    elif not configuration.joint and leaves:
        reason = "there is no change of voters to complete"
    else:
        return True
    if raft.config.disable_conf_change_validation:
        return True
    raft.logger.info(
        "leader %d refuses a membership change (%s): %s",
        raft.id,
        describe_conf_change(change),
        reason,
    )
    return False


# Responses of followers.


def _append_response(raft: Raft, message: Message, progress: Progress) -> None:
    progress.recent_active = True
    if message.reject:
        _append_rejected(raft, message, progress)
    elif message.index > raft.log.last_index():
        # The logs cannot match at an index that the leader does not have.
        raft.logger.error(
            "leader %d ignores member %d's acknowledgement of index %d: its own log"
            " ends at index %d",
            raft.id,
            message.from_,
            message.index,
            raft.log.last_index(),
        )
    elif progress.maybe_update(message.index) or (
        # A probe without new entries still shows where the logs match.
        progress.match == message.index and progress.state is ProgressState.PROBE
    ):
        _append_accepted(raft, message, progress)


def _append_rejected(raft: Raft, message: Message, progress: Progress) -> None:
    node = message.from_
    raft.logger.debug(
        "leader %d learns that member %d lacks its entry at index %d; their logs may"
        " agree up to index %d of term %d",
        raft.id,
        node,
        message.index,
        message.reject_hint,
        message.log_term,
    )
    probe = message.reject_hint
    if message.log_term > 0:
        # The follower has skipped entries that cannot be in this log.  Likewise skip
        # those that cannot be in the follower's log, which has no higher term than the
        # hint's up to there.
        probe, _ = raft.log.find_conflict_by_term(probe, message.log_term)
    if progress.maybe_decrease(message.index, probe):
        raft.logger.debug(
            "leader %d goes back to index %d for member %d",
            raft.id,
            progress.next,
            node,
        )
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        send_append(raft, node)


def _append_accepted(raft: Raft, message: Message, progress: Progress) -> None:
    node = message.from_
    if progress.state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT:
        if progress.match + 1 >= raft.log.first_index():
            # Caught up by a snapshot, of this leader or another: continue with the log.
            raft.logger.debug(
                "leader %d sends entries to member %d again, which has caught up to"
                " index %d",
                raft.id,
                node,
                progress.match,
            )
            progress.become_probe()
            progress.become_replicate()
    else:
        progress.inflights.free_to(message.index)
    if progress.match > raft.log.committed and maybe_commit(raft):
        release_postponed_reads(raft)
        broadcast_append(raft)
    elif node != raft.id and progress.can_bump_commit(raft.log.committed):
        send_append(raft, node)
    if node != raft.id:
        # The response freed space in the window: fill it.
        while send_append(raft, node, send_if_empty=False):
            pass
    if node == raft.transferee and progress.match == raft.log.last_index():
        raft.logger.debug(
            "leader %d asks member %d to campaign, now that it has the whole log",
            raft.id,
            node,
        )
        send_timeout_now(raft, node)


def _heartbeat_response(raft: Raft, message: Message, progress: Progress) -> None:
    progress.recent_active = True
    progress.append_paused = False
    if progress.match < raft.log.last_index() or progress.state is ProgressState.PROBE:
        send_append(raft, message.from_)
    if message.context and raft.read_only.record_echo(message.from_, message.context):
        answer_confirmed_reads(raft)


def _snapshot_status(raft: Raft, message: Message, progress: Progress) -> None:
    if progress.state is not ProgressState.SNAPSHOT:
        return
    if message.reject:
        progress.pending_snapshot = 0
        outcome = "could not deliver"
    else:
        outcome = "has delivered"
    progress.become_probe()
    raft.logger.debug(
        "leader %d %s its snapshot to member %d, and will next try entries from index"
        " %d",
        raft.id,
        outcome,
        message.from_,
        progress.next,
    )
    # Wait for the member's response, or the next heartbeat's, before the next append.
    progress.append_paused = True


def _unreachable(raft: Raft, message: Message, progress: Progress) -> None:
    if progress.state is ProgressState.REPLICATE:
        # Messages in flight may be lost.
        progress.become_probe()
    raft.logger.debug(
        "leader %d may have lost messages to member %d, whose log is confirmed up to"
        " index %d",
        raft.id,
        message.from_,
        progress.match,
    )


def _transfer_leader(raft: Raft, message: Message, progress: Progress) -> None:
    to = message.from_
    if progress.is_learner:
        raft.logger.debug(
            "leader %d cannot hand over to member %d, which has no vote", raft.id, to
        )
        return
    if raft.transferee == to:
        raft.logger.debug("leader %d is already handing over to member %d", raft.id, to)
        return
    if raft.transferee != NO_NODE:
        raft.logger.info(
            "leader %d cancels its handover to member %d", raft.id, raft.transferee
        )
        raft.transferee = NO_NODE
    if to == raft.id:
        raft.logger.debug(
            "leader %d was asked to hand over to itself, and keeps leading", raft.id
        )
        return
    raft.logger.info("leader %d hands over leadership to member %d", raft.id, to)
    # The transfer must complete within one election timeout.
    raft.election_elapsed = 0
    raft.transferee = to
    if progress.match == raft.log.last_index():
        send_timeout_now(raft, to)
        raft.logger.debug(
            "leader %d asks member %d to campaign, since it has the whole log",
            raft.id,
            to,
        )
    else:
        send_append(raft, to)


def _nothing(raft: Raft, message: Message) -> None:
    """Ignore a message that has no meaning for a leader."""


_OWN = {
    MessageType.BEAT: _beat,
    MessageType.CHECK_QUORUM: _check_quorum,
    MessageType.PROP: _propose,
    MessageType.READ_INDEX: handle_read_index,
    MessageType.FORGET_LEADER: _nothing,
}
_ABOUT_MEMBER = {
    MessageType.APP_RESP: _append_response,
    MessageType.HEARTBEAT_RESP: _heartbeat_response,
    MessageType.SNAP_STATUS: _snapshot_status,
    MessageType.UNREACHABLE: _unreachable,
    MessageType.TRANSFER_LEADER: _transfer_leader,
}
