"""
What the parts of a node see of the Raft core, which `kvdb.core.node.pump` drives.

::

    RaftObserver  is told of ticks, changes of the leader, and applied entries
    RaftState     reads the term, the role and the leader
    RaftControl   also starts elections, and gives up leadership

A part asks for the least of these that it needs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from attrs import define, field

from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.confchange import Change
from kvdb.core.raft.messages import NO_NODE, ConfState, Entry, Role
from kvdb.core.raft.raft import Raft
from kvdb.core.raft.rawnode import RawNode
from kvdb.core.raft.status import Status

MISSED_HEARTBEATS: Final = 3
"""The number of heartbeats that a follower may miss and still count as being in contact
with its leader."""


class RaftObserver:
    """
    Base class of the parts of a node that react to timer ticks, leader changes and
    applied entries.  Each method does nothing unless a subclass overrides it.
    """

    __slots__ = ()

    def ticked(self) -> None:
        """Called at every tick of the node's timer (`NodeSettings.tick`)."""

    def leader_changed(self) -> None:
        """Called when the known leader or this member's Raft role has changed."""

    def applied(self, entries: Sequence[Entry], commands: int) -> None:
        """
        Called after a batch of committed log entries was applied to the store.

        @param commands: the number of commands in the `entries`.
        """

    def halted(self, why: str) -> None:
        """Called when the Raft loop has stopped for good, with the reason."""


@define(slots=True, eq=False)
class RaftState:
    """
    The present state of this member's Raft core, to be read only.

    @ivar core: the core itself, for the details that have no property here.
    @ivar running: whether the pump has been started, and has not been halted.
    """

    _raw_node: RawNode
    _settings: NodeSettings
    core: Raft = field(init=False)
    node_id: int = field(init=False)
    running: bool = field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self.core = self._raw_node.raft
        self.node_id = self.core.id

    def status(self) -> Status:
        """
        A copy of the Raft core's state: role, term, indexes and followers' progress.
        """
        return self._raw_node.status()

    @property
    def term(self) -> int:
        """The Raft term that this member is in."""
        return self.core.term

    @property
    def leading(self) -> bool:
        """Whether this member is the leader, as far as it knows."""
        return self.core.role is Role.LEADER

    @property
    def leader(self) -> int:
        """
        The id of the leader that this member knows, or `NO_NODE` if it knows none.
        """
        return self.core.leader

    @property
    def commit_index(self) -> int:
        """The index of the last entry that this member knows to be committed."""
        return self.core.log.committed

    @property
    def hears_leader(self) -> bool:
        """Whether this member follows a leader whose last heartbeats have arrived."""
        core = self.core
        if core.leader in (NO_NODE, self.node_id):
            return False
        return (
            core.election_elapsed <= MISSED_HEARTBEATS * self._settings.heartbeat_ticks
        )

    @property
    def vote(self) -> int:
        """The member that this one has voted for in the current term, if any."""
        return self.core.vote


@define(slots=True, eq=False)
class RaftControl(RaftState):
    """
    The state of this member's Raft core, and the commands that change it.

    @param wake: has the pump process what a command has produced.
    """

    _wake: Callable[[], None]

    def report_unreachable(self, node: int) -> None:
        """
        Notify the Raft core that recent messages to the member `node` may be lost.
        """
        if self.running:
            self._raw_node.report_unreachable(node)
            self._wake()

    def report_heard(self, node: int) -> None:
        """Notify the Raft core that part of a long message from `node` has arrived."""
        if self.running:
            self._raw_node.report_heard(node)
            self._wake()

    def report_snapshot(self, node: int, ok: bool) -> None:
        """Notify the Raft core whether the snapshot sent to `node` has arrived."""
        if self.running:
            self._raw_node.report_snapshot(node, ok)
            self._wake()

    def transfer_leadership(self, to: int) -> None:
        """Ask the leader, which may be this member, to transfer leadership to `to`."""
        self._raw_node.transfer_leadership(to)
        self._wake()

    def step_down(self) -> None:
        """Make this member stop leading at once, without waiting for a successor."""
        self._raw_node.step_down()
        self._wake()

    def forget_leader(self) -> None:
        """Make this member forget its leader, so that it grants pre-votes at once."""
        self._raw_node.forget_leader()
        self._wake()

    def campaign(self) -> None:
        """Start an election, beginning with pre-votes."""
        self._raw_node.campaign()
        self._wake()

    def apply_conf_change(self, change: Change) -> ConfState:
        """Give the core a membership change that is being applied to the store."""
        return self._raw_node.apply_conf_change(change)
