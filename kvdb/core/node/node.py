"""
One cluster member, as the layers above and the peer connections see it.

`Node` implements `Database` and `kvdb.core.peer.peers.PeerHandler`.  It refuses what
the member's health rules out, and passes every other call to the part that is
responsible for it (see `kvdb.core.node.parts`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import Logger

from kvdb.common.names.warnings import WarningName
from kvdb.common.tasks import Completion
from kvdb.core.database import (
    BatchListener,
    CallHandler,
    LeaderResponse,
    NodeStatus,
    Position,
    Selection,
    SlowWatch,
    Stopping,
    Unavailable,
    Watch,
    WatchListener,
    Withdraw,
    nothing_to_withdraw,
)
from kvdb.core.health import Ability, Condition, Unhealthy
from kvdb.core.node.backup.online import OpenBackup
from kvdb.core.node.leader_calls import CALL_TYPES
from kvdb.core.node.parts import Parts
from kvdb.core.node.pump import Handlers
from kvdb.core.node.raft_state import RaftObserver
from kvdb.core.node.reads import ReaderKind
from kvdb.core.node.status import alarms, node_status
from kvdb.core.node.storage.snapshots import Incoming
from kvdb.core.node.timestamps import time_ms_of
from kvdb.core.peer.handshake import Hello, Refusal
from kvdb.core.peer.rejoining import RejoinRequest, Verdict
from kvdb.core.peer.report import MemberReport
from kvdb.core.peer.snapshots import SnapshotRefused
from kvdb.core.raft.messages import Entry, Message
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.commands import Command, Member, Outcome
from kvdb.core.store.pools import store_pools
from kvdb.core.store.releases import LOG_FORMATS
from kvdb.core.store.store import Settled
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

log = Logger(namespace="kvdb.node")

WATCH_PATIENCE: Final = 3
"""The number of election timeouts without a leader after which a member considers the
cluster unavailable, and ends watches so that their clients can move to another
member."""


@define(slots=True, eq=False, repr=False)
class Node(Parts, RaftObserver):
    """
    One member of a cluster.  Call `attach` and then `start` before any other method.
    """

    _has_flushed_accounts: bool = field(init=False, default=False)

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
            self.cut_links,
            self.divergence,
            self.contact,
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

    @property
    def error(self) -> BaseException | None:
        """The fatal error that has stopped this node, if any."""
        return self.pump.error

    @property
    def leader_changes(self) -> int:
        """How often this member has seen a different member become the leader."""
        return self.pump.leader_changes

    # Database.

    def add_batch_listener(self, listener: BatchListener) -> None:
        self.applier.listeners.append(listener)

    def write(self, command: Command) -> Deferred[Outcome]:
        if self.health.ruled_out and (error := self.health.refusal(Ability.WRITE)):
            return fail(error)
        return self.requests.write_follow_up(command)

    def write_together(self, commands: Sequence[Command]) -> Deferred[Outcome]:
        if self.health.ruled_out and (error := self.health.refusal(Ability.WRITE)):
            return fail(error)
        return self.requests.write_together(commands)

    def write_for(
        self,
        command: Command,
        caller: Completion[Outcome],
        deadline: float | None = None,
        permit: Permit | None = None,
    ) -> Withdraw:
        if self.health.ruled_out and (error := self.health.refusal(Ability.WRITE)):
            caller.errback(error)
            return nothing_to_withdraw
        return self.requests.write_for(command, caller, deadline, permit)

    def is_in_touch(self) -> bool:
        if self.health.ruled_out or self.proposals.is_slow:
            return False
        return self.contact.is_in_touch

    def needs_current_store(self, command: Command) -> bool:
        return self.requests.needs_current_store(command)

    def early_refusal(self, deadline: float | None) -> Unavailable | None:
        if not self.proposals.may_refuse:
            return None
        return self.requests.early_refusal(deadline)

    def may_delay_renewals(self) -> bool:
        return not (self.health.ruled_out or self.requests.holds_writes_back())

    def note_pile_up(self, is_piling_up: bool) -> None:
        self.requests.note_pile_up(is_piling_up)

    def read_for(self, caller: Completion[None], is_urgent: bool = False) -> None:
        if self.health.ruled_out and (error := self._before_degraded_read()):
            caller.errback(error)
        elif is_urgent:
            self.requests.read_for(caller, ReaderKind.URGENT)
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
            WarningName.NOT_UPGRADED.of_all(self.capabilities.warnings()),
            WarningName.PEER_URL_CHANGED.of_all(self.membership.warnings()),
            WarningName.MEMBER_REFUSED.of_all(self.refused_members.warnings()),
            WarningName.MEMBER_REPLACED.of_all(self.replacements.warnings()),
            WarningName.OTHER_CLUSTER.of_all(self.other_clusters.warnings()),
            WarningName.LOST_MEMBER_RETURNED.of_all(self._abandoned_members.warnings()),
            WarningName.BACKUP.of_all(self.backup_progress.warnings()),
            WarningName.BROKEN_LINK.of_all(self.no_leader_log.warnings()),
            WarningName.BROKEN_LINK.of_all(self.cut_links.warnings()),
            WarningName.CLOCK_SKEW.of_all(self.clocks.warnings()),
            WarningName.SHORT_HISTORY.of_all(self.history_space.warnings()),
            self.more_warnings(),
        )
        status = node_status(self._status_sources, self.reports, warnings)
        return evolve(
            status, alarms=self.alarms(), backup=self.backup_progress.status()
        )

    def alarms(self) -> list[str]:
        """Describe each fault of this member or cluster that needs an operator."""
        return [
            *self.divergence.alarms,
            *alarms(self._status_sources, self.reports),
            *self.snapshots.alarms(),
            *self.replacements.alarms(),
        ]

    def pools(self) -> Mapping[Limit, PoolUse]:
        return {
            Limit.WATCHES: self.watches.pool_use(),
            Limit.BACKUPS: self.backups.pool_use(),
            Limit.WAITING_WRITES: self.proposals.pool_use(),
            Limit.WAITING_READS: self.pump.reads.pool_use(),
            **store_pools(self.store),
        }

    def is_in_outage(self) -> bool:
        return self.watches.is_in_outage

    def is_ready(self) -> bool:
        return self.health.allows(Ability.READY)

    # Callbacks of the peer connections.

    def judge(self, hello: Hello) -> Refusal | None:
        return self.handshakes.judge(hello)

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
            self.contact.heard(sender)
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
            self.divergence.received(sender, report)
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
        self.handshakes.refused(node_id, refusal)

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
