"""
The interface of the Raft core: one member of a group, as a node drives it.

::

    node = RawNode(config, storage)
    node.tick(), node.step(message), node.propose([...])     # any inputs
    if node.has_ready():
        ready = node.ready()     # the work that results, see Ready
        ...                      # do it, in the given order
        node.advance()           # only without asynchronous storage writes

With asynchronous storage writes, nothing waits for the disk: `ready.messages` has a
message to `APPEND_THREAD` with the data to write, and one to `APPLY_THREAD` with the
entries to apply.  When the work of a message is done, its `responses` must be
delivered: those to this node through `RawNode.step`, the others over the network.  Each
thread does its work in the order of the requests.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, field

from kvdb.core.raft.confchange import Change
from kvdb.core.raft.config import Config, LocalMessage, PeerNotFound
from kvdb.core.raft.log import entries_size
from kvdb.core.raft.membership import apply_conf_change
from kvdb.core.raft.messages import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_NODE,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Ready,
    Role,
    SoftState,
)
from kvdb.core.raft.progress import ProgressState
from kvdb.core.raft.raft import Raft
from kvdb.core.raft.read_index import check_overdue_reads
from kvdb.core.raft.status import ProgressStatus, Status
from kvdb.core.raft.step import new_raft, step, tick
from kvdb.core.raft.storage import LogReader

_LOCAL = frozenset(
    {
        MessageType.HUP,
        MessageType.BEAT,
        MessageType.UNREACHABLE,
        MessageType.SNAP_STATUS,
        MessageType.CHECK_QUORUM,
        MessageType.STORAGE_APPEND,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY,
        MessageType.STORAGE_APPLY_RESP,
    }
)
_RESPONSES = frozenset(
    {
        MessageType.APP_RESP,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE_RESP,
        MessageType.HEARTBEAT_RESP,
        MessageType.READ_INDEX_RESP,
    }
)
_THREADS = (APPEND_THREAD, APPLY_THREAD)
_NO_HARD_STATE = HardState()


@define(slots=True, init=False)
class RawNode:
    """
    The interface to one member's Raft core.  The caller feeds in ticks, messages and
    proposals, and then does the work that `ready` returns: writing, sending and
    applying.
    """

    raft: Raft
    _sync: bool
    _soft_state: SoftState
    _hard_state: HardState
    _on_advance: list[Message] = field(factory=list)

    def __init__(self, config: Config, storage: LogReader) -> None:
        raft = new_raft(config, storage)
        self.__attrs_init__(
            raft,
            not config.async_storage_writes,
            raft.soft_state(),
            raft.hard_state(),
        )

    # Inputs.

    def tick(self) -> None:
        """
        Advance the core's logical clock by one tick, which may trigger a heartbeat or
        an election.
        """
        tick(self.raft)

    def campaign(self) -> None:
        """Start an election now."""
        step(self.raft, Message(MessageType.HUP))

    def propose(self, datas: Sequence[bytes]) -> None:
        """
        Propose one log entry for each of `datas`, in order.  Either all are accepted or
        none.

        @raise ProposalDropped: none was appended, and none will be.
        """
        self.propose_entries([Entry(0, 0, EntryType.NORMAL, data) for data in datas])

    def propose_entries(self, entries: Sequence[Entry]) -> None:
        """
        Propose `entries` for the log.  The leader sets their terms and indexes.

        @raise ProposalDropped: nothing was appended.
        """
        step(
            self.raft,
            Message(MessageType.PROP, from_=self.raft.id, entries=entries),
        )

    def step(self, message: Message) -> None:
        """
        Handle a message from another member or a local thread.

        @raise ProposalDropped: the message was a proposal, and was not appended.
        @raise PeerNotFound: the message is a response from a node that is not a member.
        @raise LocalMessage: only this node may send such a message.
        """
        from_thread = message.from_ in _THREADS
        if message.type in _LOCAL and not from_thread:
            raise LocalMessage
        if (
            message.type in _RESPONSES
            and not from_thread
            and message.from_ not in self.raft.tracker.progress
        ):
            raise PeerNotFound
        step(self.raft, message)

    def read_index(self, context: bytes) -> None:
        """
        Request a read barrier.  Once the leader has confirmed it, a `Ready` contains a
        `ReadState` with `context`.  That state is valid only for reads that began
        before this call, so later reads must use another context.
        """
        raft = self.raft
        request = Message(MessageType.READ_INDEX, context=context)
        if raft.config.minimal_read_quorum:
            # Not in `term`: a member that forwards the request clears that field, and a
            # leader of a later term would discard the request instead of answering it.
            request.log_term = raft.term
        step(raft, request)

    def check_overdue_reads(self) -> None:
        """
        On a leader, ask all members to confirm the reads that the few members asked so
        far have kept waiting since the previous call.  Without calls of this method,
        such reads wait for the next regular heartbeat.
        """
        check_overdue_reads(self.raft)

    def transfer_leadership(self, to: int) -> None:
        """
        Transfer leadership to member `to`, if that member is a voter and catches up in
        time.
        """
        step(self.raft, Message(MessageType.TRANSFER_LEADER, from_=to))

    def forget_leader(self) -> None:
        """
        Make a follower forget its leader until it hears from one again, so that it
        grants votes without waiting for a timeout.
        """
        step(self.raft, Message(MessageType.FORGET_LEADER))

    def step_down(self) -> None:
        """
        Become a follower if this member leads, for example because it cannot write its
        log.
        """
        if self.raft.role is Role.LEADER:
            self.raft.become_follower(self.raft.term, NO_NODE)

    def report_unreachable(self, node: int) -> None:
        """Report that messages recently sent to `node` may be lost."""
        step(self.raft, Message(MessageType.UNREACHABLE, from_=node))

    def report_heard(self, node: int) -> None:
        """
        Report that part of a long message from `node` has arrived, behind which its
        heartbeats, or its responses to them, may be waiting.  This postpones an
        election or the leader's stepping down, and never confirms a read.
        """
        raft = self.raft
        if raft.role is Role.LEADER:
            if node in raft.tracker.progress:
                raft.tracker.progress[node].recent_active = True
        elif node == raft.leader:
            raft.election_elapsed = 0
            # The leader cannot see that its bytes arrive.  Without a context, this
            # response only shows it that this member is active.
            raft.send(Message(MessageType.HEARTBEAT_RESP, to=node))

    def report_snapshot(self, node: int, ok: bool) -> None:
        """Report whether the snapshot sent to `node` arrived."""
        message = Message(MessageType.SNAP_STATUS, from_=node, reject=not ok)
        step(self.raft, message)

    def apply_conf_change(self, change: Change) -> ConfState:
        """
        Apply a committed membership change, and return the new membership.  This must
        be called for every one of them, in order; for a change that the application
        refuses, set its node ids to 0.

        @raise ConfChangeError: the change is invalid for the current configuration.
        """
        return apply_conf_change(self.raft, change)

    # Outputs.

    def status(self) -> Status:
        """Return a copy of the member's current Raft state."""
        raft, replicate = self.raft, ProgressState.REPLICATE
        progress = raft.tracker.progress if raft.role is Role.LEADER else {}
        return Status(
            term=raft.term,
            role=raft.role,
            leader=raft.leader,
            is_learner=raft.is_learner,
            commit_index=raft.log.committed,
            last_index=raft.log.last_index(),
            voters=frozenset(raft.tracker.configuration.voters),
            learners=frozenset(raft.tracker.configuration.learners),
            progress={
                n: ProgressStatus(
                    p.match, p.next, p.state is replicate, p.recent_active
                )
                for n, p in progress.items()
            },
            snapshot=raft.log.unstable.snapshot,
        )

    def has_ready(self) -> bool:
        """
        Whether `ready` would return any work: something to write, send, apply or
        report.
        """
        raft = self.raft
        log = raft.log
        # Field by field: this runs at every turn, and is mostly false.
        soft, hard = self._soft_state, self._hard_state
        return bool(
            raft.messages
            or raft.messages_after_append
            or log.unstable.offset_in_progress < log.unstable.end
            or log.committed != hard.commit
            or (log.applying < log.committed and log.has_next_committed(self._sync))
            or raft.read_states
            or raft.leader != soft.leader
            or raft.role is not soft.role
            or raft.term != hard.term
            or raft.vote != hard.vote
            or (log.unstable.snapshot and not log.unstable.snapshot_in_progress)
        )

    def ready(self) -> Ready:
        """
        Return what the caller must now write, send and apply.  The core then counts
        that work as in progress, and does not return it again.
        """
        raft = self.raft
        log = raft.log
        ready = Ready(read_states=raft.read_states, messages=raft.messages)
        if log.unstable.entries or log.unstable.snapshot:
            ready.entries = log.unstable.next_entries()
            ready.snapshot = log.unstable.next_snapshot()
            log.unstable.accept_in_progress()
        if log.applying < log.committed:
            ready.committed_entries = log.next_committed(self._sync)
        self._note_state_changes(ready)
        if self._sync:
            self._queue_on_advance(ready)
        else:
            self._ask_threads(ready)
        raft.messages = []
        raft.messages_after_append = []
        raft.read_states = []
        if ready.committed_entries:
            entries = ready.committed_entries
            log.accept_applying(entries[-1].index, entries_size(entries), self._sync)
        return ready

    def _note_state_changes(self, ready: Ready) -> None:
        raft, soft, hard = self.raft, self._soft_state, self._hard_state
        if raft.leader != soft.leader or raft.role is not soft.role:
            ready.soft_state = self._soft_state = raft.soft_state()
        is_election = raft.vote != hard.vote or raft.term != hard.term
        ready.must_sync = is_election or bool(ready.entries)
        if is_election or raft.log.committed != hard.commit:
            ready.hard_state = self._hard_state = raft.hard_state()

    def _append_response(self, ready: Ready) -> Message | None:
        """The message that reports `ready` as durable to the core, if it needs one."""
        raft = self.raft
        log = raft.log
        if not log.unstable.entries and ready.snapshot is None:
            return None
        message = Message(
            MessageType.STORAGE_APPEND_RESP,
            to=raft.id,
            from_=APPEND_THREAD,
            term=raft.term,
            snapshot=ready.snapshot,
        )
        if log.unstable.entries:
            # The newest entry handed over so far: a later response then covers an
            # earlier one that was ignored for its term.
            last = log.unstable.entries[-1]
            message.index, message.log_term = last.index, last.term
        return message

    def _apply_response(self, entries: Sequence[Entry]) -> Message:
        return Message(
            MessageType.STORAGE_APPLY_RESP,
            to=self.raft.id,
            from_=APPLY_THREAD,
            entries=entries,
        )

    # Without asynchronous storage writes.

    def _queue_on_advance(self, ready: Ready) -> None:
        assert not self._on_advance, "two Readys without advance() between them"
        raft = self.raft
        for message in raft.messages_after_append:
            if message.to == raft.id:
                self._on_advance.append(message)
            else:
                ready.messages.append(message)
        response = self._append_response(ready)
        if response is not None:
            self._on_advance.append(response)
        if ready.committed_entries:
            self._on_advance.append(self._apply_response(ready.committed_entries))

    def advance(self) -> None:
        """Report that the last `Ready` is done: durable, sent and applied."""
        assert self._sync, "advance() with asynchronous storage writes"
        messages, self._on_advance = self._on_advance, []
        for message in messages:
            step(self.raft, message)

    # With asynchronous storage writes.

    def _ask_threads(self, ready: Ready) -> None:
        raft = self.raft
        responses = raft.messages_after_append
        if (
            ready.entries
            or ready.hard_state is not None
            or ready.snapshot is not None
            or responses
        ):
            own = self._append_response(ready)
            hard_state = ready.hard_state or _NO_HARD_STATE
            ready.messages.append(
                Message(
                    MessageType.STORAGE_APPEND,
                    to=APPEND_THREAD,
                    from_=raft.id,
                    term=hard_state.term,
                    vote=hard_state.vote,
                    commit=hard_state.commit,
                    entries=ready.entries,
                    snapshot=ready.snapshot,
                    responses=responses if own is None else [*responses, own],
                )
            )
        if ready.committed_entries:
            entries = ready.committed_entries
            ready.messages.append(
                Message(
                    MessageType.STORAGE_APPLY,
                    to=APPLY_THREAD,
                    from_=raft.id,
                    entries=entries,
                    responses=[self._apply_response(entries)],
                )
            )
