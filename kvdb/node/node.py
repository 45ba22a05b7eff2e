"""
One cluster member: its pump, membership, snapshots and other parts, assembled.

`Node` implements `Database` for the layers above, and the callbacks of the peer
connections.  It refuses what the member's health rules out, and passes every other call
to the part that is responsible for it.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final, Protocol

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.access.initial import InitialUser
from kvdb.common.abandoned_members import AbandonedMember
from kvdb.common.shared_pool import SharedPool
from kvdb.database import (
    BatchListener,
    CallHandler,
    Completion,
    LeaderResponse,
    NodeStatus,
    Position,
    Selection,
    SlowWatch,
    Stopping,
    Unavailable,
    Watch,
    WatchListener,
)
from kvdb.health import Ability, Condition, Health, Unhealthy
from kvdb.node.backup.destination import BackupDestination
from kvdb.node.backup.online import Backups, OpenBackup
from kvdb.node.backup.progress import BackupProgress
from kvdb.node.backup.shipper import BackupShipper
from kvdb.node.elections.failover import Failover
from kvdb.node.elections.leadership import Leadership
from kvdb.node.elections.priorities import Priorities
from kvdb.node.health.clocks import Clocks
from kvdb.node.health.disk_health import DiskHealth
from kvdb.node.health.health_monitor import HealthMonitor
from kvdb.node.health.no_leader_log import NoLeaderLog
from kvdb.node.health.reports import Reports
from kvdb.node.initial_accounts import InitialAccounts
from kvdb.node.leader_calls import CALL_TYPES, LeaderCalls
from kvdb.node.leases.lease_expiry import LeaseExpiry
from kvdb.node.leases.working_time import WorkingTime
from kvdb.node.members.abandoned_members import AbandonedMembers, is_abandoned
from kvdb.node.members.admission import Admission
from kvdb.node.members.capabilities import Capabilities
from kvdb.node.members.member_upkeep import MemberUpkeep
from kvdb.node.members.membership import Membership
from kvdb.node.members.other_clusters import OtherClusters
from kvdb.node.members.peer_starts import PeerStarts
from kvdb.node.members.promotion import Promotions
from kvdb.node.members.refused_members import RefusedMembers
from kvdb.node.members.replacements import Replacements
from kvdb.node.outbox import Outbox
from kvdb.node.pump import Handlers, Pump
from kvdb.node.raft_state import RaftControl, RaftObserver
from kvdb.node.requests import Requests
from kvdb.node.settings import NodeSettings
from kvdb.node.status import StatusSources, alarms, node_status
from kvdb.node.storage.compaction import Compaction
from kvdb.node.storage.history_space import HistorySpace
from kvdb.node.storage.log_and_store import LogAndStore
from kvdb.node.storage.snapshots import Incoming, Snapshots
from kvdb.node.timestamps import time_ms_of
from kvdb.node.watches import Watches
from kvdb.peer.handshake import Hello, MemberIdentity, Refusal, RefusalCode
from kvdb.peer.rejoining import RejoinRequest, Verdict
from kvdb.peer.report import MemberReport
from kvdb.peer.snapshots import SnapshotRefused
from kvdb.raft.log import CommittedConflict
from kvdb.raft.messages import NO_NODE, Entry, Message
from kvdb.store.commands import Command, Member, Outcome
from kvdb.store.pools import store_pools
from kvdb.store.releases import HISTORIES_VERSION, LOG_FORMATS
from kvdb.store.store import Settled, Store
from kvdb.telemetry.limits import Limit
from kvdb.telemetry.pools import PoolUse
from kvdb.wal.log import WriteAheadLog
from kvdb.wal.moves import Move

log = Logger(namespace="kvdb.node")

WATCH_PATIENCE: Final = 3
"""The number of election timeouts without a leader after which a member considers the
cluster unavailable, and ends watches so that their clients can move to another
member."""


class NodeNetwork(Protocol):
    """The connections to the other members, as a node uses them (see `kvdb.peer`)."""

    def send(self, to: int, messages: Sequence[Message]) -> None:
        """Send Raft messages to the member `to`, in order.  They may be lost."""

    def send_now(self, message: Message) -> bool:
        """
        Write `message` to the connection with its receiver, if that is possible at
        once.  Return False if the message was not sent and never will be.
        """

    def set_members(self, urls: dict[int, str]) -> None:
        """
        Keep connections to exactly the members in `urls`, a map of id to peer URL.
        """

    def connected(self) -> Collection[int]:
        """The ids of the members that this one is connected to."""

    def connected_from(self) -> Collection[int]:
        """The ids of the members that have connected to this one's peer port."""

    def receiving_from(self) -> Collection[int]:
        """
        The ids of the members from which long messages are on their way in, and have
        made progress since the previous call.
        """

    def round_trip_seconds(self, node: int) -> float | None:
        """The round-trip time to the member `node`; None if unknown."""

    def send_reports(self) -> None:
        """Send this member's report to its peers now, besides the periodic ones."""

    def versions(self) -> Mapping[int, int]:
        """The peer protocol version last negotiated with each member, by member id."""

    def note_version(self, node: int, version: int) -> None:
        """Count the member `node`, if it is not connected, with at least `version`."""

    def who_asks(self, url: str) -> Deferred[RejoinRequest | str]:
        """The request of the process at `url` to be replaced, or why there is none."""

    def send_snapshot(
        self, to: int, message: Message, chunks: Iterator[bytes]
    ) -> Deferred[None]:
        """Stream a snapshot to member `to`.  The result fires once all has arrived."""


