"""
Decides how much history of keys the cluster keeps.

History is cut by a command that the leader proposes, so that every member forgets the
same revisions.  Clients can propose it too; if `history_revisions` is 0, only they do.
The leader also cuts the oldest history when the disks have no space for it
(`kvdb.core.node.storage.history_space`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import detach
from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import NO_HISTORY, NodeSettings
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.history_age import HistoryAge
from kvdb.core.node.storage.history_space import HistorySpace
from kvdb.core.node.storage.log_writer import LogWriter
from kvdb.core.store.commands import Command, Compact, Outcome
from kvdb.core.store.engine.base import EngineDamaged
from kvdb.core.store.store import Store

log = Logger(namespace="kvdb.node")

HISTORY_SLACK: Final = 10
"""History is compacted once it exceeds its limit by the fraction 1 / `HISTORY_SLACK`,
so that not every write causes a compaction."""

AGE_CHECK_SECONDS: Final = 60.0
"""The longest time between two compactions when history is limited by its age."""


@define(slots=True, eq=False)
class HistoryLimit:
    """
    Proposes a compaction whenever the history exceeds one of its limits.

    @ivar space: says how much history the disks can keep.
    @ivar is_compacting: whether such a proposal is in flight.
    """

    clock: IReactorTime
    time_of_day: Callable[[], float]
    settings: NodeSettings
    store: Store
    raft: RaftState
    disk: DiskHealth
    writer: LogWriter
    write: Callable[[Command], Deferred[Outcome]]
    space: HistorySpace
    is_compacting: bool = field(default=False, init=False)
    _next_age_check: float = field(default=0.0, init=False)
    _next_interval: float = field(init=False)
    _age: HistoryAge = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._age = HistoryAge(self.settings.history_seconds)
        self._next_interval = self.clock.seconds() + self.settings.history_interval

    def ticked(self) -> None:
        """On the leader, propose a compaction if the history exceeds its limits."""
        store, now = self.store, self.clock.seconds()
        if self.settings.history_seconds:  # on followers too, which may lead later
            self._age.note(now, self.time_of_day(), store.revision)
        is_due = not self.settings.history_interval or now >= self._next_interval
        if is_due:
            self._next_interval = now + self.settings.history_interval
        if self.raft.leading and not self.is_compacting and self.writer.full is None:
            target = self._history_target(is_due)
            if target > store.compacted_revision:
                self.is_compacting = True
                detach(self.write(Compact(target)).addBoth(self._compacted))

    def _history_target(self, is_due: bool) -> int:
        """
        The revision up to which history should be compacted now.  The result is 0 if
        the history is within its limits, or is compacted only on request.

        @param is_due: whether the limit in revisions or in time applies now.  Those in
            bytes and in disk space always do.
        """
        store, settings = self.store, self.settings
        bound, max_bytes = settings.history_revisions, settings.history_bytes
        target = 0
        if not settings.compacts_history:
            return target
        if bound == NO_HISTORY:
            return store.revision
        kept = store.revision - store.compacted_revision
        if is_due and settings.history_seconds:
            target = self._expired_revision()
        elif is_due and kept > bound + bound // HISTORY_SLACK:
            target = store.revision - bound
        if store.history_bytes() > max_bytes + max_bytes // HISTORY_SLACK:
            target = max(target, store.history_within(max_bytes))
        return max(target, self._revision_that_fits(target))

    def _revision_that_fits(self, configured: int) -> int:
        """
        The oldest revision that the disks have space to keep, or 0 if all of them fit.

        @param configured: the revision to which the history is compacted anyway.
        """
        store, limit = self.store, self.space.limit
        # Without any space the size is not asked, because it may leave out a large
        # deletion that an earlier release has applied.
        fits = limit and store.history_bytes() <= limit
        if fits or not self.disk.has_reserve():
            return 0
        revision = store.revision
        if limit:
            revision = store.history_within(limit - limit // HISTORY_SLACK)
        if revision > configured:
            self.space.note_cut(revision)
        return revision

    def _expired_revision(self) -> int:
        """
        The oldest revision to keep when history is limited by its age, or 0 if it is
        not yet time to check again.
        """
        now, kept = self.clock.seconds(), self.settings.history_seconds
        if now < self._next_age_check or self.store.engine.damage.reason:
            return 0
        self._next_age_check = now + min(kept / HISTORY_SLACK, AGE_CHECK_SECONDS)
        try:
            return self._age.expired(self.store, now)
        except EngineDamaged:
            return 0  # this member is about to hand over to one that can read it

    def _compacted(self, result: Outcome | Failure) -> None:
        self.is_compacting = False
        if isinstance(result, Failure):
            log.info(
                "could not compact history, will retry: {reason}",
                reason=result.getErrorMessage(),
            )
