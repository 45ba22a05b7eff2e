"""
Warnings in the log while a member knows no leader.

A member that cannot win an election keeps campaigning, and its attempts do not say why
they fail.  Operators need to know what they can act on: which members are needed, and
which of them this one reaches; or that it is waiting to be added.  Each connection
carries messages in one direction, so a member whose peer port is closed can connect to
all others and still hear nothing.  That is also a warning in its status.

Rules: the message is logged after a while, then at long intervals, and when a leader is
known again; meanwhile the core's `info` lines are logged at level `debug`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Final

from attrs import define
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.common.escaping import shell_word
from kvdb.core.node.explanations import NOT_ADDED
from kvdb.core.node.raft_logger import NodeRaftLogger
from kvdb.core.node.raft_state import RaftObserver, RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.messages import NO_NODE

log = Logger(namespace="kvdb.node")

PATIENCE: Final = 3
"""
Election timeouts without a leader before a warning is logged.  A normal election ends
sooner.
"""

REPEAT_SECONDS: Final = 60.0
"""Seconds between repetitions of the warning that no leader is known."""


@define(slots=True, eq=False)
class NoLeaderLog(RaftObserver):
    """
    Warns while this member knows no leader, and says which voters it reaches.

    @ivar voters: returns the ids of the voters.
    @ivar connected: returns the ids of the members that this one is connected to.
    @ivar connected_from: returns the ids of the members that have connected to this
        one.
    @ivar url: this member's peer URL.
    """

    clock: IReactorTime
    settings: NodeSettings
    raft: RaftState
    core_log: NodeRaftLogger
    voters: Callable[[], Collection[int]]
    connected: Callable[[], Collection[int]]
    connected_from: Callable[[], Collection[int]]
    url: str
    _since: float | None = None
    _next: float = 0.0

    def ticked(self) -> None:
        now = self.clock.seconds()
        if self.raft.leader != NO_NODE:
            self._since = None
        elif self._since is None:
            self._since = now
            self._next = now + PATIENCE * self.settings.election_timeout
        elif now >= self._next:
            self._next = now + REPEAT_SECONDS
            if not self.voters():
                self._warn_not_added()
                return
            self.core_log.repeats = True
            self._warn_no_leader(now - self._since)

    def _warn_no_leader(self, seconds: float) -> None:
        voters = sorted(self.voters())
        reached = sorted({*self.connected()} & {*self.connected_from()} & {*voters})
        one_way = self._one_way_text()
        what = "member {node} reaches {reached}"
        if one_way:
            what = f"{what}; {{one_way}}" if reached else "{one_way}"
        log.warn(
            "no leader is known for {seconds:.1f} s: {needed} of the voters {voters}"
            " must run and reach each other; " + what,
            seconds=seconds,
            needed=len(voters) // 2 + 1,
            voters=", ".join(map(str, voters)),
            node=self.raft.node_id,
            reached=", ".join(map(str, reached)) or "none of the others",
            one_way=one_way,
        )

    def warnings(self) -> Iterator[str]:
        """
        Yield a warning for the status if no leader has been known for a while, and
        voters that this member has connected to do not connect to it.
        """
        if self._since is None:
            return
        seconds = self.clock.seconds() - self._since
        is_long = seconds >= PATIENCE * self.settings.election_timeout
        if is_long and (one_way := self._one_way_text()):
            yield one_way

    def _one_way_text(self) -> str:
        """
        Say which voters accept this member's connections but have made none to it, and
        what to do; empty if there are none.
        """
        incoming = {*self.connected_from()}
        silent = sorted(({*self.connected()} & {*self.voters()}) - incoming)
        if not silent:
            return ""
        listed, node = ", ".join(map(str, silent)), self.raft.node_id
        if incoming:
            what = f"member {node} can connect to {listed}, but gets no connection back"
        else:
            what = (
                f"nobody has connected to member {node}, although it can connect to"
                f" {listed}"
            )
        return (
            f"{what}.  If it has a new address, the others find that once their DNS"
            " has dropped the old one.  Otherwise check that no firewall closes its"
            f" peer port, and that {self.url} leads to it from the other machines"
        )

    def _warn_not_added(self) -> None:
        log.warn(
            "{why}.  Add it by POST /{node} with the body {url} to any member, or"
            " kvdbctl member add {node} {quoted_url}",
            why=NOT_ADDED,
            node=self.raft.node_id,
            url=self.url,
            quoted_url=shell_word(self.url),
        )

    def leader_changed(self) -> None:
        if self.raft.leader != NO_NODE and self.core_log.repeats:
            self.core_log.repeats = False
            log.info(
                "a leader is known again: member {leader}", leader=self.raft.leader
            )
