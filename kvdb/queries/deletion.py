"""
Deletions of ranges of any size.

Up to `MAX_CHANGED_KEYS` keys are deleted at once, at one revision.  More keys are
deleted in parts, one after the other, since a command blocks every member while it is
applied: others may see a part of the deletion, and a key that is created meanwhile may
be deleted or not.  The keys of a lease are also deleted in parts.

Rules:

* an error says that nothing was done only if no key was deleted;
* after each part of a range there is a pause as long as the part took: half of the time
  is left to other requests, on all members.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from itertools import islice
from typing import Final

from attrs import frozen
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.task import deferLater

from kvdb.common.key_range import KeyRange
from kvdb.database import Database, NoSpace
from kvdb.http.turns import Steps, Turns
from kvdb.queries.after_commit import after_commit
from kvdb.store.commands import EndLease, Outcome, OutcomeStatus, Reason
from kvdb.store.transaction import DeleteKeys, Transaction

KEYS_IN_PART: Final = 128
"""The most keys deleted at one revision when a range is too large to delete at once."""

BYTES_IN_PART: Final = 256 << 10
"""
The bytes of values deleted at one revision when a range is too large to delete at once.
The last value of each part may exceed this size.
"""

WAIT_SECONDS: Final = 0.1
"""
Seconds to wait before retrying when a large range is deleted in several commands and a
full disk refuses one of them.
"""
MAX_WAITS: Final = 30
"""
The most retries of one command when a large range is deleted in several commands and
the disk is full.  The retries give the earlier commands time to free space.
"""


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


def delete_range(
    database: Database, keys: KeyRange, turns: Turns, idempotency_key: bytes = b""
) -> Deferred[Deletion]:
    """
    Delete all keys in a range: atomically if possible, or in several commands, each
    with its own revision, if the range has too many keys.

    @param idempotency_key: keeps a retry from being applied twice, but only if the
        deletion is atomic.  Repeating a deletion in several commands deletes the keys
        that are left.
    @raise DeletionRefused: the idempotency key was used for another request.
    """

    def finish(outcome: Outcome) -> Deletion | Deferred[Deletion]:
        if outcome.status is OutcomeStatus.DONE:
            return Deletion(outcome.revision, outcome.results[-1])
        if outcome.reason is not Reason.TOO_MANY_KEYS:
            raise DeletionRefused(outcome)
        return _delete_in_parts(database, keys, turns)

    command = Transaction(success=[DeleteKeys(keys)], idempotency_key=idempotency_key)
    return database.write(command).addCallback(finish)


@inlineCallbacks
def _delete_in_parts(
    database: Database, keys: KeyRange, turns: Turns
) -> Steps[Deletion]:
    deleted = parts = waits = 0
    low = keys.low
    while True:
        yield turns.turn()
        with _partly_deleted(bool(deleted)):
            high = _end_of_part(database, KeyRange(low, keys.high))
            command = Transaction(success=[DeleteKeys(KeyRange(low, high))])
            began = turns.clock.seconds()
            try:
                outcome: Outcome = yield database.write(command)
            except NoSpace:
                if waits >= MAX_WAITS:
                    raise
                waits += 1
                yield deferLater(turns.clock, WAIT_SECONDS)
                continue
        if outcome.status is OutcomeStatus.DONE:
            parts, waits = parts + 1, 0
            deleted += outcome.results[-1]
            if high == keys.high:
                return Deletion(outcome.revision, deleted, parts)
            assert high is not None, "a part that is not the last one has an end"
            low = high
            yield deferLater(turns.clock, turns.clock.seconds() - began)


def _end_of_part(database: Database, rest: KeyRange) -> bytes | None:
    """The exclusive upper bound of the next part to delete from the range `rest`."""
    size = 0
    found = database.store.range(rest, KEYS_IN_PART + 1)
    for key, record in islice(found, KEYS_IN_PART):
        size += len(record.value)
        if size > BYTES_IN_PART:
            return key + b"\0"
    following = next(found, None)
    return rest.high if following is None else following[0]


def _partly_deleted(has_changed: bool = True) -> AbstractContextManager[None]:
    return after_commit(
        has_changed, "some of the keys were deleted", "Retry to delete the rest."
    )


@inlineCallbacks
def end_lease(database: Database, lease_id: int) -> Steps[Outcome]:
    """
    End a lease, and delete its keys.

    @return: an outcome with the status DONE or NOT_FOUND.  Deleting many keys takes
        several commands, and the outcome has the revision of the last one.
    """
    outcome: Outcome = yield database.write(EndLease(lease_id))
    while outcome.status is OutcomeStatus.UNFINISHED:
        revision = outcome.revision
        lease = database.store.leases.by_id.get(lease_id)
        if lease is None or not lease.is_ending:
            return Outcome(OutcomeStatus.DONE, revision)  # the leader was faster
        with _partly_deleted():
            outcome = yield database.write(EndLease(lease_id, lease.renewed_index))
        if outcome.status is not OutcomeStatus.UNFINISHED:
            return Outcome(OutcomeStatus.DONE, max(revision, outcome.revision))
    return outcome
