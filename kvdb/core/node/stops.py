"""
Stops a member that may no longer take part in its cluster.

Rule: a cause that the next start must know is recorded in the log's identity first.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from kvdb.core.node.raft_state import RaftState
from kvdb.core.wal.log import WriteAheadLog


@define(slots=True, eq=False)
class Stops:
    """
    Stops this member, with one method for each cause.  In each, the argument `why` is
    the message for the operator.

    @ivar halt: ends this member's part in Raft, with the reason for waiting requests.
    @ivar record: changes the given fields of the log's identity.
    @ivar stop: ends the member with a reason and an exit status.
    """

    log: WriteAheadLog
    raft: RaftState
    halt: Callable[[str], None]
    record: Callable[..., None]
    stop: Callable[[str, int], None]

    def removed(self, why: str = "") -> None:
        """Stop with status 0, because the cluster has removed this member."""
        assert self.log.identity is not None, "a log without identity"
        if self.log.identity.removed:
            return  # already reported
        self.record(removed=True)
        self.stop(why or f"member {self.raft.node_id} was removed from the cluster", 0)

    def abandoned(self, why: str) -> None:
        """Stop as a removed member, because a recovery has named this one as lost."""
        self.halt("this member was named as lost in a recovery")
        self.removed(why)

    def diverged(self, why: str) -> None:
        """Stop with status 1, because this member's data differs from the others'."""
        if self.raft.running:
            self.record(diverged=True)
            self.halt("this member's data has diverged from the others'")
            self.stop(why, 1)

    def conflicts(self, why: str) -> None:
        """Stop with status 1, because the majority has applied other entries."""
        if self.raft.running:
            self.record(has_conflict=True)
            self.halt("this member has applied other entries than the majority")
            self.stop(why, 1)

    def wrong_directory(self, why: str, *, is_older_copy: bool) -> None:
        """Stop with status 1, because the cluster knows this member with other data."""
        self.halt("this member's data directory is not the one it had")
        if is_older_copy:
            # The peers could no longer detect the rollback after many restarts.
            self.record(diverged=True, is_older_copy=True)
        self.stop(why, 1)
