"""
The append thread: makes durable what the Raft core requires, in order.

Each job writes hard state and entries to the log, has them synced, and then delivers
its responses.  Jobs are written immediately and synced together: everything written
during one sync is covered by the next.

Rules:

* responses are delivered in the order of their jobs, none before all earlier jobs are
  durable;
* a commit index alone is no job: it goes with the next one (a member that forgot it
  gets it again from its leader), unless `remember` or `write_commit_index` is called;
* with a `sync_interval`, jobs with entries alone are acknowledged once they are
  written, as long as the oldest entry so acknowledged and not yet synced is younger
  than the interval: if the disk hangs, later jobs wait for it.  Votes, terms, snapshots
  and memberships are still synced first (`kvdb.core.wal.unsynced` describes the
  consequences);
* a full disk holds up the queue and changes nothing; a failed sync is fatal;
* however long the disk takes, only new entries, terms and votes make the queue longer:
  a leader repeats what has no response yet, and repeated responses are sent once;
* entries are written only while the disk also has space for what the store will write
  for them: the store cannot refuse what is committed, so the log refuses first.

Declined: syncs through `io_submit` save about 9% of CPU time, but give durability a
second path, which the tests of slow disks cannot delay.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import detach
from kvdb.core.raft.messages import Entry, HardState, Message, Snapshot
from kvdb.core.telemetry.histogram import Histogram
from kvdb.core.wal.filesystem import DiskFull

log = Logger(namespace="kvdb.node")


LOOK_BYTES: Final = 1 << 20
"""The most bytes of entries written to the log between two checks of the free space."""

ENTRY_BYTES: Final = 256
"""Approximate bytes that the store takes for an entry in addition to its data."""


REPEATED: Final = 8
"""How many of the Raft responses that wait for a sync of the log (the most recent ones)
are searched for a duplicate of a new response.  A small number suffices, because a
message that the leader repeats causes the same few responses each time."""


def add_responses(waiting: list[Message], more: Sequence[Message]) -> None:
    """
    Append the Raft responses `more` to those that are `waiting` for a sync of the log,
    leaving out duplicates.
    """
    last = waiting[-REPEATED:]
    waiting += [one for one in more if one not in last]


class WritableLog(Protocol):
    """
    The methods of the Raft log on disk (`kvdb.core.wal.log.WriteAheadLog`) that
    `LogWriter` needs in order to append and sync entries.
    """

    @property
    def hard_state(self) -> HardState:
        """The term, vote and commit index that the log holds."""

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """
        Write entries and the hard state to the log, without syncing them.

        @raise DiskFull: there is no space, and the log is unchanged.
        """

    def note_commit(self, index: int) -> None:
        """Write a higher commit index to the log, without syncing it."""

    def sync(self) -> Deferred[None]:
        """Sync the log.  The result fires once everything written before is durable."""

    def begin_install(self) -> None:
        """
        Record durably that a snapshot is being installed, so that a restart accepts a
        store that is ahead of the log.  The record holds until `reset` is called.
        """

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        """Discard all entries, and continue the log after a snapshot at `index`."""


@define(slots=True, eq=False)
class _Job:
    """
    One write to the log, with the Raft messages that may be sent once it is durable.

    @ivar is_urgent: whether the write must be synced before it is acknowledged even if
        the member is configured to acknowledge entries first and sync them later
        (`sync_interval`).  This holds for votes, for example.
    @ivar installed: whether the received snapshot that this write carries, if any, is
        already in the store, so that a retry after a full disk does not install it
        again.
    @ivar began: the time at which the sync started.
    """

    hard_state: HardState | None
    entries: Sequence[Entry]
    snapshot: Snapshot | None
    responses: list[Message]
    must_sync: bool
    is_urgent: bool = False
    installed: bool = False
    began: float = 0.0


@define(slots=True, eq=False)
class LogWriter:
    """
    Writes the Raft core's entries, term and vote to the log on disk, and releases the
    messages that depend on a write, such as acknowledgements and votes, once it is
    durable.

    @ivar deliver: receives the messages that may now be sent.
    @ivar install: installs a received snapshot, durably, before the log drops the
        entries that led to it.
    @ivar failed: receives fatal errors.
    @ivar room: returns the bytes of entries that fit on the disk besides the store's
        unflushed data, or raises `DiskFull`.
    @ivar takes_from_reserve: returns whether the given entries may be written although
        the disk is full, as deletions may.
    @ivar slow_seconds: the duration of a sync from which a warning is logged, because a
        slow sync delays votes and writes.
    @ivar sync_interval: the seconds for which entries may be acknowledged before they
        are synced, or 0 for never.  A sync starts after half of the interval, to end in
        time.
    @ivar full: the error with which the disk refused the oldest queued write, or None.
    @ivar durations: the durations of syncs.
    @ivar sync_seconds: how long the newest durable write has waited for its sync.
    """

    log: WritableLog
    deliver: Callable[[Sequence[Message]], None]
    install: Callable[[Snapshot], None]
    failed: Callable[[Failure], None]
    clock: IReactorTime
    slow_seconds: float
    sync_interval: float = 0.0
    room: Callable[[], int] = field(kw_only=True)
    takes_from_reserve: Callable[[Sequence[Entry]], bool] = field(kw_only=True)
    full: DiskFull | None = None
    durations: Histogram = field(factory=Histogram)
    sync_seconds: float = field(init=False, default=0.0)
    _hard_state: HardState = field(init=False)
    _jobs: deque[_Job] = field(factory=deque)
    _syncing: deque[_Job] = field(factory=deque)
    _sync_call: IDelayedCall | None = None
    _unsynced_since: float | None = None
    _syncing_since: float | None = None
    _stopped: bool = False
    _writing: bool = False
    _space_left: int = field(init=False, default=0)

    def __attrs_post_init__(self) -> None:
        # Jobs without a hard state write the previous one, which may be from before
        # this process started: a vote must survive restarts.
        self._hard_state = self.log.hard_state

    def submit(self, message: Message, must_sync: bool) -> None:
        """Queue the write to the log that a message from the Raft core asks for."""
        hard_state = None
        if (message.term, message.vote, message.commit) != (0, 0, 0):
            hard_state = HardState(message.term, message.vote, message.commit)
        if not (
            must_sync
            or message.snapshot
            or message.entries
            or self._jobs
            or self._syncing
        ):
            # Nothing to write, and nothing to wait for.
            self._hard_state = hard_state or self._hard_state
            if message.responses:
                self.deliver(message.responses)
            return
        self._queue(
            _Job(
                hard_state,
                message.entries,
                message.snapshot,
                list(message.responses),
                must_sync,
            )
        )

    def _queue(self, job: _Job) -> None:
        # The first job may be in the middle of being written, and must not change.
        waits = len(self._jobs) > self._writing
        if waits and not job.entries and job.snapshot is None:
            # Merge a job without entries into the previous one.  Otherwise the queue
            # would grow without bound while the disk is full.
            last = self._jobs[-1]
            last.hard_state = job.hard_state or last.hard_state
            last.must_sync |= job.must_sync
            last.is_urgent |= job.is_urgent
            add_responses(last.responses, job.responses)
        else:
            self._jobs.append(job)
        self.write()

    def remember(self) -> None:
        """
        Make the commit index durable, after a membership change was applied.

        A membership is in force once it is applied.  A member that forgot the commit
        index in a crash would use the previous membership, and might wait for the votes
        of members that are gone.
        """
        self._queue(_Job(None, (), None, [], must_sync=True, is_urgent=True))

    def write_commit_index(self) -> None:
        """
        Write the commit index to the log, unsynced, if it has advanced since the last
        write.
        """
        if not self._jobs and self._hard_state.commit > self.log.hard_state.commit:
            with suppress(DiskFull):
                self.log.note_commit(self._hard_state.commit)

    @property
    def responses(self) -> int:
        """The number of Raft responses that wait for a write or a sync of the log."""
        return sum(len(job.responses) for job in (*self._jobs, *self._syncing))

    @property
    def is_voting(self) -> bool:
        """
        Whether a term or a vote is being synced, or something else that an election
        has to wait for: a snapshot, or the commit of a membership change.
        """
        return any(job.is_urgent for job in self._syncing)

    @property
    def idle(self) -> bool:
        """Whether every write submitted to the log writer is durable."""
        is_synced = self._unsynced_since is None and self._syncing_since is None
        return not self._jobs and not self._syncing and is_synced

    def stop(self) -> None:
        """
        Cancel the timer that syncs the entries that were acknowledged before being
        synced (see `sync_interval`), and start no further one.
        """
        self._stopped = True
        if self._sync_call is not None:
            self._sync_call.cancel()
            self._sync_call = None

    def write(self) -> None:
        """
        Carry out the queued writes to the Raft log, in order.  If the disk is full,
        store the error in `full`, and leave the remaining writes queued for a later
        call.
        """
        if self._writing:
            return  # re-entrant call: the loop below continues
        self._writing = True
        try:
            while self._jobs:
                self._write_one(self._jobs[0])
                self._jobs.popleft()
        except DiskFull as error:
            self.full = error
        else:
            self.full = None
        finally:
            self._writing = False

    def _write_one(self, job: _Job) -> None:
        if job.hard_state is not None:
            before, self._hard_state = self._hard_state, job.hard_state
            if (before.term, before.vote) != (job.hard_state.term, job.hard_state.vote):
                # A member that forgot its term or vote could vote twice in one term.
                job.is_urgent = True
        if job.snapshot is not None:
            # Install the state first.  A store that is ahead of its log, if the log
            # says that this may be, is an install that a crash interrupted, and is
            # completed at the next start.
            if not job.installed:
                self.log.begin_install()
                self.install(job.snapshot)
                job.installed = True
            self.log.reset(job.snapshot.index, job.snapshot.term, self._hard_state)
            job.snapshot = None
            job.must_sync = job.is_urgent = True
        if job.entries:
            self._take_room(job.entries, self.room)
        if job.entries or job.must_sync:
            self.log.append(job.entries, self._hard_state)
        may_skip = self.sync_interval and job.must_sync and not job.is_urgent
        if may_skip and self._may_acknowledge_unsynced():
            self._sync_within_interval()
            job.must_sync = False
        if job.must_sync:
            self._syncing.append(job)
            job.began = self.clock.seconds()
            # For speed, no `detach`: `failed` receives every failure.
            _ = self.log.sync().addCallback(self._synced, job).addErrback(self.failed)
        elif self._syncing:
            # Its responses may depend on a write that is being synced.
            add_responses(self._syncing[-1].responses, job.responses)
        else:
            self.deliver(job.responses)

    def _take_room(self, entries: Sequence[Entry], room: Callable[[], int]) -> None:
        """
        Count `entries` against the free space, measuring it again when necessary.

        @raise DiskFull: the store would have no space to apply the entries.
        """
        # A new leader's first entry is empty: the store takes no space for it, and
        # reads wait for it.
        size = sum([len(entry.data) + ENTRY_BYTES for entry in entries if entry.data])
        if size > self._space_left:
            self._space_left = 0  # still so if `room` raises
            try:
                self._space_left = max(size, min(room(), LOOK_BYTES))
            except DiskFull:
                if self.takes_from_reserve(entries):
                    return
                raise
        self._space_left -= size

    def _may_acknowledge_unsynced(self) -> bool:
        """
        Whether an entry may be acknowledged before it is synced: the oldest such entry
        must be younger than `sync_interval`.
        """
        oldest = self._syncing_since
        if oldest is None:
            oldest = self._unsynced_since
        waited = 0.0 if oldest is None else self.clock.seconds() - oldest
        return waited < self.sync_interval

    def _sync_within_interval(self) -> None:
        if self._unsynced_since is None:
            self._unsynced_since = self.clock.seconds()
        if (
            self._sync_call is None
            and self._syncing_since is None
            and not self._stopped
        ):
            due = self._unsynced_since + self.sync_interval / 2
            wait = max(0.0, due - self.clock.seconds())
            self._sync_call = self.clock.callLater(wait, self._sync)

    def _sync(self) -> None:
        self._sync_call = None
        began = self.clock.seconds()
        self._syncing_since, self._unsynced_since = self._unsynced_since, None
        done = self.log.sync()
        detach(done.addCallback(self._interval_synced, began).addErrback(self.failed))

    def _interval_synced(self, _: None, began: float) -> None:
        self._record_sync_duration(began)
        self._syncing_since = None
        if self._unsynced_since is not None:
            self._sync_within_interval()

    def _synced(self, _: None, job: _Job) -> None:
        self._record_sync_duration(job.began)
        self.sync_seconds = self.clock.seconds() - job.began
        # Earlier jobs are durable too, even if their own syncs report later.
        while job in self._syncing:
            self.deliver(self._syncing.popleft().responses)

    def _record_sync_duration(self, began: float) -> None:
        """
        Record the duration of a sync that started at `began`, and warn if it was slow.
        """
        seconds = self.clock.seconds() - began
        self.durations.observe(seconds)
        if seconds >= self.slow_seconds:
            log.warn(
                "a sync of the log took {ms:.0f} ms: the disk is slow, and writes wait"
                " for it",
                ms=1000 * seconds,
            )
