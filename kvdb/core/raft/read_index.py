"""
How a leader answers requests for the read index (thesis, section 6.4).

    request --> postponed ------------> pending -------------> answered
                until the first commit  until a quorum echoes
                of the term             the request's number

`kvdb.core.raft.readonly` has the two queues and the numbers.

A member is a I{witness} of a read if the leader knows that it was in the leader's term
at some moment after the read began.  The leader is one, and so is a member that has
echoed a later heartbeat.  With `Config.minimal_read_quorum`, so is the sender of the
request, and heartbeats go to only as many voters as the quorum still lacks: the fastest
since the last regular heartbeat, or all if a read is overdue.

A read is safe once a majority of the voters are witnesses.  The proof needs no clock,
only disks that keep what they have synced.  Let the leader's term be T, and let the
read begin at time t:

1. Terms never decrease, and are durable before a vote is sent or counted, also with
   `--sync-interval`.  So no witness had voted in a term above T by t.
2. Two majorities share a voter, so no term above T had a leader by t.  A transfer of
   leadership is an election like any other.
3. Every write that completed before t was thus committed in T or earlier.  The leader
   takes the read index after t, and after a commit in T, so the index covers them all.
   The writes of a later leader are concurrent with the read.

Reads join a batch only before its first request is sent, so each attempt proves its
sender's term for all of them.  A former leader forwards a request unchanged, and does
not become a witness.  A context names the batch and the process, so a late reply
matches no other read, even after a restart.

Witnesses are a set, which is counted against the voters that the leader has when it
answers.  A leader that is removed or demoted steps down, or no longer counts itself.
Step 2 also holds if a candidate has another membership.  A leader appends a change only
after it has applied the previous one, and nobody campaigns with a committed change
still to apply, so a candidate is at most one change ahead.  One that is two behind
lacks a committed entry, and cannot win.  The majorities before and after one change
share a voter, and a joint membership needs a majority of both of its halves.

The simulator's observer checks steps 2 and 3 for every reply.

Rules:

* no request is answered before the leader has committed an entry of its term, even if
  it is the only voter;
* a request vouches for its sender only if it names the leader's term, and only for its
  own reads: it may have been delayed, so other reads may have begun after it was sent;
* the choice of the members to ask affects only how soon a read is confirmed.  Whether
  it is confirmed depends on the responses alone.
"""

from __future__ import annotations

from kvdb.core.raft.messages import NO_NODE, Message, MessageType, ReadState
from kvdb.core.raft.raft import Raft
from kvdb.core.raft.readonly import ReadOnlyOption
from kvdb.core.raft.replication import broadcast_heartbeat, send_heartbeat


def handle_read_index(raft: Raft, message: Message) -> None:
    """
    Handle a request for the read index on the leader, whether local or forwarded by a
    follower.
    """
    if not raft.log.matches(raft.log.committed, raft.term):
        # The commit index may lag behind what an earlier leader committed, until an
        # entry of this term is committed.  That leader may be this member before a
        # restart, as the only voter: the commit index is written only occasionally.
        raft.read_only.postpone(message)
    elif (witnesses := _answer_or_queue(raft, message)) is not None:
        _ask_for_quorum(raft, witnesses)


def release_postponed_reads(raft: Raft) -> None:
    """
    Start confirming the read requests that waited for the leader's first commit in its
    term.
    """
    postponed = raft.read_only.postponed
    if postponed:
        raft.read_only.postponed = []
        for message in postponed:
            _answer_or_queue(raft, message)
        if raft.read_only.pending:
            _ask_all(raft)


def answer_confirmed_reads(raft: Raft) -> None:
    """
    Respond to the read requests for which a majority has confirmed this member's
    leadership.
    """
    for request in raft.read_only.take_confirmed(raft.tracker.configuration):
        _answer(raft, request.message, request.index)


def beat(raft: Raft) -> None:
    """
    Send every member a heartbeat, which also asks it to confirm all pending reads.  The
    next reads find out again which members respond fastest.
    """
    raft.read_only.restart_ranking()
    _ask_all(raft)


def check_overdue_reads(raft: Raft) -> None:
    """
    Ask all members to confirm the pending reads, if the few that were asked have kept
    one waiting since the previous call.
    """
    if raft.read_only.check_overdue():
        beat(raft)


def _answer_or_queue(raft: Raft, message: Message) -> set[int] | None:
    """
    Answer a request for the read index if that needs no heartbeat, or else queue it.

    @return: the members that already count toward the quorum of a queued request; None
        if the request was answered, or dropped because the queue is full.
    """
    committed = raft.log.committed
    witnesses = {raft.id}
    # A request carries its sender's term in `log_term`.
    if raft.config.minimal_read_quorum and message.log_term == raft.term:
        witnesses.add(message.from_)
    is_confirmed = raft.tracker.configuration.is_quorum(witnesses)
    if is_confirmed or raft.read_only.option is ReadOnlyOption.LEASE_BASED:
        _answer(raft, message, committed)
        return None
    return witnesses if raft.read_only.add(committed, message, witnesses) else None


def _ask_for_quorum(raft: Raft, witnesses: set[int]) -> None:
    """
    Send a heartbeat to the fastest voters that form a quorum with `witnesses`, or to
    all members if too few are known to respond.
    """
    if raft.config.minimal_read_quorum:
        configuration = raft.tracker.configuration
        quorum = set(witnesses)
        for node in raft.read_only.fastest:
            if node in configuration.incoming or node in configuration.outgoing:
                quorum.add(node)
            if configuration.is_quorum(quorum):
                context = raft.read_only.heartbeat_context()
                for voter in sorted(quorum - witnesses):
                    send_heartbeat(raft, voter, context)
                return
    _ask_all(raft)


def _ask_all(raft: Raft) -> None:
    broadcast_heartbeat(raft, raft.read_only.heartbeat_context())
    raft.read_only.note_sent_to_all()


def _answer(raft: Raft, message: Message, index: int) -> None:
    if message.from_ in (NO_NODE, raft.id):
        raft.read_states.append(ReadState(index, message.context))
        return
    raft.send(
        Message(
            MessageType.READ_INDEX_RESP,
            to=message.from_,
            index=index,
            context=message.context,
        )
    )