@define(slots=True, eq=False, repr=False)
class Node(RaftObserver):
    """
    One member of a cluster.  Call `attach` and then `start` before any other method.

    @ivar stop: called with the reason and the exit status when the node stops by
        itself.
    @ivar time_of_day: returns the seconds since the epoch.
    @ivar more_warnings: returns warnings to add to the node's status.
    @ivar moves: the new peer URLs that an operator set with `kvdbctl readdress` while
        the cluster was stopped, by member id.
    @ivar forget_moves: called once the store has durably recorded all of `moves`.
    @ivar initial_users: the users with which a new cluster enables its accounts.
    @ivar access_digest: returns the digest of this member's access file; 0 without one.
    @ivar backup_destination: the storage at `NodeSettings.backup_url`, if that is set.
    @ivar listed: the peer URLs of the other members in this member's options, by id.
    @ivar note_held_back: called when this member declines to found a second cluster.
    @ivar read_abandoned: returns the members that an operator named as lost in a
        recovery.
    @ivar note_replaced: called with a member that this leader has proposed to replace,
        and with whether its removal is known to have been applied.
    @ivar rejoin_request: the request by which this member asks to be replaced, if any.
    """

    clock: IReactorTime
    random: random.Random
    identity: MemberIdentity
    data: LogAndStore
    settings: NodeSettings
    stop: Callable[[str, int], None]
    time_of_day: Callable[[], float]
    network: NodeNetwork = field(init=False)
    store: Store = field(init=False)
    log: WriteAheadLog = field(init=False)
    disk: DiskHealth = field(init=False)
    pump: Pump = field(init=False)
    raft: RaftControl = field(init=False)
    requests: Requests = field(init=False)
    capabilities: Capabilities = field(init=False)
    membership: Membership = field(init=False)
    admission: Admission = field(init=False)
    other_clusters: OtherClusters = field(init=False)
    refused_members: RefusedMembers = field(init=False)
    replacements: Replacements = field(init=False)
    snapshots: Snapshots = field(init=False)
    failover: Failover = field(init=False)
    watches: Watches = field(init=False)
    reports: Reports = field(init=False)
    history_space: HistorySpace = field(init=False)
    clocks: Clocks = field(init=False)
    priorities: Priorities = field(init=False)
    leadership: Leadership = field(init=False)
    leader_calls: LeaderCalls = field(init=False)
    no_leader_log: NoLeaderLog = field(init=False)
    upkeep: MemberUpkeep = field(init=False)
    promotions: Promotions = field(init=False)
    backups: Backups = field(init=False)
    backup_progress: BackupProgress = field(init=False)
    lease_expiry: LeaseExpiry = field(init=False)
    working_time: WorkingTime = field(init=False)
    health: Health = field(init=False, factory=Health)
    monitor: HealthMonitor = field(init=False)
    more_warnings: Callable[[], Iterable[str]] = lambda: ()
    moves: dict[int, Move] = field(factory=dict)
    forget_moves: Callable[[], None] = lambda: None
    initial_users: Sequence[InitialUser] = ()
    access_digest: Callable[[], int] = lambda: 0
    backup_destination: BackupDestination | None = None
    read_abandoned: Callable[[], Sequence[AbandonedMember]] = lambda: ()
    _abandoned_members: AbandonedMembers = field(init=False)
    listed: Mapping[int, str] = field(factory=dict, kw_only=True)
    note_held_back: Callable[[], None] = field(default=lambda: None, kw_only=True)
    note_replaced: Callable[[Member, bool], None] = field(
        default=lambda member, is_applied: None, kw_only=True
    )
    rejoin_request: RejoinRequest | None = field(init=False, default=None)
    _shipper: BackupShipper | None = field(init=False, default=None)
    _initial_accounts: InitialAccounts = field(init=False)
    _compaction: Compaction = field(init=False)
    _status_sources: StatusSources = field(init=False)
    _term_at_start: int = 0
    _has_flushed_accounts: bool = False

    def attach(self, network: NodeNetwork) -> None:
        """
        Create the node's parts, which reach the other members through `network`.  Each
        group of parts uses only those before it.

        This is a separate step because the network is constructed with the node, whose
        callbacks it calls.
        """
        self.network, self.store, self.log = network, self.data.store, self.data.log
        self._attach_raft()
        self._attach_reports_and_calls()
        self._attach_elections()
        self._attach_members()
        self._attach_health()
        self._attach_watches_and_leases()
        self._attach_backups()
        self._attach_storage()

    def _attach_raft(self) -> None:
        node_id = self.identity.node_id
        self.capabilities = Capabilities(node_id, self.store, self.network.versions)
        self.clocks = Clocks(self.clock, self.time_of_day, self.members)
        self.disk = DiskHealth(self.data, self.settings)
        self.pump = Pump(
            clock=self.clock,
            random=self.random,
            node_id=node_id,
            session=self.random.getrandbits(64),
            data=self.data,
            settings=self.settings,
            outbox=Outbox(self.clock, self.network),
            stop=self._failed,
            time_of_day=self.clocks.now,
            check=self.capabilities.check,
            health=self.health,
            disk=self.disk,
        )
        self.raft, self.requests = self.pump.raft, self.pump.requests

    # These calls are laid out by hand, so that a group fits on one screen.  Each names
    # first what the part uses of the whole member, and then the parts that it needs.
    # fmt: off

    def _attach_reports_and_calls(self) -> None:
        clock, settings, store, raft = self.clock, self.settings, self.store, self.raft
        self.reports = Reports(
            clock, settings, store, self.log, raft, self.health, self.disk,
            self.pump.writer, self.network.connected, self._diverged,
            access_digest=self.access_digest,
        )
        self.leader_calls = LeaderCalls(
            clock, settings, raft, self.health,
            self.pump.session, self.pump.timeout_error, self.network,
        )

    def _attach_elections(self) -> None:
        clock, settings, store, raft = self.clock, self.settings, self.store, self.raft
        network = self.network
        self.failover = Failover(
            clock, self.random, settings, raft, self.health, self.pump.election_timer
        )
        self.working_time = WorkingTime(clock, settings.election_timeout)
        self.priorities = Priorities(
            clock, settings, store, raft,
            self.reports, network.send_reports, self.working_time,
        )
        self.leadership = Leadership(
            clock, settings, store, raft, self.health, self.disk,
            self.reports, network.connected, self.priorities,
            network.round_trip_seconds,
        )

    def _attach_members(self) -> None:
        clock, settings, store, raft = self.clock, self.settings, self.store, self.raft
        network, requests, pump = self.network, self.requests, self.pump
        starts = PeerStarts(self.log, self.fail)
        self.admission = Admission(self.identity, store, starts)
        self._abandoned_members = AbandonedMembers(clock, self.read_abandoned)
        self.refused_members = RefusedMembers(store, raft, network.connected)
        self.other_clusters = OtherClusters(
            clock, store, raft, self.health,
            network.connected, self.listed, self.note_held_back,
        )
        self.membership = Membership(
            self.identity, store, clock, raft, requests, pump.halt,
            network, self.capabilities, self._removed, self.moves, self.leadership,
        )
        self.upkeep = MemberUpkeep(
            settings, store, raft, self.disk, pump.gate, pump.writer, requests.write,
            self.membership, self.admission, self.reports, self.forget_moves,
        )
        self.replacements = Replacements(
            self.clocks.now, settings, raft, self.health,
            self.membership, self.admission, self.reports, self.refused_members,
            network.who_asks, network.note_version, self.note_replaced,
            self._is_abandoned,
        )
        self.promotions = Promotions(
            requests.read_barrier, self.membership, self.upkeep, self.leader_calls
        )
        self.leader_calls.promote = self.promotions.serve
        self._initial_accounts = InitialAccounts(
            clock, store, raft, requests, self.fail, self.initial_users
        )

    def _attach_health(self) -> None:
        clock, settings, store, raft = self.clock, self.settings, self.store, self.raft
        network, pump = self.network, self.pump
        self.monitor = HealthMonitor(
            clock, settings, store, raft, self.health, self.disk, pump.gate,
            pump.writer, self.requests.read_barrier, self.data,
            self.membership.is_leaving, self._start_working_time,
            refused_by=self.admission.refused_by,
            why_held_back=self.other_clusters.why_held_back,
        )
        self.no_leader_log = NoLeaderLog(
            clock, settings, raft, pump.core_log,
            self.membership.voters, network.connected, network.connected_from,
            self.identity.url,
        )
        self._status_sources = StatusSources(
            settings, store, self.log, raft, self.health, self.disk, pump.gate
        )

    def _attach_watches_and_leases(self) -> None:
        self.watches = Watches(
            self.store, self.clock, self.settings.progress_seconds,
            pool=SharedPool(self.settings.max_watches),
            max_cached_bytes=self.settings.revision_cache_bytes,
        )
        self.lease_expiry = LeaseExpiry(
            self.store, self.clock, self.requests.write, time=self.working_time
        )

    def _attach_backups(self) -> None:
        clock, settings, store, raft = self.clock, self.settings, self.store, self.raft
        now = self.clocks.now
        self.backups = Backups(store, now, self.disk.scratch_room)
        self.backup_progress = BackupProgress(
            clock, settings, store, raft, self.reports.latest
        )
        if self.backup_destination is not None:
            # It has its own `Backups`, so that it and clients never refuse each other.
            self._shipper = BackupShipper(
                clock, now, self.random, settings, store, self.log, raft, self.health,
                self.requests.read_barrier, Backups(store, now),
                self.backup_destination, self.backup_progress,
                lambda: self.capabilities.has(HISTORIES_VERSION),
            )

    def _attach_storage(self) -> None:
        clock, settings, store, raft = self.clock, self.settings, self.store, self.raft
        network, pump, disk = self.network, self.pump, self.disk
        self.snapshots = Snapshots(
            clock, store, self.log, raft, disk, pump.receive, pump.proposals,
            network, self.membership.replaced, self.reports.store_bytes,
        )
        self.history_space = HistorySpace(
            clock, settings, store, raft, disk, pump.gate, self.reports.latest
        )
        self._compaction = Compaction(
            clock, self.clocks.now, settings, store, self.log, raft, disk, pump.gate,
            pump.writer, pump.log_bound, self.requests.write, self.fail,
            network.connected, self.backup_progress.shipped_index,
            space=self.history_space, is_watched=self.watches.need_compacted_history,
        )

    # fmt: on

    def _observers(self) -> Sequence[RaftObserver]:
        """The parts that the pump tells of its events, in that order."""
        return (
            # First, since the others act on the conditions that it finds.
            self.monitor,
            self.admission,
            self.capabilities,
            self.membership,
            self.upkeep,
            self.snapshots,
            self.failover,
            self.leadership,
            self.leader_calls,
            self.no_leader_log,
            self.other_clusters,
            self._initial_accounts,
            self.backup_progress,
            *([] if self._shipper is None else [self._shipper]),
            self,
            # After the watches, which may need the history that it discards.
            self._compaction,
        )

    # Running.

    def start(self) -> None:
        """Start to take part in the cluster."""
        self._term_at_start = self.raft.term
        self._has_flushed_accounts = self.store.accounts.state.is_enabled
        self.membership.start()
        handlers = Handlers(
            apply_change=self._apply_change,
            install=self.snapshots.install,
            send_snapshot=self.snapshots.send,
            full_voters=self.reports.full_voters,
        )
        self.pump.start(handlers, self._observers())
        self.monitor.refresh()

    def set_client_url(self, url: str) -> None:
        """Announce to the other members that this member serves clients at `url`."""
        self.reports.set_client_url(url)

    def _start_working_time(self) -> None:
        # If this member has voted since its start, the cluster was without a leader,
        # and clients need time to renew their leases.  A new cluster also starts
        # without a leader, but has no leases.
        has_voted = self.raft.term > self._term_at_start and self.raft.vote != NO_NODE
        is_new = self._term_at_start <= 1
        had_leases = bool(self.store.leases.by_id) and not is_new
        self.working_time.start(after_outage=has_voted and had_leases)

    def _apply_change(self, entry: Entry) -> Settled:
        settled = self.membership.apply(entry)
        self.monitor.refresh()  # this member may have been removed
        return settled

    def hand_over(self) -> Deferred[None]:
        """Transfer leadership before a stop, if this member is the leader."""
        return self.leadership.before_stop()

    def finish_backup(self) -> Deferred[None]:
        """Before a stop, try briefly to bring the continuous backup up to date."""
        return succeed(None) if self._shipper is None else self._shipper.finish()

    def end_watches(self) -> None:
        """End all watches, with an error that sends their clients to another member."""
        self.watches.end_all(Stopping(hint="Watch another member."))

    def halt(self) -> None:
        """Stop taking part in the cluster; waiting requests fail."""
        self.end_watches()
        self.watches.stop()
        self.failover.stop()
        self.snapshots.stop()
        if self._shipper is not None:
            self._shipper.stop()
        self.pump.halt("the node is stopping")
        self.leader_calls.stop()

    def fail(self, failure: Failure) -> None:
        """Log a fatal error, and stop the node with exit status 1."""
        self.pump.fail(failure)

    def _failed(self, why: str, status: int) -> None:
        if isinstance(self.pump.error, CommittedConflict):
            # At a later start, the leader may have cut its log.  Its snapshot would
            # show no conflict, and overwrite the entries.
            self._update_log_identity(has_conflict=True)
        self.stop(why, status)

    def _is_abandoned(self, peer: MemberIdentity) -> bool:
        return self._abandoned_members.judge(peer, self.identity) is not None

    def _removed(self, why: str = "") -> None:
        assert self.log.identity is not None, "a log without identity"
        if self.log.identity.removed:
            return  # already reported
        self._update_log_identity(removed=True)
        why = why or f"member {self.identity.node_id} was removed from the cluster"
        self.stop(why, 0)

    def _diverged(self, why: str) -> None:
        if self.raft.running:
            self._update_log_identity(diverged=True)
            self.pump.halt("this member's data has diverged from the others'")
            self.stop(why, 1)

    def _update_log_identity(self, **changes: Any) -> None:
        """
        Change fields of the record, stored with the Raft log, that says which member
        and cluster the log belongs to, and whether the member was removed or its data
        has diverged.
        """
        identity = self.log.identity
        assert identity is not None, "a node on a log without identity"
        try:
            self.log.set_identity(evolve(identity, **changes))
        except Exception:
            # Called by connections, which cannot handle the error.
            self.pump.fail(Failure())

    # Database.

    def add_batch_listener(self, listener: BatchListener) -> None:
        self.pump.applier.listeners.append(listener)

    def write(self, command: Command) -> Deferred[Outcome]:
        done: Deferred[Outcome] = Deferred()
        self.write_for(command, done)
        return done

    def write_together(self, commands: Sequence[Command]) -> Deferred[Outcome]:
        if self.health.ruled_out and (error := self.health.refusal(Ability.WRITE)):
            return fail(error)
        return self.requests.write_together(commands)

    def write_for(self, command: Command, caller: Completion[Outcome]) -> None:
        if self.health.ruled_out and (error := self.health.refusal(Ability.WRITE)):
            caller.errback(error)
        else:
            self.requests.write_for(command, caller)

    def read_for(self, caller: Completion[None]) -> None:
        if self.health.ruled_out and (error := self._before_degraded_read()):
            caller.errback(error)
        else:
            self.requests.read_for(caller)

    def _before_degraded_read(self) -> Unavailable | None:
        """
        Return the error for a linearizable read if a health condition of this member,
        such as a damaged store, rules such reads out, and otherwise None.
        """
        error = self.health.refusal(Ability.READ)
        if error is None and not self.monitor.has_caught_up:
            # Read barriers complete in order.  Putting the monitor's barrier first
            # ensures that the conditions of a start have ended when the caller
            # continues, perhaps to open a backup or to check permissions.
            self.monitor.ask_whether_caught_up()
        return error

    def read_barrier(self) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self.read_for(done)
        return done

    def can_call_leader(self) -> bool:
        return self.leader_calls.is_available()

    def call_leader(self, request: bytes) -> Deferred[LeaderResponse]:
        return self.leader_calls.call(request)

    def serve_calls(self, handler: CallHandler) -> None:
        self.leader_calls.serve = handler

    def begin_stale_read(self) -> None:
        if self.health.ruled_out:
            self.health.require(Ability.STALE_READ)
        if self.store.applied_index > self.log.hard_state.commit:
            # Otherwise a restart without a leader could show an older state than this.
            self.pump.write_commit_index()

    def term(self) -> int:
        return self.raft.term

    def position(self) -> Position:
        store, raft = self.store, self.raft
        return Position(store.cluster_id, raft.node_id, store.revision, raft.term)

    def new_lease_id(self) -> int:
        return self.random.getrandbits(63) or 1

    def seconds_left(self, lease_id: int) -> float | None:
        return self.lease_expiry.seconds_left(lease_id)

    def watch(
        self, selection: Selection, since: int | None, listener: WatchListener
    ) -> Watch:
        if not self.raft.running:
            raise Stopping(hint="Watch another member.")
        self.health.require(Ability.WATCH)
        return self.watches.watch(selection, since, listener)

    def slow_watches(self) -> Iterator[SlowWatch]:
        return self.watches.slow()

    def watch_counts(self) -> Mapping[tuple[str | None, str], int]:
        return self.watches.by_client

    def open_backup(self) -> OpenBackup:
        self.health.require(Ability.BACKUP)
        return self.backups.open_backup()

    def open_etcd_snapshot(self) -> OpenBackup:
        self.health.require(Ability.BACKUP)
        if self.store.engines.missing_file() is not None:
            raise Unhealthy(
                "the store's directory was deleted or moved, and a snapshot in etcd's"
                " format needs it for temporary files.  GET"
                " /_/snapshot?consistency=stale still saves this member's data",
                "Ask another member.",
            )
        return self.backups.open_for_etcd()

    def add_member(
        self,
        node_id: int,
        url: str,
        idempotency_key: bytes = b"",
        replica: bool = False,
    ) -> Deferred[None]:
        return Deferred.fromCoroutine(
            self.membership.add(node_id, url, idempotency_key, replica)
        )

    def promote_member(
        self, node_id: int, idempotency_key: bytes = b""
    ) -> Deferred[None]:
        return Deferred.fromCoroutine(self.promotions.promote(node_id, idempotency_key))

    def remove_member(
        self, node_id: int, idempotency_key: bytes = b""
    ) -> Deferred[None]:
        return Deferred.fromCoroutine(self.membership.remove(node_id, idempotency_key))

    def update_member(self, node_id: int, url: str) -> Deferred[None]:
        return Deferred.fromCoroutine(self.membership.update(node_id, url))

    def members(self) -> Mapping[int, Member]:
        return self.store.members

    def next_member_id(self) -> int:
        return self.membership.next_id()

    def was_promoted(self, node_id: int) -> bool:
        return node_id in self.membership.promoted

    def quota_bytes(self) -> int:
        usable = self.disk.usable_bytes
        return 0 if usable is None else self.store.size_bytes + usable

    def is_full(self) -> bool:
        conditions = self.health.conditions
        return Condition.NO_SPACE in conditions or Condition.DISK_FULL in conditions

    def transfer_leadership(self, to: int | None) -> Deferred[int]:
        return self.leadership.transfer_on_request(to)

    def agreed_time(self) -> float:
        return self.clocks.now()

    def status(self) -> NodeStatus:
        warnings = chain(
            self.capabilities.warnings(),
            self.membership.warnings(),
            self.refused_members.warnings(),
            self.replacements.warnings(),
            self.other_clusters.warnings(),
            self._abandoned_members.warnings(),
            self.backup_progress.warnings(),
            self.no_leader_log.warnings(),
            self.clocks.warnings(),
            self.history_space.warnings(),
            self.more_warnings(),
        )
        status = node_status(self._status_sources, self.reports, warnings)
        return evolve(
            status, alarms=self.alarms(), backup=self.backup_progress.status()
        )

    def alarms(self) -> list[str]:
        """Describe each fault of this member or cluster that needs an operator."""
        own = alarms(self._status_sources, self.reports)
        return [*own, *self.snapshots.alarms(), *self.replacements.alarms()]

    def pools(self) -> Mapping[Limit, PoolUse]:
        return {
            Limit.WATCHES: self.watches.pool_use(),
            Limit.BACKUPS: self.backups.pool_use(),
            Limit.WAITING_WRITES: self.pump.proposals.pool_use(),
            Limit.WAITING_READS: self.pump.reads.pool_use(),
            **store_pools(self.store),
        }

    def is_in_outage(self) -> bool:
        return self.watches.is_in_outage

    def is_ready(self) -> bool:
        return self.health.allows(Ability.READY)

    # Callbacks of the peer connections.

    def judge(self, hello: Hello) -> Refusal | None:
        """
        Return the reason to refuse the connection of the peer that sent the handshake
        `hello`, or None to admit it.
        """
        if abandoned := self._abandoned_members.judge(hello.identity, self.identity):
            return abandoned
        refusal = self.admission.judge(hello)
        self.refused_members.judged(hello.identity, refusal)
        if Condition.REFUSED in self.health.conditions:
            self.monitor.refresh()  # the refusal may have come from a stranger
        return refusal

    def rule_on(self, request: RejoinRequest) -> Verdict:
        """Return the verdict on the data directory of a process with `--rejoin`."""
        return self.replacements.respond(request)

    def known_instance(self, node_id: int) -> int:
        """The instance id by which this member recognizes the member `node_id`."""
        return self.admission.known_instance(node_id)

    def messages_received(self, sender: int, messages: Sequence[Message]) -> None:
        """Process Raft messages, calls and their responses from the member `sender`."""
        if self.other_clusters.is_founding:
            messages = self.other_clusters.screen(messages)
        calls = [message for message in messages if message.type in CALL_TYPES]
        if calls:
            messages = [one for one in messages if one.type not in CALL_TYPES]
        if messages:
            self.pump.receive(messages)
        for message in calls:
            self.leader_calls.received(message)

    def report(self) -> MemberReport:
        """
        Create the report of this member's state that it sends to the other members.
        """
        return evolve(
            self.reports.own(),
            backup=self.backup_progress.report(),
            history=self.history_space.report(),
            time_ms=time_ms_of(self.time_of_day()),
            chosen_term=self.priorities.chosen_term(),
        )

    def report_received(self, sender: int, report: MemberReport) -> None:
        """Record the report in which the member `sender` describes its state."""
        if self.raft.running:
            self.reports.received(sender, report)
            self.refused_members.reported(sender, report)
            self.priorities.received(sender, report)
            self.clocks.received(sender, report.time_ms)

    def connected(self, node_id: int) -> None:
        """Note that a new connection to the member `node_id` is open."""
        self.pump.connected(node_id)

    def has_room(self, node_id: int) -> None:
        """
        Note that the connection to member `node_id` accepts data again after its send
        buffer was full.
        """
        self.pump.has_room(node_id)

    def begin_snapshot(self, message: Message) -> Incoming:
        """
        Start receiving the snapshot that another member offers in `message`.

        @raise SnapshotRefused: this member cannot accept a snapshot now.
        """
        if refusal := self.health.refusal(Ability.REPLICATE):
            raise SnapshotRefused(str(refusal))
        return self.snapshots.begin(message)

    def process_gone(self, node_id: int) -> None:
        """
        Start an election without waiting for the election timeout if the member
        `node_id`, whose process has exited, was the leader.
        """
        self.failover.process_gone(node_id)

    def unreachable(self, node_id: int) -> None:
        """Note that messages to the member `node_id` may have been lost."""
        self.raft.report_unreachable(node_id)

    def refused(self, node_id: int, refusal: Refusal) -> None:
        """
        Handle a refusal from the address of the member `node_id`.  This member stops if
        its own cluster says that it was removed, or that its data directory is the
        wrong one or an older copy, and if a recovered cluster has abandoned it.
        """
        if is_abandoned(self.identity, refusal):
            self.pump.halt("this member was named as lost in a recovery")
            self._removed(refusal.text)
            return
        self.other_clusters.refused(node_id, refusal)
        believed = self.admission.believed(node_id, refusal)
        if not believed:
            # This cannot wait for a tick, since a vote may be requested before it.
            if self.admission.may_have_lost_data:
                self.monitor.refresh()
            return
        if refusal.code is RefusalCode.REMOVED_MEMBER:
            for member in believed:
                self.membership.told_removed(member)
            self.monitor.refresh()
        elif refusal.code in (RefusalCode.WRONG_INSTANCE, RefusalCode.ROLLED_BACK):
            self.pump.halt("this member's data directory is not the one it had")
            if refusal.code is RefusalCode.ROLLED_BACK:
                # Remember the rollback, because the peers could no longer detect it
                # after many restarts.
                self._update_log_identity(diverged=True, is_older_copy=True)
            self.stop(refusal.text, 1)

    def cluster_learned(self, cluster_id: int) -> None:
        """Record the id of the cluster that this member is joining."""
        self.identity = evolve(self.identity, cluster_id=cluster_id)
        self.admission.cluster_learned(cluster_id)
        self._update_log_identity(cluster_id=cluster_id)

    # Events of the pump.

    def ticked(self) -> None:
        """
        Do the work that is due at each tick of the member's timer, such as notifying
        idle watches, expiring leases, and comparing this member's data hashes with
        those of the others.
        """
        for node_id in self.network.receiving_from():
            if self.health.allows(Ability.REPLICATE):
                self.raft.report_heard(node_id)
        if refusal := self.health.refusal(Ability.WATCH):
            self.watches.end_all(refusal)
        patience = WATCH_PATIENCE * self.settings.election_timeout
        self.watches.ticked(Condition.NO_LEADER not in self.health.conditions, patience)
        self._tick_leases()
        self.reports.ticked()
        self.clocks.ticked()
        self._raise_log_format()
        self._flush_accounts()

    def _tick_leases(self) -> None:
        raft = self.raft
        # Nobody can renew a lease while the only member refuses all writes.
        is_serving = self.health.allows(Ability.WRITE) or len(self.store.members) > 1
        is_leading = raft.leading and is_serving
        self.working_time.ticked(
            is_leading=is_leading,
            hears_leader=raft.hears_leader,
            has_unapplied=raft.core.log.last_index() > self.store.applied_index,
            is_applying=self.store.is_preparing,
        )
        self.lease_expiry.ticked(raft.term if is_leading else None)

    def _flush_accounts(self) -> None:
        """
        Flush the store to disk once after authentication was enabled.

        While a member replays its log after a start, it shows its status without
        credentials if authentication is disabled in its store.  Without the flush, a
        restart could briefly expose the status in this way.
        """
        is_enabled = self.store.accounts.state.is_enabled
        if is_enabled and not self._has_flushed_accounts:
            if not self.disk.has_reserve():
                return  # a flush that runs out of space ends the process
            self.store.engine.begin_flush()
        self._has_flushed_accounts = is_enabled

    def _raise_log_format(self) -> None:
        """
        Switch the Raft log's on-disk format from format 1 to format 2 once every member
        runs a release that reads format 2.  Until then this member can still be
        downgraded.
        """
        identity = self.log.identity
        if identity is None or not identity.is_format_1 or self.is_full():
            return
        if self.raft.running and self.store.known_version >= LOG_FORMATS[2]:
            self._update_log_identity(is_format_1=False)

    def applied(self, entries: Sequence[Entry], commands: int) -> None:
        """
        Pass newly applied changes to the watches and the leases, and clear the health
        condition `REPLAYING` as soon as a restarted member has applied its log again.
        """
        if self.health.ruled_out and Condition.REPLAYING in self.health.conditions:
            self.monitor.refresh()
        self.watches.applied()
        self.lease_expiry.applied()
