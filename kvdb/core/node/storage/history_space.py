"""
Fits the history to the disks, so that its oldest part gives way before a write is
refused.

Discarding history frees no space at once: it is swept from the store, and then the
engine rewrites its files.  So the history gets only a share of the space that the live
data leaves, and the rest takes the writes that arrive meanwhile::

    | live data | history | discarded history | headroom | log, and the reserves |
                |<------------- available -------------->|

Each member reports how much history its disk can keep, and has its own files rewritten
when its headroom runs low.  The leader compacts to what a majority of the voters can
keep, and slows writes down if they use the headroom faster than it comes back.

Rules:

* a minority or a learner never shortens the history, and a voter without a recent
  report counts as having space;
* a disk that is suddenly full for a few seconds costs no history;
* with `history_revisions` 0 and no `history_seconds`, nothing is discarded or slowed;
* all figures are estimates from this member's disk, and none is replicated.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import FRESH_SECONDS, NodeSettings
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.garbage import INHERITED_GARBAGE_BYTES
from kvdb.core.node.storage.write_gate import WriteGate
from kvdb.core.peer.report import HistoryReport, MemberReport
from kvdb.core.store.engine.base import Engine
from kvdb.core.store.history import MARK_BYTES
from kvdb.core.store.membership.member_rules import voters_of
from kvdb.core.store.store import Store

log = Logger(namespace="kvdb.node")

HISTORY_SHARE: Final = 3
"""On a small disk, the history may take the fraction 1 / `HISTORY_SHARE` of the space
that the live data leaves to the store.  The rest is for discarded history until the
engine has rewritten its files, and for the old files that a backup holds."""

AMPLE_HEADROOM_BYTES: Final = 1 << 30
"""History is never discarded for lack of space while the store can grow by this many
bytes."""

MIN_HISTORY_BYTES: Final = 4 << 20
"""The bytes of history that are kept until the disk is full.  Discarding them would
gain little space, and would end every watch that is slightly behind."""

HEADROOM_SECONDS: Final = 4.0
"""While the space of discarded history is urgently needed, writes are slowed down so
that the space that is left would last this many seconds."""

MIN_BYTES_PER_SECOND: Final = 8 << 20
"""The lowest rate to which writes are slowed down while they wait for the space of
discarded history."""

DIP_SECONDS: Final = 10.0
"""For this many seconds, a disk that has become full still counts as having the space
that it had before.  Another program may soon delete the file that has filled it, and
discarded history never comes back."""

WARNING_SECONDS: Final = 600.0
"""For this many seconds, the warning about a shortened history outlasts a compaction
for another reason.  Otherwise the two kinds of compaction would take turns to begin and
end it, as they do if Kubernetes compacts every five minutes."""

SHORTENED: Final = (
    "less history is kept than was configured, because the disks have no space for"
    " more: free some space, or lower --history or --history-bytes"
)

_UNLIMITED: Final = sys.maxsize


@define(slots=True, eq=False)
class _Dip:
    """Tells a disk that has only just become full from one that stays full."""

    _clock: IReactorTime
    _store: Store
    _began: tuple[float, int] | None = None  # the time, and `Store.deleted_bytes`

    def may_pass(self, *, is_full: bool) -> bool:
        """Whether the disk is full, but it is too early to discard history for that."""
        if not is_full:
            self._began = None
            return False
        now, deleted = self._clock.seconds(), self._store.deleted_bytes
        self._began = self._began or (now, deleted)
        since, deleted_before = self._began
        # Clients that delete keys to free space gain none until the history is cut.
        return now - since < DIP_SECONDS and deleted - deleted_before < MARK_BYTES


@define(slots=True, eq=False)
class HistorySpace:
    """
    Decides how much history the disks of the cluster can keep, and when this member
    needs the space of discarded history back.

    @ivar report_of: returns the age and the content of another member's recent report.
    @ivar limit: the bytes of history that a majority of the voters can keep.
    @ivar is_reclaim_due: whether this member's engine should rewrite its files.
    @ivar is_short: whether this member's headroom is running out.
    """

    _clock: IReactorTime
    _settings: NodeSettings
    _store: Store
    _raft: RaftState
    _disk: DiskHealth
    _gate: WriteGate
    report_of: Callable[[int], tuple[float, MemberReport] | None]
    limit: int = field(default=_UNLIMITED, init=False)
    is_reclaim_due: bool = field(default=False, init=False)
    is_short: bool = field(default=False, init=False)
    _is_warning: bool = field(default=False, init=False)
    _own_limit: int = field(default=_UNLIMITED, init=False)
    _cut_revision: int = field(default=0, init=False)
    # When the disks last lacked space, and when the history last began at their cut
    _limited_at: float = field(default=-math.inf, init=False)
    _cut_at: float = field(default=-math.inf, init=False)
    _engine: Engine | None = field(default=None, init=False)
    # `Store.swept_bytes` at the start of the last reclaim, and of the last finished one
    _reclaiming_bytes: int = field(default=0, init=False)
    _reclaimed_bytes: int = field(default=0, init=False)
    _own_dip: _Dip = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._own_dip = _Dip(self._clock, self._store)

    def report(self) -> HistoryReport:
        """What this member tells the others about its space for history."""
        return HistoryReport(self._own_limit, self._cut_revision)

    def warnings(self) -> list[str]:
        """The status's warning if less history is kept than was configured."""
        return [SHORTENED] if self._is_warning else []

    def note_cut(self, revision: int) -> None:
        """Record that history is compacted to `revision` for lack of space."""
        self._cut_revision = max(self._cut_revision, revision)

    def note_reclaim(self) -> None:
        """Record that the engine is asked to rewrite all of its files."""
        self._reclaiming_bytes = self._store.swept_bytes()

    def check(self) -> None:
        """Update the findings, and the rate of writes.  Called at every tick."""
        before = self._own_limit
        self._own_limit, self._gate.space_rate = _UNLIMITED, math.inf
        self.is_reclaim_due = self.is_short = False
        # A damaged store is neither swept nor rewritten.
        if not self._store.engine.damage.reason:
            self._follow_engine()
            self._measure()
        if self._own_dip.may_pass(is_full=self._disk.full is not None):
            self._own_limit = before
        self._ask_voters()
        self._update_warning()

    def _follow_engine(self) -> None:
        """Keep track of how much discarded history has left the engine's files."""
        store = self._store
        if store.engine is not self._engine:
            # A snapshot brings no garbage, but the files of an earlier run may.
            inherited = INHERITED_GARBAGE_BYTES if self._engine is None else 0
            self._reclaiming_bytes = max(0, store.swept_bytes() - inherited)
            self._engine = store.engine
        if not store.engine.is_reclaiming:
            self._reclaimed_bytes = self._reclaiming_bytes

    def _measure(self) -> None:
        """Work out how much history this member's own disk can keep."""
        store, settings = self._store, self._settings
        headroom = self._disk.headroom()
        # The headroom may be ample only because history was cut, so a warning ends by
        # the figure below, which then exceeds the present history.
        if headroom is None or (
            headroom >= AMPLE_HEADROOM_BYTES and not self._is_warning
        ):
            return
        engine, size = store.engine, store.size_bytes - store.engine.held_bytes
        # At most, because the engine's own compactions may have dropped some of it.
        garbage = min(max(0, store.discarded_bytes() - self._reclaimed_bytes), size)
        # The space of discarded history cannot be counted on while a view holds it.
        counted = store.history_bytes() + (0 if engine.is_reclaim_deferred else garbage)
        on_disk = min(counted, size)  # less than was counted, if the values compress
        available = max(0, headroom + on_disk)
        margin = min(available - available // HISTORY_SHARE, AMPLE_HEADROOM_BYTES)
        limit = (available - margin) * max(counted, 1) // max(on_disk, 1)
        limit = min(limit, _UNLIMITED)
        self._own_limit = max(limit, 0 if self._disk.full else MIN_HISTORY_BYTES)

        least = max(headroom // 2, MIN_HISTORY_BYTES)
        swept = store.swept_bytes() - self._reclaimed_bytes
        self.is_reclaim_due = not engine.is_reclaiming and swept > least
        self.is_short = headroom < margin // 2 or headroom < 0
        if self.is_short and garbage > least and settings.compacts_history:
            rate = max(headroom / HEADROOM_SECONDS, MIN_BYTES_PER_SECOND)
            self._gate.space_rate = rate

    def _ask_voters(self) -> None:
        """Set `limit` from the reports of the voters."""
        limits = []
        for node in voters_of(self._store.conf_state):
            if node == self._raft.node_id:
                limits.append(self._own_limit)
            elif (found := self.report_of(node)) is None:
                limits.append(_UNLIMITED)
            else:
                limits.append(found[1].history.limit)
                self.note_cut(found[1].history.cut_revision)
        limits.sort(reverse=True)
        self.limit = limits[len(limits) // 2] if limits else _UNLIMITED

    def _update_warning(self) -> None:
        """Warn while the history begins where a lack of space has cut it."""
        store, now = self._store, self._clock.seconds()
        if self.limit < self._settings.history_bytes:
            self._limited_at = now
            if 0 < store.compacted_revision <= self._cut_revision:
                self._cut_at = now
        elif now - self._limited_at >= FRESH_SECONDS:  # not merely a late report
            self._cut_at = -math.inf
        is_warning = now - self._cut_at < WARNING_SECONDS
        if is_warning and not self._is_warning:
            log.warn(
                "{warning} (about {size} MiB fit, and it now begins at revision"
                " {revision})",
                warning=SHORTENED,
                size=self.limit >> 20,
                revision=store.compacted_revision,
            )
        elif self._is_warning and not is_warning:
            log.info("disk space no longer limits the history")
        self._is_warning = is_warning
