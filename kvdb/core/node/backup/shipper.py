"""
The leader's part of continuous backup: it uploads full backups, and ships the log
entries that are applied between them.

::

    log   --applied entries--> segments, every few seconds  --> | BackupDestination |
    store --pieces-----------> full backups, and pruning    --> |                   |

Each of the two rows is a task with at most one call of the storage in flight, so a long
full backup does not delay segments, and storage that hangs makes nothing pile up.

Rules:

* Nothing in the cluster waits for the storage.  Unshipped entries stay in the log up to
  a bound (`kvdb.core.node.storage.log_compaction`).  Beyond it there is a gap, and a
  new chain begins.
* The storage is the only record of progress: a new leader continues where it ends.
* A leader continues a chain only if its own log shows that the chain is its cluster's.
  A history that a copy of the cluster has continued is left for a new one.
* The storage is not touched while the store has an old format.  The member may still
  return to its earlier release, which must find the place as it has left it.
* Only applied entries are shipped.  They are the same on all members, so a deposed
  leader may finish its upload.
* After a change of the recipients a full backup follows, and the status warns until it
  is stored, because the new keys open nothing before it.
* An error of a task is shown and retried, and never stops the member.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.lanes import Lane
from kvdb.common.tasks import detach
from kvdb.core.backup.link import (
    UPGRADED_CHAIN,
    chain_of,
    first_link,
    has_witness,
    new_chain,
)
from kvdb.core.backup.place import Claimant
from kvdb.core.backup.retention import Retention
from kvdb.core.database import DatabaseError
from kvdb.core.health import Ability, Health
from kvdb.core.node.backup.destination import (
    BackupDestination,
    BackupFailed,
    ChainEnd,
    Claimed,
)
from kvdb.core.node.backup.online import Backups, OpenBackup
from kvdb.core.node.backup.progress import WITNESS_ENTRIES, BackupProgress
from kvdb.core.node.raft_state import RaftObserver, RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.timestamps import time_ms_of
from kvdb.core.raft.messages import Entry
from kvdb.core.raft.storage import LogCompacted
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.releases import MIN_VERSION
from kvdb.core.store.snapshots.backup_view import without_token_key
from kvdb.core.store.store import Store
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.segment import CorruptLog

log = Logger(namespace="kvdb.node")

SHIP_EARLY_BYTES: Final = 2 << 20
"""The bytes of unshipped entries that are shipped without waiting for the interval.  So
a heavy load does not reach the bound of the log, and the entries are still in
memory."""

MAX_SHIPPED_BYTES: Final = 8 << 20
"""The bytes of entries after which a segment of continuous backup ends."""

SHIP_SLICE_BYTES: Final = 256 << 10
"""The bytes of entries that are read for a segment in one turn of the reactor."""

UNCHANGED_SECONDS: Final = 300.0
"""How long entries may stay unshipped if they change nothing that a restore keeps.
Otherwise the renewals of one lease would write an object at every interval."""

CLAIM_SECONDS: Final = 300.0
"""The seconds between two listings of the newest chain, which find missing objects."""

PRUNE_SECONDS: Final = 3600.0
"""The longest time between two removals of backups that exceed the retention."""

MAX_RETRY_SECONDS: Final = 300.0
"""The longest pause before a failed full backup or pruning is repeated.  The pause
doubles from one second, because an attempt may read the whole store."""

STALLED_UPLOAD_SECONDS: Final = 600.0
"""How long the storage may accept nothing of a full backup before that is abandoned.
An open backup keeps files that the storage engine could otherwise delete."""

LAST_UPLOAD_SECONDS: Final = 2.0
"""How long a stopping member waits for its last upload."""

RECENT_LEADER_SECONDS: Final = 15.0
"""A stopping member makes a last upload if it was the leader within so many seconds.
It has just handed over, and its successor may be stopping too."""

PREDECESSOR_SECONDS: Final = 5.0
"""How long a new leader waits for its predecessor's last upload, if its own log begins
after the end of the backup.  That is so on a member that has just joined."""

DISAGREEMENT_SECONDS: Final = 600.0
"""The least time between full backups that changes of the recipients cause while the
members disagree about them.  Otherwise each change of leader could cause one."""

_NEW_RECIPIENTS: Final = (
    "the newest full backup may be for other keys than those in --backup-recipient:"
    " keep the earlier private key, because a restore needs it until the next full"
    " backup is stored"
)


def _doubled(pause: float) -> float:
    return min(2 * pause, MAX_RETRY_SECONDS)


class _Abandoned(Exception):
    """A task has ended early for a reason that is no fault of the backup."""


@define(slots=True, eq=False)
class _Upload:
    """
    A full backup that is being uploaded.

    @ivar index: the last entry that it contains.
    @ivar link: the link at that entry; None until the segments have reached it.
    @ivar read_at: when the storage last took a piece.
    @ivar aborted: the error with which the upload must end, if any.
    """

    backup: OpenBackup
    read_at: float
    index: int
    link: str | None = None
    aborted: Exception | None = None

    def abort(self, error: Exception) -> None:
        self.aborted = self.aborted or error
        self.backup.close()


@define(slots=True, eq=False)
class BackupShipper(RaftObserver):
    """
    Keeps the continuous backup in `destination` current while this member leads.

    @ivar backups: opens the full backups.
    @ivar progress: receives what has been stored.
    """

    clock: IReactorTime
    time_of_day: Callable[[], float]
    random: Random
    settings: NodeSettings
    store: Store
    log: WriteAheadLog
    raft: RaftState
    health: Health
    read_barrier: Callable[[], Deferred[None]]
    backups: Backups
    destination: BackupDestination
    progress: BackupProgress
    # The last entry of the chain that is being written; None until a chain is begun.
    _cursor: int | None = None
    _link: str = ""  # at the cursor
    _history: str = ""  # empty until the first claim
    _foreign: set[str] = field(factory=set)  # histories with another copy's entries
    # When this member first knew each stored full backup, by its index.
    _known_since: dict[int, float] = field(factory=dict)
    _old_index: int = 0
    # The last entry of the segment that is being uploaded, or whose upload has failed.
    _unconfirmed_index: int | None = None
    # The index and revision at which it stopped leading, until they are shipped.
    _owed: tuple[int, int] | None = None
    _led_until: tuple[int, int] = (0, 0)  # the same, but also after they are shipped
    _notice: str = ""  # at the last claim
    _recipients_index: int = 0  # see `kvdb.core.backup.place.Claim`
    _waits_until: float = -math.inf
    _next_check: float = -math.inf
    # The index of that chain's full backup; None until it is completely stored.
    _full_index: int | None = None
    _upload: _Upload | None = None
    _claimed: frozenset[int] | None = None  # the instances, while the claim is current
    _claimed_term: int = 0
    _shipped_content: object = None
    _tasks: dict[str, Deferred[None]] = field(factory=dict)
    _errors: dict[str, str] = field(factory=dict)
    _next_round: float = -math.inf
    _next_claim: float = -math.inf
    _next_full: float = -math.inf
    _next_prune: float = -math.inf
    _quiet_until: float = -math.inf
    _led_at: float = -math.inf
    _full_retry_seconds: float = 1.0
    _prune_retry_seconds: float = 1.0
    _is_finishing: bool = False
    _is_stopped: bool = False
    _lane: Lane = field(init=False)  # for reading the log

    def __attrs_post_init__(self) -> None:
        self._lane = Lane(self.clock)

    # Starting the tasks.

    def ticked(self) -> None:
        """On the leader, start the uploads that are due."""
        now = self.clock.seconds()
        if self._owed is not None and "segments" not in self._tasks:
            owed, self._owed = self._owed, None
            if not self.raft.leading and not self._is_finishing:
                self._start("segments", "segments", self._ship_last(owed))
        # Until a leader has applied an entry of its term, it may lack committed ones.
        if not self.raft.leading or self.store.applied_term != self.raft.term:
            return
        self._led_at = now
        if self._is_finishing or not self._may_claim():
            return
        if "segments" not in self._tasks and self._is_round_due():
            self._start("segments", "segments", self._ship_round())
        if self._upload and now - self._upload.read_at > STALLED_UPLOAD_SECONDS:
            self._upload.abort(BackupFailed("the storage has stopped accepting data"))
        if "upkeep" in self._tasks or self._claimed is None:
            return
        # Pruning comes first, or slow full backups in a row would fill the storage.
        if self._full_index is not None and now >= self._next_prune:
            self._start("upkeep", "pruning", self._prune())
        elif self._is_full_due():
            self._start("upkeep", "full backup", self._take_full())

    def leader_changed(self) -> None:
        """Forget the state of the storage, which another leader may change."""
        if self._claimed is not None:
            self._owed = self.store.applied_index, self.store.revision
            self._led_until = self._owed
        self._waits_until = self.clock.seconds() + PREDECESSOR_SECONDS
        self._claimed = None
        if self.raft.leading:
            # Even its last upload needs a claim, because another leader may have turned
            # encryption on since this one last wrote.
            self._next_claim = -math.inf
        self._next_round = self._next_prune = -math.inf
        self._errors.clear()
        self._abort_upload()

    def _instances(self) -> frozenset[int]:
        members = self.store.members.values()
        return frozenset(one.instance_id for one in members if one.instance_id)

    def _may_claim(self) -> bool:
        return self.store.known_version >= MIN_VERSION and bool(self._instances())

    def _is_round_due(self) -> bool:
        if self.clock.seconds() >= self._next_round:
            return True
        # After an error, wait for the interval.
        return self._claimed is not None and self._has_backlog()

    def _has_backlog(self) -> bool:
        if self._cursor is None:
            return False
        wal, applied = self.log, self.store.applied_index
        return wal.bytes_between(self._cursor, applied) >= SHIP_EARLY_BYTES

    def _is_full_due(self) -> bool:
        return (
            self.clock.seconds() >= self._next_full
            and self.health.allows(Ability.BACKUP)
            and self._needs_full()
        )

    def _needs_full(self) -> bool:
        now = self.clock.seconds()
        if self._full_index is None or self.progress.full_at is None:
            return True
        age = now - self.progress.full_at
        if self._has_new_recipients() and (
            self.progress.members_agree() or age >= DISAGREEMENT_SECONDS
        ):
            return True
        is_old = age >= self.settings.backup_full_interval
        return is_old and self.store.applied_index > self._full_index

    def _has_new_recipients(self) -> bool:
        """Whether the recipients have changed since the chain's newest full backup."""
        full = self._full_index
        return full is not None and full < self._recipients_index

    def _show_notice(self) -> None:
        pending = _NEW_RECIPIENTS if self._has_new_recipients() else ""
        self.progress.notice = self._notice or pending

    def _start(self, task: str, step: str, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` as the task `task`, and record its error under the name `step`."""
        done = self._tasks[task] = Deferred()

        def ended(failure: Failure | None) -> None:
            del self._tasks[task]
            if not (self._is_stopped or (failure and failure.check(_Abandoned))):
                self._record(step, failure)
            done.callback(None)

        detach(Deferred.fromCoroutine(work).addBoth(ended))

    def _record(self, step: str, failure: Failure | None) -> None:
        """Show the outcome of `step`, and log it if it differs from the last one."""
        has_failed_before = step in self._errors
        if failure is None:
            if has_failed_before:
                del self._errors[step]
                log.info("continuous backup works again ({step})", step=step)
        else:
            why = self._errors[step] = failure.getErrorMessage() or repr(failure.value)
            if has_failed_before:
                pass  # the status shows the current reason
            elif failure.check(BackupFailed, DatabaseError, EngineError):
                log.warn("continuous backup fails ({step}): {why}", step=step, why=why)
            else:
                log.failure("continuous backup fails ({step})", failure, step=step)
        if self.raft.leading:
            # The other steps wait while segments fail, so their errors may be outdated.
            first = next(iter(self._errors.values()), "")
            self.progress.error = self._errors.get("segments", first)

    # Segments.

    async def _ship_round(self) -> None:
        """Bring the chain up to date with what this member has applied."""
        now = self.clock.seconds()
        self._next_round = now + self.settings.backup_interval
        checks = now >= self._next_check
        try:
            if self._is_claim_due() or (checks and await self._has_changed()):
                await self._claim()
            await self._ship_applied()
            if checks or self._is_finishing:
                await self.destination.record_end()
                self._next_check = now + self.destination.check_seconds
        except Exception:
            self._claimed = None  # the storage may come back with other contents
            raise

    async def _ship_last(self, end: tuple[int, int]) -> None:
        """Ship what this member applied as the leader; its successor may lack it."""
        # Later entries might overlap a chain that the successor has begun meanwhile.
        self._quiet_until = -math.inf
        await self._ship_applied(end)
        self._shipped_content = None

    async def _has_changed(self) -> bool:
        try:
            is_unchanged = await self.destination.is_unchanged()
        except BackupFailed:
            return True  # an unreadable marker must not stop the uploads
        self._check_running()
        return not is_unchanged

    def _is_claim_due(self) -> bool:
        if self.clock.seconds() >= self._next_claim:
            return True
        # The last upload has no time to list the storage, and may overlap it.
        return self._claimed != self._instances() and not self._is_finishing

    async def _claim(self) -> None:
        """Check that the storage is this cluster's, and continue where it ends."""
        instances, term = self._instances(), self.raft.term
        upload = self._active_upload()
        self._claimed = None  # so that no full backup begins meanwhile
        found, is_own = await self._find_history(instances)
        end = found.end
        if self._history not in ("", found.history):
            self._end_chain()
            upload = self.progress.full_at = None
            self._known_since, self._old_index = {}, 0
        self._history = self.progress.history = found.history
        if found.notice and found.notice != self._notice:
            log.warn("{notice}", notice=found.notice)
        self._notice, self._recipients_index = found.notice, found.recipients_index
        self._show_notice()
        if term != self._claimed_term:
            self._claimed_term = term
            is_short = self.progress.index > (end.index if end else 0)
            self.progress.is_unshared = is_short and not found.notice
        self._claimed = instances
        self._next_claim = self.clock.seconds() + CLAIM_SECONDS
        # `end` may lack a full backup that has ended meanwhile, and it lacks the chain
        # whose first full backup is still being uploaded.
        if upload is None or (upload is self._upload and self._full_index is not None):
            self._continue_at(end, is_own)
            self._show_notice()
        if not self._needs_full():
            # An upload that has failed may have been stored, and then is not repeated.
            self._record("full backup", None)

    async def _find_history(self, instances: frozenset[int]) -> tuple[Claimed, bool]:
        """Claim this cluster's history, and say whether the log confirms its end."""
        while True:
            claimant = Claimant(
                has_backed_up=self.progress.index > 0,
                foreign=frozenset(self._foreign),
                random_bits=self.random.getrandbits(16),
                recipients=self.settings.backup_recipients,
                applied_index=self.store.applied_index,
            )
            found = await self.destination.claim(
                self.store.cluster_id, instances, claimant
            )
            self._check_running()
            is_own = found.end is None or await self._is_own(found.end)
            if is_own or (is_own is None and found.is_certain):
                return found, bool(is_own)
            assert found.history not in self._foreign, "a foreign history was claimed"
            self._foreign.add(found.history)

    async def _is_own(self, end: ChainEnd) -> bool | None:
        """Whether the chain has this cluster's entries; None if the log cannot tell."""
        if end.index > self.store.applied_index:
            # Either a newer leader has stored that, or a copy of this cluster.
            try:
                await self.read_barrier()
            except DatabaseError:
                raise _Abandoned from None
            self._check_running()
        if end.is_forked or end.index > self.store.applied_index:
            return False
        if not end.link:
            return end.last_entry is None or not self._has_other_entry(end.last_entry)
        if (end.index, end.link) == (self._cursor, self._link):
            return True
        return has_witness(end.link, self._witness(end.index))

    def _witness(self, index: int) -> Entry | None:
        """
        Return the last entry with data up to `index`, as the backup stores it; None if
        the log lacks it.
        """
        try:
            for at in range(index, max(index - WITNESS_ENTRIES, 0), -1):
                if (entry := self.log.entries(at, at + 1, 0)[0]).data:
                    return without_token_key(entry)
        except (LogCompacted, CorruptLog):
            pass
        return None

    def _first_link(self, chain: str, index: int) -> str:
        return first_link(chain, self._witness(index))

    def _has_other_entry(self, stored: Entry) -> bool:
        """Whether this member has applied another entry at the index of `stored`."""
        if stored.index > self.store.applied_index:
            return False
        try:
            own = self.log.entries(stored.index, stored.index + 1, 0)[0]
            return without_token_key(own) != without_token_key(stored)
        except (LogCompacted, CorruptLog):
            return False  # then a gap follows, and a new chain begins

    def _continue_at(self, end: ChainEnd | None, is_own: bool) -> None:
        progress, now = self.progress, self.clock.seconds()
        if end is None:
            # Nothing can be restored until a full backup is stored.
            progress.complete_at = progress.full_at = None
            progress.revision = 0
            self._end_chain()
            return
        is_beyond_log = end.index < self.log.first_index() - 1
        if (is_beyond_log or not is_own) and now < self._waits_until:
            self._claimed = None
            raise _Abandoned
        progress.index, progress.revision = end.index, end.revision
        # The time of day may be wrong, so an age that is already known is preferred.
        if progress.full_at is None or self._full_index not in (None, end.full_index):
            progress.full_at = self._clock_time(end.full_time_ms)
        self._known_since.setdefault(end.full_index, now)
        if progress.complete_at is None:
            progress.complete_at = self._clock_time(end.time_ms)
        cursor = self._cursor
        # A failed upload may have left a truncated segment.  An encrypted one cannot be
        # checked, so its entries are sent again.
        may_be_truncated = (
            bool(self.settings.backup_recipients)
            and end.index == self._unconfirmed_index
            and chain_of(end.link) == chain_of(self._link)
        )
        keeps_cursor = (
            cursor is not None
            and self.log.first_index() - 1 <= cursor < end.index
            and may_be_truncated
        )
        if end.index != cursor:
            self._shipped_content = None
        if not keeps_cursor:
            self._cursor = end.index
            self._link = end.link or self._first_link(UPGRADED_CHAIN, end.index)
        self._full_index = end.full_index
        if end.needs_full:
            self._note_gap("an object is missing from the storage")
        elif not is_own:
            self._note_gap(f"the log no longer holds the entries around {end.index}")

    def _clock_time(self, time_ms: int) -> float:
        """Convert a past time of day to the time of the member's monotonic clock."""
        age = max(0.0, self.time_of_day() - time_ms / 1000)
        return self.clock.seconds() - age

    def _content(self) -> object:
        """A value that changes whenever keys, accounts, members or leases change."""
        store = self.store
        leases = store.leases.by_id
        newest_lease = next(reversed(leases), 0)
        # A new member lacks the earlier entries, and could not ship them as the leader.
        members = [*store.members.values()], store.conf_state
        return store.revision, store.accounts.state, len(leases), newest_lease, members

    async def _ship_applied(self, end: tuple[int, int] | None = None) -> None:
        """Ship all applied entries, or those up to the index and revision `end`."""
        store, now = self.store, self.clock.seconds()
        last, revision = end or (store.applied_index, store.revision)
        content = self._content()
        is_quiet = (
            content == self._shipped_content
            and now < self._quiet_until
            and not self._has_backlog()
        )
        while not is_quiet and self._cursor is not None and self._cursor < last:
            cursor, parent, until = self._cursor, self._link, last
            # A segment ends where a full backup is taken, which needs the link there.
            if self._upload is not None and cursor < self._upload.index:
                until = min(last, self._upload.index)
            try:
                entries = await self._read_segment(cursor + 1, until)
            except (LogCompacted, CorruptLog):
                self._note_gap(f"the log no longer holds the entries after {cursor}")
                return
            self._unconfirmed_index = entries[-1].index
            link = await self.destination.put_segment(
                entries,
                revision if entries[-1].index == last else None,
                time_ms_of(self.time_of_day()),
                parent,
            )
            self._unconfirmed_index = None
            self._check_running()
            if (self._cursor, self._link) != (cursor, parent):
                return  # the chain has ended meanwhile
            self._cursor, self._link = entries[-1].index, link
            self._link_upload()
            if self._full_index is not None:
                self.progress.index = self._cursor
        if self._cursor is None:
            return
        if not is_quiet:
            self._shipped_content, self._quiet_until = content, now + UNCHANGED_SECONDS
        if self._full_index is not None:
            self._note_complete(self._cursor, revision, now)

    def _link_upload(self) -> None:
        """Give the full backup its link, if the cursor is at its index."""
        upload = self._upload
        if upload is not None and upload.index == self._cursor:
            upload.link = self._link

    async def _read_segment(self, first: int, last: int) -> list[Entry]:
        """Read the entries from `first` to at most `last`, a slice in each turn."""
        entries: list[Entry] = []
        size = 0
        while True:
            more = self.log.entries(first, last + 1, SHIP_SLICE_BYTES)
            entries += map(without_token_key, more)
            first += len(more)
            size += sum([entry.size for entry in more])
            if first > last or size + SHIP_SLICE_BYTES > MAX_SHIPPED_BYTES:
                return entries
            await self._lane.later_turn()
            self._check_running()

    def _note_complete(self, index: int, revision: int, at: float) -> None:
        self.progress.index, self.progress.revision = index, revision
        self.progress.complete_at = at

    def _note_gap(self, why: str) -> None:
        log.warn(
            "continuous backup has a gap after revision {revision}, because {why}:"
            " a new full backup follows",
            revision=self.progress.revision,
            why=why,
        )
        self._end_chain()

    def _end_chain(self) -> None:
        """Ship no further entries until a new full backup has been started."""
        self._cursor = self._full_index = self._shipped_content = None
        self._abort_upload()

    # Full backups and pruning.

    async def _take_full(self) -> None:
        clock, index = self.clock, self.store.applied_index
        begun = clock.seconds()
        upload = self._upload = _Upload(self.backups.open_backup(), begun, index)
        begins_chain = self._full_index is None
        if begins_chain:
            # Segments follow at once: the log could not keep all entries that are
            # written while a large store is uploaded.
            chain = new_chain(self.random.getrandbits(32))
            self._cursor, self._link = index, self._first_link(chain, index)
        self._link_upload()

        def read_piece() -> bytes | None:
            if upload.aborted is not None:
                raise upload.aborted
            upload.read_at = clock.seconds()
            return next(upload.backup.pieces, None)

        try:
            link = await self._await_segments(upload)
            await self.destination.put_full(read_piece, link)
        except Exception as error:
            if self._full_index is None:
                self._cursor = None
            if not isinstance(error, _Abandoned):
                self._next_full = clock.seconds() + self._full_retry_seconds
                self._full_retry_seconds = _doubled(self._full_retry_seconds)
            raise
        finally:
            self._upload = None
            upload.backup.close()
        if upload.aborted is not None:
            self._claimed = None  # it was stored after all, which the next claim finds
            raise _Abandoned
        self._full_index, self.progress.full_at = index, begun
        self._show_notice()
        self._known_since.setdefault(index, clock.seconds())
        self._full_retry_seconds = 1.0
        self._next_prune = -math.inf
        if begins_chain:
            self._note_complete(index, upload.backup.revision, begun)
            self._next_round = -math.inf
        log.info(
            "stored a full backup of revision {revision} in {url}",
            revision=upload.backup.revision,
            url=self.settings.backup_url,
        )

    async def _await_segments(self, upload: _Upload) -> str:
        """
        Wait until the chain reaches the full backup `upload`, and return its link.
        A new leader continues after the newest full backup, so entries that were still
        missing before it would never be shipped.
        """
        while upload.aborted is None:
            if upload.link is not None:
                return upload.link
            if self._cursor is not None and self._cursor > upload.index:
                raise _Abandoned  # a claim has moved the cursor past it
            if self._claimed is not None:  # after an error, wait for the interval
                self._next_round = self._quiet_until = -math.inf
            await deferLater(self.clock, self.settings.tick)
        raise upload.aborted

    def _active_upload(self) -> _Upload | None:
        upload = self._upload
        return None if upload is None or upload.aborted else upload

    def _abort_upload(self) -> None:
        if self._upload is not None:
            self._upload.abort(_Abandoned())

    async def _prune(self) -> None:
        oldest = self.time_of_day() - self.settings.backup_retention
        retention = self._retention()
        try:
            gaps = await self.destination.prune(time_ms_of(oldest), retention)
        except Exception:
            self._next_prune = self.clock.seconds() + self._prune_retry_seconds
            self._prune_retry_seconds = _doubled(self._prune_retry_seconds)
            raise
        self.progress.gaps, self._prune_retry_seconds = gaps, 1.0
        self._next_prune = self.clock.seconds() + PRUNE_SECONDS

    def _retention(self) -> Retention:
        settings, now = self.settings, self.clock.seconds()
        for index, since in [*self._known_since.items()]:
            if now - since >= settings.backup_retention:
                self._old_index = max(self._old_index, index)
                del self._known_since[index]
        return Retention(
            span_ms=round(settings.backup_retention * 1000),
            full_interval_ms=round(settings.backup_full_interval * 1000),
            old_index=self._old_index,
        )

    # Stopping.

    def finish(self) -> Deferred[None]:
        """
        Ship the remaining entries before the member stops, if it is or just was the
        leader.  The result fires within `LAST_UPLOAD_SECONDS`, and never fails.
        """
        clock = self.clock
        self._is_finishing = True
        self._abort_upload()
        has_led = clock.seconds() - self._led_at < RECENT_LEADER_SECONDS
        if not (self.raft.running and (has_led or self.raft.leading)):
            return succeed(None)
        finished: Deferred[None] = Deferred()

        def end(*_: object) -> None:
            if timeout.active():
                timeout.cancel()
            if not finished.called:
                finished.callback(None)

        timeout = clock.callLater(LAST_UPLOAD_SECONDS, end)
        detach(Deferred.fromCoroutine(self._ship_rest()).addBoth(end))
        return finished

    async def _ship_rest(self) -> None:
        if "segments" in self._tasks:
            await self._tasks["segments"]
        self._check_running()
        if not self.raft.leading and not self.progress.members_agree():
            # Later entries would follow the successor's full backup, but be encrypted
            # to other keys.
            self._start("segments", "segments", self._ship_last(self._led_until))
        elif self._may_claim():
            self._start("segments", "segments", self._ship_round())
        # An aborted full backup needs a moment to remove its partial upload.
        await DeferredList([*self._tasks.values()])

    def stop(self) -> None:
        """Stop using the log and the store.  Calls in flight may still complete."""
        self._is_stopped = True
        self._abort_upload()

    def _check_running(self) -> None:
        if self._is_stopped:
            raise _Abandoned
