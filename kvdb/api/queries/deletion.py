"""
Deletions of ranges of any size, and the ends of leases.

A deletion is one command, and takes one revision, if the store accepts it
(`kvdb.core.store.transaction`).  A larger range is deleted in parts, one after the
other (`kvdb.api.queries.deletion_parts`), and others may see it partly deleted.  The
keys of a larger lease are deleted in parts too, which the leader continues if nobody
else does.

Rules:

* an error says that nothing was done only if no key was deleted, and none will be;
* a deletion in parts belongs to the member, not to its request.  It ends when the range
  is deleted, when one part has failed too often, or when the member stops;
* after each part of a range there is a pause as long as the part took: half of the time
  is left to other requests, on all members.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Final

from attrs import define, field, frozen
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.queries.after_commit import after_commit
from kvdb.api.queries.deletion_parts import Part, PartSize
from kvdb.common.key_range import KeyRange
from kvdb.common.lanes import Turns
from kvdb.common.tasks import detach, start, wait_for
from kvdb.core.database import (
    Database,
    DatabaseError,
    NoSpace,
    NoSpaceForHistory,
    OutcomeUnknown,
    Stopping,
    Unavailable,
)
from kvdb.core.store.commands import EndLease, Outcome, OutcomeStatus, Reason
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.ranges.range_part import PART_BYTES, PART_KEYS
from kvdb.core.store.transaction import DeleteKeys, Transaction
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

log = Logger(namespace="kvdb.queries")

KEYS_IN_LARGE_PART: Final = 8192
"""The most keys deleted at one revision when a range is too large to delete at once."""

BYTES_IN_LARGE_PART: Final = 4 << 20
"""
The bytes of keys and records deleted at one revision when a range is too large to
delete at once.  The last record of each part may exceed this size.  A part also
compares its keys, so it must stay below `MAX_COMPARED_BYTES`.
"""

KEYS_IN_PART: Final = 128
"""
The most keys in one part of a deletion while a disk is full.
"""

BYTES_IN_PART: Final = 256 << 10
"""The bytes of keys and records after which a part of at most `KEYS_IN_PART` ends."""

WAIT_SECONDS: Final = 0.1
"""Seconds before the retry of a part of a deletion that a full disk has refused."""

RETRY_SECONDS: Final = 1.0
"""
Seconds before the retry of a part of a deletion that has failed for another reason
than a full disk, such as a change of leader.
"""

MAX_WAITS: Final = 30
"""
The most retries of one part of a deletion.  The retries give the earlier parts time to
free space, and the cluster time to elect a leader.
"""

MAX_DELETIONS_IN_PARTS: Final = 64
"""The most ranges that one member deletes in parts at the same time."""


class DeletionRefused(Exception):
    """The cluster refused the deletion; nothing was done."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__(f"a deletion was refused: {outcome.reason.name}")
        self.outcome = outcome


@frozen(slots=True)
class Deletion:
    """
    The result of deleting a range of keys.

    @ivar revision: the revision of the deletion's last command, or the store's newest
        revision if nothing was deleted.
    @ivar parts: the number of commands that the deletion took.
    """

    revision: int
    deleted: int
    parts: int = 1


@define(slots=True, eq=False)
class Deletions:
    """The owner of a member's deletions in parts, which outlive their requests."""

    _running: dict[_DeletionInParts, Deferred[None]] = field(factory=dict)
    _is_stopped: bool = False

    def start(self, deletion: _DeletionInParts) -> None:
        """
        Run `deletion` until it ends, or until `stop`.

        @raise Unavailable: `MAX_DELETIONS_IN_PARTS` deletions are running, or the
            member stops.
        """
        if self._is_stopped:
            raise Stopping
        if len(self._running) >= MAX_DELETIONS_IN_PARTS:
            raise Unavailable(
                f"{MAX_DELETIONS_IN_PARTS} ranges are being deleted in parts, which is"
                " the maximum",
                "Retry, or ask another member.",
                limit=Limit.DELETIONS_IN_PARTS,
            )
        running = self._running[deletion] = start(deletion.run())
        detach(running.addBoth(self._forget, deletion))

    def pool_use(self) -> PoolUse:
        """Return the number of running deletions in parts, and its limit."""
        return PoolUse(len(self._running), MAX_DELETIONS_IN_PARTS)

    def _forget(self, _: object, deletion: _DeletionInParts) -> None:
        del self._running[deletion]

    def stop(self) -> None:
        """End all deletions in parts, because the member stops."""
        self._is_stopped = True
        for running in list(self._running.values()):
            running.cancel()


