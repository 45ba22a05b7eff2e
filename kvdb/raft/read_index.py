"""
How a leader answers requests for the read index (thesis, section 6.4).

    request --> postponed ------------> pending -------------> answered
                until the first commit  until a quorum echoes
                of the term             the request's number

`kvdb.raft.readonly` has the two queues and the numbers.

Rules: no request is answered before the leader has committed an entry of its term, even
if it is the only voter.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvdb.raft.messages import NO_NODE, Message, MessageType, ReadState
from kvdb.raft.raft import Raft
from kvdb.raft.readonly import ReadOnlyOption
from kvdb.raft.replication import broadcast_heartbeat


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
    else:
        _confirm(raft, (message,))


def release_postponed_reads(raft: Raft) -> None:
    """
    Start confirming the read requests that waited for the leader's first commit in its
    term.
    """
    postponed = raft.read_only.postponed
    if postponed:
        raft.read_only.postponed = []
        _confirm(raft, postponed)


def answer_confirmed_reads(raft: Raft) -> None:
    """
    Respond to the read requests for which a majority has confirmed this member's
    leadership.
    """
    for request in raft.read_only.take_confirmed(raft.tracker.configuration):
        _answer(raft, request.message, request.index)


def _confirm(raft: Raft, messages: Iterable[Message]) -> None:
    committed = raft.log.committed
    # A leader that was removed is not the one voter that remains, and has to ask it.
    alone = raft.tracker.is_singleton and raft.id in raft.tracker.configuration.incoming
    if alone or raft.read_only.option is ReadOnlyOption.LEASE_BASED:
        for message in messages:
            _answer(raft, message, committed)
        return
    queued = False
    for message in messages:
        queued |= raft.read_only.add(raft.id, committed, message)
    if queued:
        broadcast_heartbeat(raft, raft.read_only.heartbeat_context())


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
