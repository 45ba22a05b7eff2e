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
  a bound (`kvdb.node.storage.compaction`).  Beyond it there is a gap, and a new chain
  begins.
* The storage is the only record of progress: a new leader continues where it ends.
* Only applied entries are shipped.  They are the same on all members, so a deposed
  leader may finish its upload.
* An error of a task is shown and retried, and never stops the member.
"""

from __future__ import annotations

import math
from collections.abc import Coroutine
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.database import DatabaseError
from kvdb.health import Ability
from kvdb.node.backup.destination import BackupDestination, BackupFailed, ChainEnd
from kvdb.node.backup.online import Backups, OpenBackup
from kvdb.node.backup.progress import BackupProgress
from kvdb.node.pump import Pump, PumpObserver
from kvdb.node.timestamps import time_ms_of
from kvdb.raft.messages import Entry
from kvdb.raft.storage import LogCompacted
from kvdb.store.engine.base import EngineError
from kvdb.store.snapshots.backup_view import without_token_key
from kvdb.wal.segment import CorruptLog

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
"""The seconds between two checks that the storage still holds the newest chain."""

PRUNE_SECONDS: Final = 3600.0
"""The longest time between two removals of backups that exceed the retention."""

MAX_RETRY_SECONDS: Final = 300.0
"""The longest pause before a failed full backup or pruning is repeated.  The pause
doubles from one second, because an attempt may read the whole store or list the whole
storage."""

STALLED_UPLOAD_SECONDS: Final = 600.0
"""How long the storage may accept nothing of a full backup before that is abandoned.
An open backup keeps files that the storage engine could otherwise delete."""

LAST_UPLOAD_SECONDS: Final = 2.0
"""How long a stopping member waits for its last upload."""

RECENT_LEADER_SECONDS: Final = 15.0
"""A stopping member makes a last upload if it was the leader within so many seconds.
It has just handed over, and its successor may be stopping too."""


def _doubled(pause: float) -> float:
    return min(2 * pause, MAX_RETRY_SECONDS)


class _Abandoned(Exception):
    """A task has ended early for a reason that is no fault of the backup."""


@define(slots=True, eq=False)
class _Upload:
    """
    A full backup that is being uploaded.

    @ivar read_at: when the storage last took a piece.
    @ivar aborted: the error with which the upload must end, if any.
    """

    backup: OpenBackup
    read_at: float
    aborted: Exception | None = None

    def abort(self, error: Exception) -> None:
        self.aborted = self.aborted or error
        self.backup.close()


@define(slots=True, eq=False)
class BackupShipper(PumpObserver):
    """
    Keeps the continuous backup in `destination` current while this member leads.

    @ivar backups: opens the full backups.
    @ivar progress: receives what has been stored.
    """

    pump: Pump
    backups: Backups
    destination: BackupDestination
    progress: BackupProgress
    # The last entry of the chain that is being written; None until a chain is begun.
    _cursor: int | None = None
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
    _is_storage_ahead: bool = False
    _is_finishing: bool = False
    _is_stopped: bool = False

    # Starting the tasks.

    def ticked(self) -> None:
        """On the leader, start the uploads that are due."""
        pump, now = self.pump, self.pump.clock.seconds()
        # Until a leader has applied an entry of its term, it may lack committed ones.
        if not pump.leading or pump.store.applied_term != pump.term:
            return
        self._led_at = now
        if self._is_finishing or not self._instances():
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
        self._claimed = None
        self._next_round = self._next_prune = -math.inf
        self._errors.clear()
        self._abort_upload()

    def _instances(self) -> frozenset[int]:
        members = self.pump.store.members.values()
        return frozenset(one.instance_id for one in members if one.instance_id)

    def _is_round_due(self) -> bool:
        if self.pump.clock.seconds() >= self._next_round:
            return True
        # After an error, wait for the interval.
        return self._claimed is not None and self._has_backlog()

    def _has_backlog(self) -> bool:
        if self._cursor is None:
            return False
        wal, applied = self.pump.log, self.pump.store.applied_index
        return wal.bytes_between(self._cursor, applied) >= SHIP_EARLY_BYTES

    def _is_full_due(self) -> bool:
        return (
            self.pump.clock.seconds() >= self._next_full
            and self.pump.health.allows(Ability.BACKUP)
            and self._needs_full()
        )

    def _needs_full(self) -> bool:
        pump, now = self.pump, self.pump.clock.seconds()
        if self._full_index is None or self.progress.full_at is None:
            return True
        is_old = now - self.progress.full_at >= pump.settings.backup_full_interval
        return is_old and pump.store.applied_index > self._full_index

    def _start(self, task: str, step: str, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` as the task `task`, and record its error under the name `step`."""
        done = self._tasks[task] = Deferred()

        def ended(failure: Failure | None) -> None:
            del self._tasks[task]
            if not (self._is_stopped or (failure and failure.check(_Abandoned))):
                self._record(step, failure)
            done.callback(None)

        Deferred.fromCoroutine(work).addBoth(ended)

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
        if self.pump.leading:
            self.progress.error = next(iter(self._errors.values()), "")

    # Segments.

    async def _ship_round(self) -> None:
        """Bring the chain up to date with what this member has applied."""
        now = self.pump.clock.seconds()
        self._next_round = now + self.pump.settings.backup_interval
        try:
            if self._is_claim_due():
                await self._claim()
            await self._ship_applied()
        except Exception:
            self._claimed = None  # the storage may come back with other contents
            raise

    def _is_claim_due(self) -> bool:
        if self.pump.clock.seconds() >= self._next_claim:
            return True
        # The last upload has no time to list the storage, and may overlap it.
        return self._claimed != self._instances() and not self._is_finishing

    async def _claim(self) -> None:
        """Check that the storage is this cluster's, and continue where it ends."""
        pump, instances, term = self.pump, self._instances(), self.pump.term
        upload = self._active_upload()
        self._claimed = None  # so that no full backup begins meanwhile
        end = await self.destination.claim(pump.store.cluster_id, instances)
        self._check_running()
        if end is not None and end.index > pump.store.applied_index:
            # Either a newer leader has stored that, or this cluster has lost entries.
            try:
                await pump.read_barrier()
            except DatabaseError:
                raise _Abandoned from None
            self._is_storage_ahead |= end.index > pump.store.applied_index
        if end is not None and end.last_entry is not None:
            # A cluster that has lost entries may have written others in their place.
            self._is_storage_ahead |= self._has_other_entry(end.last_entry)
        if self._is_storage_ahead:
            # Other entries at the same indexes would make the stored ones ambiguous.
            raise BackupFailed(
                f"{pump.settings.backup_url} holds changes that this cluster lacks, as"
                " after its data was replaced by an older copy: restore from that URL,"
                " or use a new one"
            )
        if term != self._claimed_term:
            self._claimed_term = term
            self.progress.is_unshared = self.progress.index > (end.index if end else 0)
        self._claimed = instances
        self._next_claim = pump.clock.seconds() + CLAIM_SECONDS
        # `end` may lack a full backup that has ended meanwhile, and it lacks the chain
        # whose first full backup is still being uploaded.
        if upload is None or (upload is self._upload and self._full_index is not None):
            self._continue_at(end)
        if not self._needs_full():
            # An upload that has failed may have been stored, and then is not repeated.
            self._record("full backup", None)

    def _has_other_entry(self, stored: Entry) -> bool:
        """Whether this member has applied another entry at the index of `stored`."""
        if stored.index > self.pump.store.applied_index:
            return False
        try:
            own = self.pump.log.entries(stored.index, stored.index + 1, 0)[0]
            return without_token_key(own) != without_token_key(stored)
        except (LogCompacted, CorruptLog):
            return False  # then a gap follows, and a new chain begins

    def _continue_at(self, end: ChainEnd | None) -> None:
        if end is None:
            self._end_chain()
            return
        progress = self.progress
        progress.index, progress.revision = end.index, end.revision
        progress.full_at = self._clock_time(end.full_time_ms)
        if progress.complete_at is None:
            progress.complete_at = self._clock_time(end.time_ms)
        cursor = self._cursor
        # `kvdbctl snapshot save` may have added a full backup that is ahead of the
        # segments.  Continuing after it would leave out the entries before it.
        keeps_cursor = (
            cursor is not None
            and self.pump.log.first_index() - 1 <= cursor < end.index
            and end.index == end.full_index
        )
        if end.index != cursor and not keeps_cursor:
            self._cursor, self._shipped_content = end.index, None
        self._full_index = end.full_index
        if end.needs_full:
            self._note_gap("an object is missing from the storage")

    def _clock_time(self, time_ms: int) -> float:
        """Convert a past time of day to the time of the member's monotonic clock."""
        age = max(0.0, self.pump.time_of_day() - time_ms / 1000)
        return self.pump.clock.seconds() - age

    def _content(self) -> object:
        """A value that changes whenever keys, accounts or the set of leases change."""
        store = self.pump.store
        leases = store.leases.by_id
        newest_lease = next(reversed(leases), 0)
        return store.revision, store.accounts.state, len(leases), newest_lease

    async def _ship_applied(self) -> None:
        store, now = self.pump.store, self.pump.clock.seconds()
        last, revision, content = store.applied_index, store.revision, self._content()
        is_quiet = (
            content == self._shipped_content
            and now < self._quiet_until
            and not self._has_backlog()
        )
        while not is_quiet and self._cursor is not None and self._cursor < last:
            cursor = self._cursor
            try:
                entries = await self._read_segment(cursor + 1, last)
            except (LogCompacted, CorruptLog):
                self._note_gap(f"the log no longer holds the entries after {cursor}")
                return
            await self.destination.put_segment(
                entries,
                revision if entries[-1].index == last else None,
                time_ms_of(self.pump.time_of_day()),
            )
            self._check_running()
            if self._cursor != cursor:
                return  # the chain has ended meanwhile
            self._cursor = entries[-1].index
            if self._full_index is not None:
                self.progress.index = self._cursor
        if self._cursor is None:
            return
        if not is_quiet:
            self._shipped_content, self._quiet_until = content, now + UNCHANGED_SECONDS
        if self._full_index is not None:
            self._note_complete(self._cursor, revision, now)

    async def _read_segment(self, first: int, last: int) -> list[Entry]:
        """Read the entries from `first` to at most `last`, a slice in each turn."""
        entries: list[Entry] = []
        size = 0
        while True:
            more = self.pump.log.entries(first, last + 1, SHIP_SLICE_BYTES)
            entries += map(without_token_key, more)
            first += len(more)
            size += sum([entry.size for entry in more])
            if first > last or size + SHIP_SLICE_BYTES > MAX_SHIPPED_BYTES:
                return entries
            await deferLater(self.pump.clock, 0)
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
        clock, index = self.pump.clock, self.pump.store.applied_index
        begun = clock.seconds()
        upload = self._upload = _Upload(self.backups.open_backup(), begun)
        begins_chain = self._full_index is None
        if begins_chain:
            # Segments follow at once: the log could not keep all entries that are
            # written while a large store is uploaded.
            self._cursor = index

        def read_piece() -> bytes | None:
            if upload.aborted is not None:
                raise upload.aborted
            upload.read_at = clock.seconds()
            return next(upload.backup.pieces, None)

        try:
            await self._await_segments(index, upload)
            await self.destination.put_full(read_piece)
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
        self._full_retry_seconds = 1.0
        self._next_prune = -math.inf
        if begins_chain:
            self._note_complete(index, upload.backup.revision, begun)
            self._next_round = -math.inf
        log.info(
            "stored a full backup of revision {revision} in {url}",
            revision=upload.backup.revision,
            url=self.pump.settings.backup_url,
        )

    async def _await_segments(self, index: int, upload: _Upload) -> None:
        """
        Wait until the chain reaches `index`, the index of the full backup `upload`.
        A new leader continues after the newest full backup, so entries that were still
        missing before it would never be shipped.
        """
        while upload.aborted is None:
            if self._cursor is not None and self._cursor >= index:
                return
            if self._claimed is not None:  # after an error, wait for the interval
                self._next_round = self._quiet_until = -math.inf
            await deferLater(self.pump.clock, self.pump.settings.tick)
        raise upload.aborted

    def _active_upload(self) -> _Upload | None:
        upload = self._upload
        return None if upload is None or upload.aborted else upload

    def _abort_upload(self) -> None:
        if self._upload is not None:
            self._upload.abort(_Abandoned())

    async def _prune(self) -> None:
        pump = self.pump
        oldest = pump.time_of_day() - pump.settings.backup_retention
        try:
            self.progress.gaps = await self.destination.prune(time_ms_of(oldest))
        except Exception:
            self._next_prune = pump.clock.seconds() + self._prune_retry_seconds
            self._prune_retry_seconds = _doubled(self._prune_retry_seconds)
            raise
        self._prune_retry_seconds = 1.0
        self._next_prune = pump.clock.seconds() + PRUNE_SECONDS

    # Stopping.

    def finish(self) -> Deferred[None]:
        """
        Ship the remaining entries before the member stops, if it is or just was the
        leader.  The result fires within `LAST_UPLOAD_SECONDS`, and never fails.
        """
        clock = self.pump.clock
        self._is_finishing = True
        self._abort_upload()
        has_led = clock.seconds() - self._led_at < RECENT_LEADER_SECONDS
        if not (self.pump.running and (has_led or self.pump.leading)):
            return succeed(None)
        finished: Deferred[None] = Deferred()

        def end(*_: object) -> None:
            if timeout.active():
                timeout.cancel()
            if not finished.called:
                finished.callback(None)

        timeout = clock.callLater(LAST_UPLOAD_SECONDS, end)
        Deferred.fromCoroutine(self._ship_rest()).addBoth(end)
        return finished

    async def _ship_rest(self) -> None:
        if "segments" in self._tasks:
            await self._tasks["segments"]
        self._check_running()
        if self._instances():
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