def delete_range(
    database: Database,
    keys: KeyRange,
    turns: Turns,
    idempotency_key: bytes = b"",
    owner: Deletions | None = None,
    deadline: float | None = None,
) -> Deferred[Deletion]:
    """
    Delete all keys in a range: atomically if possible, or in several commands, each
    with its own revision, if the range is too large.  Cancelling the Deferred ends the
    deletion only if its first command is still held back.

    @param idempotency_key: keeps a retry from being applied twice, but only if the
        deletion is atomic.  Repeating a deletion in several commands deletes the keys
        that are left.
    @param owner: bounds and ends the deletions in parts; by default, a new one.
    @param deadline: the time at which the client gives up.
    @raise DeletionRefused: the idempotency key was used for another request.
    """
    command = Transaction(success=[DeleteKeys(keys)], idempotency_key=idempotency_key)
    writing: Deferred[Outcome] = Deferred()
    withdraw = database.write_for(command, writing, deadline)
    done: Deferred[Deletion] = Deferred(lambda _: withdraw())

    def continue_in_parts(*, is_short_of_space: bool = False) -> None:
        deletion = _DeletionInParts(
            database,
            turns,
            done,
            keys,
            database.store.revision,
            is_short_of_space=is_short_of_space,
        )
        (owner or Deletions()).start(deletion)

    def applied(outcome: Outcome) -> None:
        if outcome.status is OutcomeStatus.DONE:
            if not done.called:
                done.callback(Deletion(outcome.revision, outcome.results[-1]))
        elif outcome.reason is Reason.TOO_MANY_KEYS:
            continue_in_parts()
        else:
            raise DeletionRefused(outcome)

    def refused(failure: Failure) -> Deferred[None]:
        failure.trap(NoSpaceForHistory)
        # The command was not applied, so this member may lack writes that were
        # acknowledged before the request.  They must not count as newer, and be spared.
        return database.read_barrier().addCallback(
            lambda _: continue_in_parts(is_short_of_space=True)
        )

    def failed(failure: Failure) -> None:
        if not done.called:
            done.errback(failure)

    detach(writing.addCallbacks(applied, refused).addErrback(failed))
    return done


