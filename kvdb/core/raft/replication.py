"""
Replication of the leader's log to the other members (paper, section 5.3).

Each member is sent what its `Progress` requires: entries, or a snapshot if they are
compacted.  Heartbeats keep followers from starting elections.  An entry of the leader's
own term is committed once a quorum has it.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvdb.core.raft.messages import Entry, Message, MessageType
from kvdb.core.raft.progress import Progress, ProgressState
from kvdb.core.raft.raft import Raft, payload_size
from kvdb.core.raft.storage import (
    LogCompacted,
    LogUnavailable,
    SnapshotTemporarilyUnavailable,
)


def send_append(raft: Raft, to: int, *, send_if_empty: bool = True) -> bool:
    """
    Send `to` the entries that it lacks, or a snapshot; return whether anything was
    sent.

    @param send_if_empty: also send a message without entries, to update the commit
        index or to probe.
    """
    progress = raft.tracker.progress[to]
    if progress.paused:
        return False
    if not send_if_empty and progress.next > raft.log.last_index():
        return False  # a shortcut: there are no entries to send
    previous = progress.next - 1
    entries: Sequence[Entry] = ()
    try:
        previous_term = raft.log.term(previous)
        if progress.state is ProgressState.PROBE and raft.config.max_size_per_probe:
            entries = _entries_of_probe(raft, progress)
        # With a full window, send only empty messages: their responses get a member
        # going again whose entries were lost.
        elif not (
            progress.state is ProgressState.REPLICATE and progress.inflights.full
        ):
            entries = raft.log.entries(progress.next, raft.config.max_size_per_msg)
    except (LogCompacted, LogUnavailable):
        return _send_snapshot(raft, to, progress)
    if not entries and not send_if_empty:
        return False
    raft.send(
        Message(
            MessageType.APP,
            to=to,
            index=previous,
            log_term=previous_term,
            entries=entries,
            commit=raft.log.committed,
        )
    )
    size = payload_size(entries) if entries and raft.config.max_inflight_bytes else 0
    progress.sent_entries(len(entries), size)
    if progress.state is ProgressState.PROBE and progress.next <= raft.log.last_index():
        progress.append_paused = True  # also if the entries were too long for a probe
    progress.sent_commit = raft.log.committed
    return True


def _entries_of_probe(raft: Raft, progress: Progress) -> Sequence[Entry]:
    """
    The entries for an append that probes a member's log: none if the first is too long.
    The response to an empty probe shows just as well where the logs match.
    """
    limit = min(raft.config.max_size_per_probe, raft.config.max_size_per_msg)
    entries = raft.log.entries(progress.next, limit)
    is_too_long = entries and entries[0].size > raft.config.max_size_per_probe
    return () if is_too_long else entries


def _send_snapshot(raft: Raft, to: int, progress: Progress) -> bool:
    if not progress.recent_active:
        raft.logger.debug(
            "leader %d holds back a snapshot until member %d responds again",
            raft.id,
            to,
        )
        return False
    try:
        snapshot = raft.log.snapshot()
    except SnapshotTemporarilyUnavailable:
        raft.logger.debug(
            "leader %d has no snapshot ready for member %d, and will try again",
            raft.id,
            to,
        )
        return False
    assert snapshot.index > 0, "a snapshot to send must cover at least one entry"
    raft.logger.debug(
        "leader %d sends member %d a snapshot up to index %d in place of entries: its"
        " log starts at index %d",
        raft.id,
        to,
        snapshot.index,
        raft.log.first_index(),
    )
    progress.become_snapshot(snapshot.index)
    raft.send(Message(MessageType.SNAP, to=to, snapshot=snapshot))
    return True


def broadcast_append(raft: Raft) -> None:
    """Send every other member the entries that it lacks."""
    for node in raft.tracker.progress:
        if node != raft.id:
            send_append(raft, node)


def broadcast_heartbeat(raft: Raft, context: bytes) -> None:
    """
    Send a heartbeat to every other member.

    @param context: what the members echo to confirm the pending reads, or empty.
    """
    for node in raft.tracker.progress:
        if node != raft.id:
            send_heartbeat(raft, node, context)


def send_heartbeat(raft: Raft, to: int, context: bytes) -> None:
    """
    Send a heartbeat to the member `to`.

    @param context: what the member echoes to confirm the pending reads, or empty.
    """
    progress = raft.tracker.progress[to]
    # Never more than the member is known to have: a follower commits up to this
    # index (paper, section 5.3), and its log may end in entries of another leader.
    commit = min(progress.match, raft.log.committed)
    raft.send(Message(MessageType.HEARTBEAT, to=to, commit=commit, context=context))
    progress.sent_commit = commit


def maybe_commit(raft: Raft) -> bool:
    """
    Commit the entries that a majority has stored; return whether the commit index
    advanced.
    """
    return raft.log.maybe_commit(raft.tracker.committed(), raft.term)


def send_timeout_now(raft: Raft, to: int) -> None:
    """
    Ask member `to` to campaign at once, to complete a leadership transfer (thesis,
    section 3.10).
    """
    raft.send(Message(MessageType.TIMEOUT_NOW, to=to))
