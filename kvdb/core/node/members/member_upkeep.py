"""
Tasks that keep the replicated membership up to date.

The leader promotes joining members that have caught up to voters, records the data
directories of new members, and adds the successors of members that were removed for a
loss of their data (`kvdb.core.node.members.replacements`).  Each member records its own
name, and where it serves clients.  If members were moved while stopped
(`kvdb.core.wal.moves`), each records its new URL, and the leader those of all.

Rules:

* a task that failed is retried at the next tick, and runs only once at a time;
* nothing is proposed while the data must stay in an old format.  Once all members have
  this release, the leader records it (`kvdb.core.node.members.capabilities`);
* members agree on the form of their ids through the log
  (`kvdb.core.store.membership.member_ids`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvdb.common.tasks import detach
from kvdb.core.database import MembershipRefused, NotCaughtUp
from kvdb.core.health import Ability
from kvdb.core.node.health.reports import Reports
from kvdb.core.node.members.admission import Admission
from kvdb.core.node.members.membership import Membership
from kvdb.core.node.raft_state import RaftObserver, RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.messages import NO_NODE, ConfChangeType
from kvdb.core.store.commands import Command, Outcome, RegisterInstance, SetMember
from kvdb.core.store.log_checksum import BEGIN_CHECKSUM
from kvdb.core.store.membership.member_ids import KEEP_IDS, ROTATE_IDS, ROTATION_FORMAT
from kvdb.core.store.membership.member_rules import CAUGHT_UP_ENTRIES, can_commit
from kvdb.core.store.membership.replacements import unfinished
from kvdb.core.store.releases import (
    FOUNDING_FORMAT,
    MIN_VERSION,
    RECORDING_COMMANDS,
    since,
)
from kvdb.core.store.store import Store
from kvdb.core.wal.starts import NO_INSTANCE

log = Logger(namespace="kvdb.node")


@define(slots=True, eq=False)
class MemberUpkeep(RaftObserver):
    """
    Proposes the routine changes that keep the replicated membership up to date, such as
    promoting a learner that has caught up, or recording a member's client URL.  It
    looks for them at each tick of the timer.

    @ivar forget_moves: called once the store has durably recorded the new peer URLs
        that an operator set with `kvdbctl readdress` while the cluster was stopped, so
        that the file that lists them can be removed.
    """

    settings: NodeSettings
    store: Store
    raft: RaftState
    write: Callable[[Command], Deferred[Outcome]]
    membership: Membership
    admission: Admission
    reports: Reports
    forget_moves: Callable[[], None]
    _in_flight: set[tuple[str, int]] = field(factory=set)
    _has_announced_plain_ids: bool = False

    def ticked(self) -> None:
        if self.membership.capabilities.has_old_format():
            return
        if self.raft.leading or self._is_below_oldest_format():
            self._record_upgrade()
        if self.raft.leading:
            self.promote_learners()
            self._register_instances()
            self._add_successors()
        if self.raft.leader != NO_NODE:
            self._record_name_and_client_url()
            self._record_moves()
            self._settle_ids()
            if self.store.log_checksum.value is None:
                self._begin_checksum()

    def _begin_checksum(self) -> None:
        """Have all members begin the checksum of entries again: this one has none."""
        core, store = self.raft.status(), self.store
        # That forgets any earlier difference, so first see whether the log has a begin.
        # A follower's own commit index ends with its log, so it takes the leader's too.
        report = self.reports.latest(core.leader)
        commit_index = max(core.commit_index, report[1].commit_index if report else 0)
        if (
            (report or core.leader == self.raft.node_id)
            and (store.applied_term, store.applied_index) >= (core.term, commit_index)
            and self.reports.health.allows(Ability.CAMPAIGN)
        ):
            begin = partial(self.write, BEGIN_CHECKSUM)
            self._start_task("begin the checksum on", self.raft.node_id, begin)

    def leader_changed(self) -> None:
        # Waiting for a tick would let the first writes be applied by the old rules.
        if self.raft.leading:
            self._record_upgrade()

    def _is_below_oldest_format(self) -> bool:
        # A leader of 0.12.0 would wait for a member that is down.
        return (
            self.store.known_version < MIN_VERSION
            and self.raft.leader != NO_NODE
            and self.membership.capabilities.has_waited
        )

    def promote_learners(self) -> None:
        """
        Propose to make a voter of each joining member that has caught up with the
        leader.

        Replicas are left alone.  A member is a replica from its addition on or never,
        and ids are not reused, so a late proposal cannot promote one either.
        """
        for node in sorted(self.raft.status().learners):
            member = self.membership.store.members[node]
            if not member.replica and self._match_if_ready(node):
                change = partial(
                    self.membership.propose,
                    kind=ConfChangeType.ADD_NODE,
                    node_id=node,
                    url=member.url,
                    idempotency_key=b"",
                    check=partial(self.check_promotion, node),
                )
                self._start_task("promote", node, change)

    def check_promotion(self, node: int) -> int:
        """
        Check that the learner `node` can become a voter, and return the index up to
        which it holds the log.

        @raise NotCaughtUp: the learner is behind, or a majority of the new voters could
            not be reached.
        """
        match = self._match_if_ready(node)
        voters = self.membership.voters() | {node}
        if not match or not can_commit(voters, self.membership.reached()):
            raise NotCaughtUp(
                f"member {node} has not caught up with the leader, or is down",
                "Retry once it runs and has caught up.",
            )
        return match

    def _match_if_ready(self, node: int) -> int:
        """
        The index up to which a learner holds the log if it can be promoted, otherwise
        0.

        It must have caught up, and its instance id must be recorded first.  So a member
        that counts its votes, however far behind, also refuses an empty data directory
        that claims its id.
        """
        raft = self.raft.status()
        progress = raft.progress.get(node)
        if (
            progress is not None
            and progress.replicates
            and progress.recent_active
            and progress.match >= raft.last_index - CAUGHT_UP_ENTRIES
            and node in self.membership.reached()
            and not self._awaits_registration(node)
        ):
            return progress.match
        return 0

    def _awaits_registration(self, node: int) -> bool:
        """Whether the instance id of `node` has been seen, but is not recorded yet."""
        return (
            self.membership.store.members[node].instance_id == NO_INSTANCE
            and self.admission.instance_of(node) != NO_INSTANCE
        )

    def _register_instances(self) -> None:
        for member in self.membership.store.members.values():
            if self._awaits_registration(member.id):
                instance = self.admission.instance_of(member.id)
                command = RegisterInstance(member.id, instance)
                self._start_task("register", member.id, partial(self.write, command))

    def _add_successors(self) -> None:
        membership = self.membership
        for node, one in membership.store.replacements.items():
            if not one.successor:
                change = partial(
                    membership.propose,
                    kind=ConfChangeType.ADD_LEARNER_NODE,
                    node_id=membership.next_id(),
                    url=one.url,
                    idempotency_key=b"",
                    check=partial(self._check_vacancy, node),
                    replica=one.replica,
                )
                self._start_task("replace", node, change)

    def _check_vacancy(self, node: int) -> int:
        # Only a leader knows this for certain.  A late addition could bring back a
        # successor that an operator has removed.
        if not self.raft.leading or self.store.replacements[node].successor:
            raise MembershipRefused(
                "it has a successor, or this member no longer leads"
            )
        return 0

    def _record_upgrade(self) -> None:
        membership = self.membership
        is_replacing = unfinished(self.store.replacements, self.store.members)
        if is_replacing and self.store.known_version >= MIN_VERSION:
            return  # the successor may yet be started with an earlier release
        for command in RECORDING_COMMANDS:
            version = since(command)
            if membership.store.known_version >= version:
                return
            if membership.capabilities.has(version):
                if not membership.store.id_rotation:
                    # This precedes the new format, at which a founder that has only
                    # just started would propose to rotate the ids that clients know.
                    self._announce_plain_ids()
                write = partial(self.write, command)
                self._start_task("upgrade", self.raft.node_id, write)
                return

    def _settle_ids(self) -> None:
        """
        If the members might otherwise disagree, propose a command that decides how all
        of them show member ids to etcd clients: unchanged, or with their bits rotated
        so that JavaScript does not round them
        (`kvdb.core.store.membership.member_ids`).
        """
        store = self.store
        if store.format_version >= ROTATION_FORMAT:
            if store.id_form.is_pending:
                rotate = partial(self.write, ROTATE_IDS)
                self._start_task("rotate the ids on", self.raft.node_id, rotate)
        elif (
            store.format_version == FOUNDING_FORMAT
            and not (store.id_rotation or self._has_announced_plain_ids)
            and any(one.instance_id == NO_INSTANCE for one in store.members.values())
        ):
            # This member may have been restarted before all founders had met.  It
            # cannot tell that from an upgrade, so the others must follow it.
            self._announce_plain_ids()

    def _announce_plain_ids(self) -> None:
        def announced(_: object) -> None:
            self._has_announced_plain_ids = True

        self._start_task(
            "keep the ids on",
            self.raft.node_id,
            lambda: self.write(KEEP_IDS).addCallback(announced),
        )

    def _record_name_and_client_url(self) -> None:
        """
        Propose to record this member's name and client URL in the replicated
        membership, if the values there differ.
        """
        node = self.raft.node_id
        known = self.membership.store.members.get(node)
        url = self.reports.client_url
        if known is None or not url:
            return
        name = self.settings.name or f"member-{node}"
        is_recorded = (known.name, known.client_urls) == (name, (url,))
        if not is_recorded:
            command = SetMember(node, name=name, client_urls=(url,))
            self._start_task("record", node, partial(self.write, command))

    def _record_moves(self) -> None:
        """
        Propose to record in the replicated membership the new peer URLs that an
        operator set with `kvdbctl readdress` while the cluster was stopped.
        """
        membership = self.membership
        if not membership.moves:
            return
        moved = [
            member
            for member in membership.store.members.values()
            if membership.url_of(member) != member.url
        ]
        if not moved and membership.store.engine.flushed():
            membership.moves.clear()
            self.forget_moves()
        for one in moved:
            if self.raft.leading or one.id == self.raft.node_id:
                url = membership.url_of(one)
                change = partial(membership.update, one.id, url)
                self._start_task("move", one.id, change)

    def _start_task(
        self, what: str, node: int, begin: Callable[[], Awaitable[object]]
    ) -> None:
        """
        Start a membership task, such as a promotion, by calling `begin`, unless the
        task named `what` is already in flight for the member `node`.  A failure is only
        logged, since the next tick tries again.
        """
        if (what, node) in self._in_flight:
            return
        self._in_flight.add((what, node))

        async def finish(task: Awaitable[object]) -> None:
            try:
                await task
            except Exception as error:
                log.info(
                    "could not {what} member {node}, will retry: {reason}",
                    what=what,
                    node=node,
                    reason=str(error),
                )
            finally:
                self._in_flight.discard((what, node))

        detach(Deferred.fromCoroutine(finish(begin())))
