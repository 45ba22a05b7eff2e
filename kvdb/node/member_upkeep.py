"""
Tasks that keep the replicated membership up to date.

The leader promotes learners that have caught up to voters, and records the data
directories of new members.  Each member records its own name, and where it serves
clients.  If members were moved while stopped (`kvdb.wal.moves`), each records its new
URL, and the leader those of all.

Rules:

* a task that failed is retried at the next tick, and runs only once at a time;
* names and URLs are recorded once all members can apply that;
* once all have this release, the leader records it (`kvdb.node.capabilities`);
* members agree on the form of their ids through the log (`kvdb.store.member_ids`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.database import Unavailable
from kvdb.node.admission import Admission
from kvdb.node.membership import Membership
from kvdb.node.pump import Pump, PumpObserver
from kvdb.node.reports import Reports
from kvdb.raft.messages import NO_NODE, ConfChangeType
from kvdb.store.commands import RegisterInstance, SetMember
from kvdb.store.member_ids import KEEP_IDS, ROTATE_IDS, ROTATION_FORMAT
from kvdb.store.member_rules import CAUGHT_UP_ENTRIES, can_commit
from kvdb.store.releases import (
    COMMAND_VERSIONS,
    FOUNDING_FORMAT,
    MAX_VERSION,
    NEWEST,
    STORE_FORMATS,
)
from kvdb.wal.starts import NO_INSTANCE

log = Logger(namespace="kvdb.node")


@define(slots=True, eq=False)
class MemberUpkeep(PumpObserver):
    """@ivar forget_moves: called once the moves are recorded, and durable."""

    pump: Pump
    membership: Membership
    admission: Admission
    reports: Reports
    forget_moves: Callable[[], None]
    _under_way: set[tuple[str, int]] = field(factory=set)
    _has_announced_plain_ids: bool = False

    def ticked(self) -> None:
        if self.pump.store.id_form.is_pending:
            self._check_founders()
        if self.pump.leading:
            self.promote_learners()
            self._register_instances()
            self._record_upgrade()
        if self.pump.leader != NO_NODE:
            self._record_itself()
            self._record_moves()
            self._settle_ids()

    def promote_learners(self) -> None:
        """Promote the learners that have caught up."""
        for node in sorted(self.pump.status().learners):
            if self._caught_up(node):
                change = partial(
                    self.membership.propose,
                    ConfChangeType.ADD_NODE,
                    node,
                    self.membership.store.members[node].url,
                    b"",
                    partial(self.check_promotion, node),
                )
                self._once("promote", node, change)

    def check_promotion(self, node: int) -> int:
        """
        The index up to which a learner holds the log.

        @raise Unavailable: it cannot be promoted now.
        """
        match = self._caught_up(node)
        voters = self.membership.voters() | {node}
        if not match or not can_commit(voters, self.membership.reached()):
            raise Unavailable("it has fallen behind, or cannot be reached")
        return match

    def _caught_up(self, node: int) -> int:
        """
        The index up to which a learner holds the log if it has caught up, otherwise 0.
        """
        raft = self.pump.status()
        progress = raft.progress.get(node)
        if (
            progress is not None
            and progress.replicates
            and progress.recent_active
            and progress.match >= raft.last_index - CAUGHT_UP_ENTRIES
        ):
            return progress.match
        return 0

    def _register_instances(self) -> None:
        for member in self.membership.store.members.values():
            instance = self.admission.instance_of(member.id)
            if member.instance_id == NO_INSTANCE and instance != NO_INSTANCE:
                command = RegisterInstance(member.id, instance)
                self._once("register", member.id, partial(self.pump.write, command))

    def _record_upgrade(self) -> None:
        membership = self.membership
        is_recorded = membership.store.known_version >= MAX_VERSION
        if self.pump.full or self.pump.gate.others_full:
            return  # an earlier release may need less space: keep the way back
        if not is_recorded and membership.capabilities.has(MAX_VERSION):
            if not membership.store.id_rotation:
                # This precedes the new format, at which a founder that has only just
                # started would propose to rotate the ids that clients already know.
                self._announce_plain_ids()
            self._once("upgrade", self.pump.node_id, partial(self.pump.write, NEWEST))

    def _check_founders(self) -> None:
        """Show plain ids if a member runs a release that cannot rotate them."""
        version = STORE_FORMATS[ROTATION_FORMAT]
        if self.membership.capabilities.has_met_earlier_than(version):
            self.pump.store.id_form.expect_no_rotation()

    def _settle_ids(self) -> None:
        """Tell the other members which ids this one shows, if they may show others."""
        store = self.pump.store
        if store.format_version >= ROTATION_FORMAT:
            if store.id_form.is_pending:
                rotate = partial(self.pump.write, ROTATE_IDS)
                self._once("rotate the ids on", self.pump.node_id, rotate)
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

        self._once(
            "keep the ids on",
            self.pump.node_id,
            lambda: self.pump.write(KEEP_IDS).addCallback(announced),
        )

    def _record_itself(self) -> None:
        """Record this member's name, and where it serves clients."""
        node = self.pump.node_id
        known = self.membership.store.members.get(node)
        url = self.reports.client_url
        if known is None or not url:
            return
        name = self.pump.settings.name or f"member-{node}"
        is_recorded = (known.name, known.client_urls) == (name, (url,))
        if not is_recorded and self._can_set_members():
            command = SetMember(node, name=name, client_urls=(url,))
            self._once("record", node, partial(self.pump.write, command))

    def _record_moves(self) -> None:
        """Record the new URLs of members that were moved."""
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
        if moved and self._can_set_members():
            for one in moved:
                if self.pump.leading or one.id == self.pump.node_id:
                    url = membership.url_of(one)
                    change = partial(membership.update, one.id, url)
                    self._once("move", one.id, change)

    def _can_set_members(self) -> bool:
        return self.membership.capabilities.has(COMMAND_VERSIONS[SetMember])

    def _once(self, what: str, node: int, begin: Callable[[], Deferred[Any]]) -> None:
        if (what, node) in self._under_way:
            return
        self._under_way.add((what, node))

        def ended(result: object) -> None:
            self._under_way.discard((what, node))
            if isinstance(result, Failure):
                log.info(
                    "could not {what} member {node}, will retry: {reason}",
                    what=what,
                    node=node,
                    reason=result.getErrorMessage(),
                )

        begin().addBoth(ended)