@define(slots=True, eq=False)
class _DeletionInParts:
    """
    Deletes the keys of a range that were written at or before the revision `began`.

    @ivar _done: gets the result or the first error, unless the caller has gone away.
    @ivar _rest: the end of the range, which is still to be deleted; None after the end.
    @ivar _most_keys: shrinks while writes into the range make parts fail.
    @ivar _may_have_deleted: whether any part was applied, or has an unknown outcome.
    """

    _database: Database
    _turns: Turns
    _done: Deferred[Deletion]
    _rest: KeyRange | None
    _began: int
    _most_keys: int = field(factory=lambda: KEYS_IN_LARGE_PART)
    _is_short_of_space: bool = False
    _may_have_deleted: bool = False
    _revision: int = 0
    _deleted: int = 0
    _parts: int = 0

    async def run(self) -> None:
        """Delete all parts, and notify the caller.  It never raises."""
        try:
            while self._rest is not None:
                await self._delete_part_patiently(self._rest)
        except Exception as error:
            reason = Stopping() if isinstance(error, CancelledError) else error
            if not isinstance(reason, DatabaseError | EngineError):
                log.failure("a deletion in parts has failed")
            elif self._may_have_deleted:
                log.warn(
                    "a deletion in parts has ended after {count} keys, so repeat it to"
                    " delete the rest: {reason}",
                    count=self._deleted,
                    reason=str(reason),
                )
            self._report(reason)
            return
        if not self._done.called:
            revision = self._revision or self._database.store.revision
            self._done.callback(Deletion(revision, self._deleted, self._parts))

    def _report(self, error: Exception) -> None:
        """Pass `error` to the caller, if it still waits."""
        if self._done.called:
            return
        try:
            with _partly_deleted(self._may_have_deleted):
                raise error
        except Exception:
            self._done.errback(Failure())

    async def _delete_part_patiently(self, rest: KeyRange) -> None:
        """Delete the first part of `rest`, and retry after temporary failures."""
        for waits in range(MAX_WAITS + 1):
            try:
                await self._delete_part(rest)
                return
            except NoSpace as error:
                if waits == MAX_WAITS:
                    raise
                if isinstance(error, NoSpaceForHistory):
                    # The part may end with a very long value, which passes only alone.
                    self._most_keys = max(1, self._part_size().keys // 2)
                self._is_short_of_space, seconds = True, WAIT_SECONDS
            except (Unavailable, OutcomeUnknown) as error:
                self._may_have_deleted |= isinstance(error, OutcomeUnknown)
                is_final = waits == MAX_WAITS or isinstance(error, Stopping)
                if is_final or not self._may_have_deleted:
                    raise
                # The retries may take minutes, and the count may be wrong by now.
                self._report(error)
                seconds = RETRY_SECONDS
            await wait_for(deferLater(self._turns.clock, seconds))

    async def _delete_part(self, rest: KeyRange) -> None:
        store, clock, size = self._database.store, self._turns.clock, self._part_size()
        part = Part(rest, self._began, size)
        while part.rest is not None and not part.is_full:
            await self._turns.turn()
            most = min(PART_KEYS, size.keys + 1)
            read = store.read_uncached(part.rest, most, PART_BYTES)
            part.add(read.found(), read.rest)
        if part.is_empty:
            self._rest = None
            return
        proposed_at = clock.seconds()
        try:
            outcome = await wait_for(self._database.write(part.command()))
        except CancelledError:
            self._may_have_deleted = True  # a proposal cannot be withdrawn
            raise
        # A part is refused if long values were written into it since it was read.
        spared: bytes | None = rest.low
        if outcome.status is OutcomeStatus.DONE:
            spared = part.first_spared_by(outcome)
            if count := part.deleted_by(outcome):
                self._may_have_deleted, self._revision = True, outcome.revision
                self._deleted += count
                self._parts += 1
        if spared is None:
            self._rest, self._most_keys = part.rest, 2 * size.keys
        else:
            self._rest = KeyRange(spared, rest.high)
            self._most_keys = max(1, size.keys // 2)
        if self._rest is not None:
            await wait_for(deferLater(clock, clock.seconds() - proposed_at))

    def _part_size(self) -> PartSize:
        database = self._database
        if self._is_short_of_space or database.is_full():
            return PartSize(min(self._most_keys, KEYS_IN_PART), BYTES_IN_PART)
        return PartSize(min(self._most_keys, KEYS_IN_LARGE_PART), BYTES_IN_LARGE_PART)


def _partly_deleted(has_changed: bool = True) -> AbstractContextManager[None]:
    return after_commit(
        has_changed, "some of the keys were deleted", "Retry to delete the rest."
    )


async def complete_end(database: Database, lease_id: int, outcome: Outcome) -> Outcome:
    """
    Complete the end of a lease, whose first command `EndLease` has had `outcome`.

    @return: an outcome with the status DONE or NOT_FOUND.  Deleting many keys takes
        several commands, and the outcome has the revision of the last one.
    """
    if outcome.status is not OutcomeStatus.UNFINISHED:
        return outcome
    revision = await finish_lease(database, lease_id)
    return Outcome(OutcomeStatus.DONE, max(outcome.revision, revision))


async def finish_lease(database: Database, lease_id: int) -> int:
    """
    Delete the remaining keys of a lease if it has begun to end, and then the lease.

    @return: the revision of the last deletion; 0 if the leader has made them all.
    """
    revision = 0
    while (lease := database.store.leases.by_id.get(lease_id)) and lease.is_ending:
        with _partly_deleted():
            outcome = await wait_for(
                database.write(EndLease(lease_id, lease.renewed_index))
            )
        revision = max(revision, outcome.revision)
        if outcome.status is not OutcomeStatus.UNFINISHED:
            break
    return revision
