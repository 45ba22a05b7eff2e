"""
The pump: runs one Raft group.

::

    peers --messages--> |            | --messages--> peers
    Requests --writes-> |    core    | --appends---> LogWriter --> log
    Requests --reads--> |            | --applies---> Applier --> store
    clock --ticks-----> |            | <-responses-- both

Requests made during one turn of the reactor wait for its end.  Then writes are
proposed together, reads share one request to the leader, and the results are
processed together: one log write, one frame per peer, one engine batch.  The cost is
per turn, not per request.  Messages from other members and results from the disk are
processed immediately, since each stands for a batch already.

Rules:

* the rules of the Raft paper are in the core, none are here;
* entries are applied in slices, after network and disk events: a follower's
  response to an append, and heartbeats, do not wait for it;
* a violated invariant stops the node: `stop` is called, and nothing is retried.

Declined designs:

* A follower that commits once it and the leader have synced saves a round trip, but
  linearizable reads would then depend on the followers' disks.
* Sending entries only to a quorum, or applying them lazily, saves nothing once members
  have watches.
* Front processes for TLS and gRPC would by calculation give at most 1.5 times the
  writes, and slow down a lone caller.
* Lazy notices of commits, msgspec, a leaner reactor, and syncs in the
  reactor each gain only 2 to 9%, in some loads.  msgspec costs a dependency, the
  reactor more of Twisted's private names, and the syncs let a hung disk freeze a
  member.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

from attrs import define, field, frozen
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import detach
from kvdb.core.database import (
    Unavailable,
)
from kvdb.core.health import Ability, Health
from kvdb.core.node.elections.election_timer import ElectionTimer
from kvdb.core.node.explanations import log_fatal_error, timeout_error
from kvdb.core.node.outbox import Outbox
from kvdb.core.node.overdue_reads import OverdueReads
from kvdb.core.node.raft_logger import NodeRaftLogger
from kvdb.core.node.raft_state import RaftControl, RaftObserver
from kvdb.core.node.reads import Reads
from kvdb.core.node.requests import Requests
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.applier import Applier
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.log_and_store import LogAndStore
from kvdb.core.node.storage.log_bound import LogBound
from kvdb.core.node.storage.log_writer import LogWriter
from kvdb.core.node.storage.write_gate import WriteGate
from kvdb.core.node.write_admission import WriteAdmission
from kvdb.core.node.writes.batching import Batching
from kvdb.core.node.writes.forwarded_proposals import ForwardedProposals
from kvdb.core.node.writes.link_room import LinkRoom
from kvdb.core.node.writes.proposals import Proposals
from kvdb.core.node.writes.store_lag import StoreLag
from kvdb.core.node.writes.write_kinds import ends_large_lease, is_unlock
from kvdb.core.node.writes.write_window import WriteWindow
from kvdb.core.raft.config import Config, PeerNotFound, ProposalDropped
from kvdb.core.raft.log import entries_size
from kvdb.core.raft.messages import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_NODE,
    Entry,
    EntryType,
    Message,
    MessageType,
    Ready,
    Snapshot,
    SoftState,
)
from kvdb.core.raft.rawnode import RawNode
from kvdb.core.store.commands import (
    Command,
)
from kvdb.core.store.store import Settled, Store
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog

MAX_APPEND_BYTES: Final = 1 << 20
"""The most bytes of entries that the leader puts into one append message."""

MAX_PROBE_BYTES: Final = 16 << 10
"""The most bytes of entries in an append to a follower whose log the leader has yet to
match.  Such a probe is repeated after every heartbeat until it is answered, which takes
many heartbeats on a slow disk or link."""

MAX_INFLIGHT_MESSAGES: Final = 256
"""The most append messages sent to one follower and not yet acknowledged."""

MAX_INFLIGHT_BYTES: Final = 8 << 20
"""The most bytes of entries sent to one follower and not yet acknowledged."""

MAX_APPLY_BYTES: Final = 512 << 10
"""The most bytes of committed entries that the Raft core may have handed out to be
applied and that are not applied yet."""

log = Logger(namespace="kvdb.node")

MAX_READYS_PER_TURN: Final = 16
"""The most batches of the Raft core's output (`Ready`) that a member processes in a row
before it lets the reactor handle other events."""


@frozen(kw_only=True)
class Handlers:
    """
    The work that the pump leaves to other parts of the node.

    @ivar apply_change: applies a membership entry, and returns its outcome with the
        proposer's session and the proposal's sequence number.
    @ivar install: replaces the store with a snapshot that was received.
    @ivar send_snapshot: streams the store to the receiver of a snapshot message.
    @ivar full_voters: returns the other voters whose disks are full, if no majority can
        commit without them.
    """

    apply_change: Callable[[Entry], Settled]
    install: Callable[[Snapshot], None]
    send_snapshot: Callable[[Message], None]
    full_voters: Callable[[], Sequence[int]]


@define(slots=True, eq=False, kw_only=True)
class Pump:
    """
    The event loop of one member: feeds requests, messages and ticks to the Raft core,
    and passes the core's output to the log, the store and the other members.

    Only the node that owns it calls it.  The node's other parts get those of its
    attributes that they use.

    @ivar session: a random number that identifies this run of this member's process.
    @ivar stop: called with the reason and the exit status when the node must stop.
    @ivar time_of_day: returns the seconds since the epoch, which each write records.
    @ivar check: raises `DatabaseError` for a command that some member's release may be
        unable to apply.
    @ivar first_entry_data: see `kvdb.core.raft.config.Config`.
    @ivar health: what is wrong with this member, such as a full disk, and what it
        therefore must not do.
    @ivar disk: measures free space, and notices a disk that does not respond.
    @ivar raft: the state of the Raft core, and the commands for it.
    @ivar requests: takes writes and read barriers.
    @ivar writer: writes entries to the log; the Raft core calls it the append thread.
    @ivar applier: applies entries to the store; the Raft core calls it the apply
        thread.
    @ivar leader_changes: how often this member has seen a different member become
        leader.
    @ivar error: the error that has stopped the node, if any.
    """

    clock: IReactorTime
    random: Random
    node_id: int
    session: int
    data: LogAndStore
    settings: NodeSettings
    outbox: Outbox
    link_room: LinkRoom
    stop: Callable[[str, int], None]
    time_of_day: Callable[[], float]
    check: Callable[[Command], None]
    first_entry_data: Callable[[int], bytes]
    health: Health
    disk: DiskHealth
    core_log: NodeRaftLogger = field(factory=NodeRaftLogger)
    store: Store = field(init=False)
    raw_node: RawNode = field(init=False)
    raft: RaftControl = field(init=False)
    requests: Requests = field(init=False)
    proposals: Proposals = field(init=False)
    forwarded: ForwardedProposals = field(init=False)
    reads: Reads = field(init=False)
    writer: LogWriter = field(init=False)
    applier: Applier = field(init=False)
    log_bound: LogBound = field(init=False)
    gate: WriteGate = field(init=False)
    batching: Batching = field(init=False)
    election_timer: ElectionTimer = field(init=False)
    leader_changes: int = 0
    error: BaseException | None = None
    _last_leader: int = NO_NODE
    _overdue_reads: OverdueReads = field(init=False)
    _store_lag: StoreLag = field(init=False, factory=StoreLag)
    _handlers: Handlers = field(init=False)
    _observers: Sequence[RaftObserver] = field(init=False, default=())
    _on_applied: Sequence[Callable[[Sequence[Entry], int], None]] = field(init=False)
    _advancing: bool = False
    _turn_call: IDelayedCall | None = None
    _ticking: LoopingCall | None = None

    def __attrs_post_init__(self) -> None:
        self.store = self.data.store
        timeout = self.settings.request_timeout
        self.proposals = Proposals(
            self.session,
            timeout,
            self.clock,
            max_queued_bytes=self.settings.max_queued_bytes,
            spare_bytes=self._spare_log_bytes,
            is_unlock=partial(is_unlock, self.store),
            is_large=partial(ends_large_lease, self.store),
            write_window=WriteWindow(lambda: self.writer.sync_seconds),
        )
        self.forwarded = ForwardedProposals(timeout)
        self.reads = Reads(self.session, timeout)
        self.batching = Batching(self.clock, self._wake)
        warnings = RateLimitedLog(self.clock, log)
        self.log_bound = LogBound(self.data, self.settings, self.disk)
        self.gate = WriteGate(
            self.store, self.disk, self.log_bound, self.health, warnings
        )
        self.applier = Applier(
            store=self.store,
            proposals=self.proposals,
            reads=self.reads,
            clock=self.clock,
            apply_change=self._apply_change,
            remember=self._sync_commit_index,
            deliver=self._deliver_responses,
            applied=self._notify_applied,
            tick=self.settings.tick,
        )
        self.writer = LogWriter(
            log=self.data.log,
            deliver=self._deliver_responses,
            install=self._install,
            failed=self.fail,
            clock=self.clock,
            slow_seconds=self.settings.election_timeout / 2,
            sync_interval=self.settings.sync_interval,
            room=self.disk.room,
            takes_from_reserve=self.disk.takes_from_reserve,
        )
        self.raw_node = RawNode(self._config(), self.data)
        self.raft = RaftControl(self.raw_node, self.settings, self._wake)
        admission = WriteAdmission(
            store=self.store,
            proposals=self.proposals,
            writer=self.writer,
            disk=self.disk,
            gate=self.gate,
            check_capability=self.check,
        )
        self.requests = Requests(
            clock=self.clock,
            time_of_day=self.time_of_day,
            session=self.session,
            raft=self.raft,
            store=self.store,
            admission=admission,
            gate=self.gate,
            wake=self._wake,
            proposals=self.proposals,
            reads=self.reads,
        )
        self.election_timer = ElectionTimer(
            self.settings.election_ticks, self.raft.term
        )
        self._overdue_reads = OverdueReads(self.clock, self.raw_node, self._wake)

    def _config(self) -> Config:
        return Config(
            id=self.node_id,
            election_tick=self.settings.election_ticks,
            heartbeat_tick=self.settings.heartbeat_ticks,
            random=self.random,
            applied=self.store.applied_index,
            async_storage_writes=True,
            max_size_per_msg=MAX_APPEND_BYTES,
            max_size_per_probe=MAX_PROBE_BYTES,
            max_committed_size_per_ready=MAX_APPLY_BYTES,
            max_uncommitted_entries_size=self.settings.max_uncommitted_bytes,
            max_inflight_msgs=MAX_INFLIGHT_MESSAGES,
            max_inflight_bytes=MAX_INFLIGHT_BYTES,
            check_quorum=True,
            pre_vote=True,
            minimal_read_quorum=True,
            step_down_on_removal=True,
            logger=self.core_log,
            first_entry_data=self.first_entry_data,
        )

    def _spare_log_bytes(self) -> int:
        """
        The memory that a leader has for unapplied entries and does not use.  The writes
        that its window holds back may use it instead.
        """
        if not self.raft.leading:
            return 0
        return self.settings.max_uncommitted_bytes - self.raw_node.raft.uncommitted_size

    # Running.

    def start(self, handlers: Handlers, observers: Sequence[RaftObserver]) -> None:
        """
        Start the timer that drives Raft, and start processing requests.  The arguments
        are not given to the constructor, because their parts need `raft` or `requests`.

        @param observers: notified, in this order, of timer ticks, leader changes and
            applied entries.
        """
        self.raft.running = True
        self._handlers, self._observers = handlers, observers
        # For speed, skip the observers that ignore `applied`, the most frequent event.
        self._on_applied = [
            one.applied
            for one in observers
            if type(one).applied is not RaftObserver.applied
        ]
        self.disk.check()
        self._ticking = LoopingCall(self._tick)
        self._ticking.clock = self.clock
        detach(self._ticking.start(self.settings.tick, now=False))
        core = self.raw_node.raft
        if core.tracker.is_singleton and core.promotable:
            self.raw_node.campaign()  # no other member could lead
        self._wake()

    def halt(self, why: str) -> None:
        """
        Stop this member's Raft processing for good, and fail all waiting requests with
        the reason `why`.
        """
        self.raft.running = False
        if self._ticking is not None and self._ticking.running:
            self._ticking.stop()
        if self._turn_call is not None:
            self._turn_call.cancel()
            self._turn_call = None
        self.batching.stop()
        self._overdue_reads.stop()
        self.writer.stop()
        self.outbox.close()
        for observer in self._observers:
            observer.halted(why)
        self.requests.refuse_waiting(why)

    def fail(self, failure: Failure) -> None:
        """
        Log a fatal error, stop this member's Raft processing, and have the process exit
        with status 1.
        """
        if not self.raft.running:
            return
        self.error = failure.value
        why = log_fatal_error(failure, self.data.log.directory)
        self.halt("the node has failed and is stopping")
        self.stop(why, 1)

    def _wake(self) -> None:
        """
        Schedule the processing of queued requests for the end of this reactor turn.
        """
        if self._turn_call is None and self.raft.running:
            self._turn_call = self.clock.callLater(0, self._turn)

    def _turn(self) -> None:
        self._turn_call = None
        try:
            self._propose_all()
            committed = self.raw_node.raft.log.committed
            self.reads.ask(self.clock.seconds(), self._read_index, committed)
            self._advance()
        except Exception:
            self.fail(Failure())

    def _read_index(self, context: bytes) -> None:
        """
        Ask the leader for its commit index on behalf of the reads that `context`
        identifies.  Without a leader nothing is sent: the reads ask again when a leader
        becomes known.
        """
        if self.raft.leader != NO_NODE:
            self.raw_node.read_index(context)

    def _tick(self) -> None:
        try:
            self._one_tick()
        except Exception:
            self.fail(Failure())

    def _one_tick(self) -> None:
        now = self.clock.seconds()
        if self.writer.full is not None:
            # Retry the write that the full disk refused: there may be free space now.
            self.writer.write()
        self.disk.check()
        self.write_commit_index()
        self.disk.log_low_space(now)
        self.gate.ticked(self.settings.tick, self._handlers.full_voters())
        counts = self.election_timer.counts_tick(
            self.raft.term,
            has_leader=self.raft.leader != NO_NODE,
            is_voting=self.writer.is_voting,
        )
        if counts and (self.health.allows(Ability.CAMPAIGN) or self.raft.leading):
            # A member that could not write its vote must not campaign, so its election
            # timer does not advance.
            self.raw_node.tick()
        self.proposals.expire(now, self.timeout_error())
        self.reads.ask_again(now, self._read_index, all_rounds=False)
        self.reads.expire(now, self.timeout_error())
        self.forwarded.expire(now)
        self.link_room.ticked()
        for observer in self._observers:
            observer.ticked()
        self._wake()

    def timeout_error(self) -> Unavailable:
        """The error for a request whose time runs out now, with the likely cause."""
        return timeout_error(self.raft.leader, self.store, self.writer, self.gate)

    # Inputs.

    def receive(self, messages: Sequence[Message]) -> None:
        """
        Pass Raft messages from another member to the core, and process its output.
        """
        if not self.raft.running:
            return
        if self.health.ruled_out and not self.health.allows(Ability.REPLICATE):
            return  # entries or votes acknowledged now would not survive a restart
        try:
            for message in messages:
                self._step(message)
            self._after_event()
        except Exception:
            self.fail(Failure())

    def _step(self, message: Message) -> None:
        kind = message.type
        if kind is MessageType.PROP:
            # A proposal is valid only for the leader of the term that it names.  Its
            # proposer queues it again after a later term begins, so accepting it in
            # another term could apply it twice.
            if self.raft.leading and message.term == self.raw_node.raft.term:
                self.outbox.note_waiting_clients(message.from_)
                self.forwarded.keep(self.raw_node.raft.term)
                self.forwarded.hold(
                    self.clock.seconds(), message.from_, message.entries
                )
        elif (
            kind is MessageType.APP
            and message.entries
            and self.log_bound.holds_appends(self.raw_node.raft.log)
        ):
            # The log is at its bound.  Dropping these entries is safe: they are not
            # acknowledged, and the leader sends them again.
            pass
        elif kind is MessageType.TIMEOUT_NOW and (
            refusal := self.health.refusal(Ability.CAMPAIGN)
            or self.health.refusal(Ability.WRITE)
        ):
            # As the leader, this member could not serve the cluster.
            log.warn("refused a leadership transfer: {why}", why=str(refusal))
        elif kind is MessageType.APP and self.gate.is_stalled:
            # The storage engine accepts no writes, so these entries would pile up
            # unapplied.  They are not acknowledged, and the leader sends them again.
            pass
        else:
            self._step_core(message)

    def _step_core(self, message: Message) -> None:
        try:
            self.raw_node.step(message)
        except PeerNotFound:
            pass  # from a removed member, which may be this one if its disk was busy

    def connected(self, node: int) -> None:
        """Note that messages to the member `node` use a new connection from now on."""
        self.outbox.reconnected()
        if self.raft.running and node == self._last_leader:
            # Proposals forwarded on the old connection have arrived or are lost, so
            # they must not use up the window any longer.
            self.proposals.forget_in_flight()
            self._wake()

    def has_room(self, node: int) -> None:
        """
        Offer the queued proposals again if they have to cross the link to `node`.
        Called when that link accepts data again after its send buffer was full.
        """
        is_waiting = self.proposals.queues.queued_bytes or self.forwarded.size_bytes
        if is_waiting and (self.raft.leading or node == self.raft.leader):
            self._wake()

    def write_commit_index(self) -> None:
        """Write the commit index to the log, so that a restart replays up to it."""
        # A write to a hung disk could block the reactor.
        if self.raft.running and not self.disk.stalled_for:
            try:
                self.writer.write_commit_index()
            except Exception:
                self.fail(Failure())

    # Processing.

    def _advance(self) -> None:
        """
        Process the output of the Raft core, and apply as many committed entries as fit
        in one reactor turn (see `kvdb.core.node.storage.applier`).
        """
        raw_node, applier = self.raw_node, self.applier
        self._advancing = True
        try:
            for _ in range(MAX_READYS_PER_TURN):
                if not raw_node.has_ready():
                    break
                self._process_ready(raw_node.ready())
            else:
                self._wake()
            if applier.queue and self._can_apply():
                applier.apply_slices(self._can_apply)
                if (applier.queue and self._can_apply()) or raw_node.has_ready():
                    self._wake()
        finally:
            self._advancing = False

    def _can_apply(self) -> bool:
        """
        Whether committed entries may be applied now.  They wait while the storage
        engine accepts no writes, and while an accepted snapshot is not installed yet.
        A stopped member applies nothing.
        """
        if self.gate.is_stalled or not self.raft.running:
            return False
        # Once the core has accepted a snapshot it uses the snapshot's membership.
        # While a full disk delays the install, earlier changes would be applied to that
        # membership.
        snapshot = self.raw_node.raft.log.unstable.snapshot
        return snapshot is None or snapshot.index <= self.store.applied_index

    def _apply_change(self, entry: Entry) -> Settled:
        return self._handlers.apply_change(entry)

    def _install(self, snapshot: Snapshot) -> None:
        self._handlers.install(snapshot)

    def _sync_commit_index(self) -> None:
        self.writer.remember()

    def _notify_applied(self, entries: Sequence[Entry], commands: int) -> None:
        if self.proposals.queues.queued_bytes:
            self._wake()  # the window may have room for them now
        self.link_room.applied(entries_size(entries))
        for applied in self._on_applied:
            applied(entries, commands)

    def _after_event(self) -> None:
        """
        Process what the Raft core has produced for a peer's message or a disk write.
        """
        if not self._advancing:  # otherwise the running call will see the output
            self._advance()
        if self.proposals.queues.queued_bytes or self.forwarded.size_bytes:
            self._wake()  # the event may have lifted what held the proposals back

    def _propose_all(self) -> None:
        """Hand the queued proposals to the Raft core, or forward them to the leader."""
        if self.raft.leader == NO_NODE:
            self.proposals.hold_back()
            return
        core = self.raw_node.raft
        if self.raft.leading:
            self.forwarded.keep(core.term)
        else:
            self.forwarded.clear()
        waiting_bytes = self.forwarded.size_bytes + self.proposals.queues.queued_bytes
        if not waiting_bytes:
            return
        # The allowance runs out while the storage engine is behind with its flushes.
        if self.gate.allowance <= 0:
            self.proposals.hold_back()
            return
        if self.raft.leading and self.batching.should_wait(core.log, waiting_bytes):
            return
        if self.raft.leading:
            has_more = self._propose_as_leader(waiting_bytes)
        else:
            has_more = self.proposals.offer(self._forward, core.term, elsewhere=True)
        if has_more:
            self._wake()

    def _propose_as_leader(self, waiting_bytes: int) -> bool:
        """
        Hand this member's proposals and the forwarded ones to the Raft core, as far as
        the links have room.  Return whether more may be proposed in the next turn.
        """
        core, links = self.raw_node.raft, self.link_room
        last_index = core.log.last_index()
        links.measure(core.tracker)
        is_short = links.free < waiting_bytes
        # Scarce room goes to the write that came first, as it would in the log.  Equal
        # shares would let the larger group of writers time out.
        is_own_first = (
            is_short
            and self.proposals.queues.waiting_since < self.forwarded.waiting_since
        )
        if not is_own_first:
            self._propose_forwarded()
        has_more = self.proposals.offer(self._propose, core.term, link_room=links.free)
        if is_own_first:
            self._propose_forwarded()
        if core.log.last_index() == last_index:
            return has_more
        self.batching.proposed(core.log.last_index())
        # Links that take this portion at once will not report that they have room.
        return has_more or is_short

    def _propose_forwarded(self) -> None:
        if not self.forwarded.size_bytes:
            return
        now, committed = self.clock.seconds(), self.raw_node.raft.log.committed
        if not self._store_lag.delays(
            now, committed, self.store.applied_index, self.writer.sync_seconds
        ):
            self.forwarded.offer(self._propose, now, self.link_room.free)

    def _propose(self, entries: Sequence[Entry]) -> None:
        core = self.raw_node.raft
        if self.log_bound.holds_proposals(core.log):
            raise ProposalDropped  # they stay queued, and each tick offers them again
        if (
            self.raft.leading
            and entries[0].type is not EntryType.NORMAL
            and core.pending_conf_index > core.log.applied
        ):
            # Raft allows one membership change at a time, and the core would replace a
            # second one with an empty entry.  So keep it queued until the previous
            # change is applied.
            raise ProposalDropped
        self.raw_node.propose_entries(entries)
        self.link_room.free -= entries_size(entries)
        self.gate.spend(entries)

    def _forward(self, entries: Sequence[Entry]) -> None:
        """Send proposals to the leader, or raise `ProposalDropped` if none was sent."""
        # This bypasses the core, whose messages may be dropped silently.  A proposal
        # that cannot be sent must stay queued, or its client would get an unknown
        # outcome.
        core = self.raw_node.raft
        message = Message(
            MessageType.PROP,
            to=core.leader,
            from_=self.node_id,
            term=core.term,
            entries=entries,
        )
        if not self.outbox.send_now(message):
            raise ProposalDropped
        self.gate.spend(entries)

    def _process_ready(self, ready: Ready) -> None:
        """
        Pass one batch of the Raft core's output to the peers, the log and the store.
        """
        if ready.soft_state is not None:
            self._leader_changed(ready.soft_state)
        outgoing: dict[int, list[Message]] = {}
        threads: list[Message] = []
        campaign: list[Message] = []
        for message in ready.messages:
            if message.to in (APPEND_THREAD, APPLY_THREAD):
                threads.append(message)
            elif message.type is MessageType.VOTE:
                campaign.append(message)
            elif message.type is MessageType.SNAP:
                self._handlers.send_snapshot(message)
            else:
                outgoing.setdefault(message.to, []).append(message)
        # Followers write while the leader's own disk does (thesis, section 10.2.1).
        for node, messages in outgoing.items():
            self.outbox.send(node, messages)
        for message in threads:
            if message.to == APPEND_THREAD:
                # Request votes once the term is durable: otherwise, after a power
                # failure, late votes would count in the same term for a shorter log.
                message.responses = [*message.responses, *campaign]
                self.writer.submit(message, ready.must_sync)
            else:
                self.applier.submit(message)
        if self.raw_node.raft.read_only.pending and self.raft.running:
            self._overdue_reads.watch()
        for state in ready.read_states:
            self.reads.confirm(state)
        if ready.read_states and self.reads.can_ask:
            self._wake()  # reads that waited for a free round can ask the leader now
        if self.reads.confirmed:
            self.applier.release_reads()

    def _leader_changed(self, state: SoftState) -> None:
        leader = "no leader" if state.leader == NO_NODE else "leader {leader}"
        log.info(
            f"member {{node}} is {{role}}, {leader}, term {{term}}",
            node=self.node_id,
            role=state.role.name.lower().replace("_", "-"),
            leader=state.leader or None,
            term=self.raw_node.raft.term,
        )
        if state.leader not in (NO_NODE, self._last_leader):
            self._last_leader = state.leader
            self.leader_changes += 1
        if state.leader == NO_NODE:
            self.proposals.forget_in_flight()  # what was measured is no backlog now
        # The previous leader will not respond to the read requests that it still held.
        self.reads.ask_again(self.clock.seconds(), self._read_index, all_rounds=True)
        if not self.raft.leading:
            self.batching.stop()
        for observer in self._observers:
            observer.leader_changed()

    def _deliver_responses(self, responses: Sequence[Message]) -> None:
        """
        Deliver Raft messages that were held back until entries were written to the log
        or applied.  Each goes to this member's own Raft core or to a peer.
        """
        if not self.raft.running:
            return
        outgoing: dict[int, list[Message]] = {}
        for message in responses:
            if message.to == self.node_id:
                self._step_core(message)
            else:
                outgoing.setdefault(message.to, []).append(message)
        for node, messages in outgoing.items():
            self.outbox.send(node, messages)
        self._after_event()
