"""
Queues of keys: the creator of the oldest key under a prefix holds a lock, or leads.

Each contender creates a key with its lease's id under the prefix, and waits until no
older key is left.  It watches only the newest of the older keys, so the end of one
contender wakes one other.  etcd's client library implements the same algorithm with the
same keys, so a lock or election of that library and one of this module exclude each
other.

Rules: a contender that gives up deletes its key; one whose lease ended while it waited
has lost its place.  Once its key exists, no error says that nothing was done: deleting
the key can fail too.  A contender waits through an outage, unless its call requires a
leader.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import define, evolve, frozen
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvdb.api.etcd.backend import Backend, Writer, unsigned
from kvdb.api.etcd.calls import Caller
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.services.kv import check_outcome
from kvdb.api.queries.after_commit import after_commit
from kvdb.api.queries.range_query import Found, RangeQuery, run_query
from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.common.tasks import detach, wait_for
from kvdb.core.access.rights import reads, writes
from kvdb.core.database import (
    Change,
    CompactedRevision,
    Database,
    DatabaseError,
    Selection,
    SlicedChanges,
    Watch,
)
from kvdb.core.store.commands import GrantLease, Outcome
from kvdb.core.store.transaction import (
    Compare,
    DeleteKeys,
    PutKey,
    Relation,
    Target,
    Transaction,
)

log = Logger(namespace="kvdb.etcd")

OWN_TTL: Final = 60
"""
The time to live, in seconds, of the lease that is created for a client that requests a
lock or enters an election without naming a lease.  Nobody renews that lease.
"""


class _DeletionWaiter:
    """
    A `WatchListener` that fires `done` when the watched key is deleted after the
    revision `since`.  Cancelling `done` cancels the watch.
    """

    def __init__(self, database: Database, key: Selection, since: int) -> None:
        self.done: Deferred[None] = Deferred(lambda _: self._watch.cancel())
        self._watch: Watch = database.watch(key, since, self)

    def changed(self, changes: Sequence[Change]) -> None:
        if any(change.record is None for change in changes):
            self._watch.cancel()
            self.done.callback(None)

    def changed_in_slices(self, changes: SlicedChanges) -> Iterator[None]:
        for number in itertools.count():
            is_last = changes.is_last(number)
            self.changed(changes.read(number))
            yield
            if is_last:
                return

    def progress(self, revision: int) -> None: ...

    def ended(self, error: DatabaseError) -> None:
        self.done.errback(error)


def deletion_of(database: Database, key: Selection, since: int) -> Deferred[None]:
    """Return a Deferred that fires when `key` is deleted after revision `since`."""
    return _DeletionWaiter(database, key, since).done


def created_at(key: bytes, revision: int) -> Compare:
    """
    Build the compare that holds if `key` exists and was created at `revision`.  With a
    `revision` of 0, the compare holds if the key is missing.
    """
    return Compare(one_key(key), Target.CREATE, Relation.EQUAL, revision)


@frozen(slots=True)
class Place:
    """
    A contender's place in the queue for a lock or an election.

    @ivar created: the revision at which the contender's key was created, which is the
        fencing token.
    @ivar revision: the store's revision when the contender joined.
    @ivar lease: the id of the contender's lease, in etcd's signed form.
    @ivar value: the value of the key when the contender joined.
    """

    key: bytes
    created: int
    revision: int
    lease: int
    value: bytes = b""


@define(slots=True, eq=False)
class Queue:
    """
    The contenders for one lock or election, ordered by the age of their keys.

    @ivar name: the name of the lock or election: the keys' prefix without its slash.
    """

    backend: Backend
    name: bytes

    @property
    def keys(self) -> KeyRange:
        """The range that holds the keys of all contenders in this queue."""
        return with_prefix(self.name + b"/")

    async def join(self, writer: Writer, lease: int, value: bytes = b"") -> Place:
        """
        Enter a contender in the queue for the lock or election: create its key, or find
        the one that it has.

        @param lease: the contender's lease id in etcd's signed form; 0 creates a lease.
        """
        self.backend.check_key(b"%s/%016x" % (self.name, 0))
        database = self.backend.database
        # `wait` reads the queue after the key is committed.  If too many reads are
        # open, the call is refused now, while it has changed nothing.
        database.store.admit_range()
        if not lease:
            lease = database.new_lease_id()
            grant = GrantLease(unsigned(lease), OWN_TTL)
            outcome = await writer.write(grant)
            check_outcome(outcome)
        key = b"%s/%x" % (self.name, lease)
        put = PutKey(key, value, unsigned(lease))
        command = Transaction((created_at(key, 0),), (put,))
        outcome = await wait_for(self._create(key, command, writer))
        check_outcome(outcome)
        if outcome.results[0]:
            return Place(key, outcome.revision, outcome.revision, lease, value)
        record = database.store.get(key)
        if record is None:  # The existing key was deleted since the transaction.
            return await self.join(writer, lease, value)
        return Place(key, record.create_revision, outcome.revision, lease, record.value)

    def _create(
        self, key: bytes, command: Transaction, writer: Writer
    ) -> Deferred[Outcome]:
        """
        Write `command`, which creates a contender's `key`.  If the call is cancelled
        and the write cannot be withdrawn, the key is deleted once it exists; otherwise
        it would block the queue until its lease ends.
        """
        writing: Deferred[Outcome] = Deferred()
        withdraw = writer.write_for(command, writing)
        waiting: Deferred[Outcome] = Deferred(lambda _: withdraw())

        def written(outcome: Any) -> None:
            if not waiting.called:
                waiting.callback(outcome)
            elif isinstance(outcome, Outcome) and any(outcome.results):
                detach(
                    self.leave(key, outcome.revision).addErrback(_log_failure_to_leave)
                )

        detach(writing.addBoth(written))
        return waiting

    async def wait(self, place: Place, caller: Caller) -> None:
        """
        Wait until the contender at `place` is the first in the queue, and so holds the
        lock or wins the election.  If the wait fails or is cancelled, the contender's
        key is deleted.
        """
        try:
            with after_commit(done="the contender's key was created"):
                await self._wait(place, caller)
        except BaseException:
            detach(
                self.leave(place.key, place.created).addErrback(_log_failure_to_leave)
            )
            raise

    async def _wait(self, place: Place, caller: Caller) -> None:
        backend, needs = self.backend, [writes(self.keys)]
        while True:
            # The watch starts at the revision from before the queue is read, so that it
            # cannot miss a deletion that happens during the read.
            revision = backend.database.store.revision
            before = await backend.wait(self.newest(place.created - 1), caller, needs)
            if before is None:
                break
            key = backend.permissions.selection(caller, one_key(before[0]))
            key = evolve(key, ends_in_outage=caller.requires_leader)
            try:
                await wait_for(deletion_of(backend.database, key, revision))
            except CompactedRevision:
                pass  # The deletion may be in the discarded history: read again.
        # The contender's lease may have ended while it waited.  Without this check it
        # would be granted a lock that the next contender gets as well.
        record = backend.database.store.get(place.key)
        if record is None or record.create_revision != place.created:
            raise EtcdError(Code.UNKNOWN, "mutex: session is expired")

    async def newest(self, most_create: int) -> Found | None:
        """
        Find the queue's newest key, with its record, among those created at or before
        the revision `most_create`.
        """
        # Many contenders may start at once, so each read waits for its share of time.
        await self.backend.turns.turn()
        return await self._first(True, most_create)

    async def oldest(self, caller: Caller | None = None) -> Found | None:
        """
        Find the key and record of the contender that holds the lock or leads.

        @param caller: None if a watch on the queue enforces the client's permission.
        @raise EtcdError: `caller` may not read the queue.
        """
        backend = self.backend
        backend.database.store.admit_range()
        turn = backend.turns.turn()
        if caller is not None:
            turn = backend.wait(turn, caller, [reads(self.keys)])
        await turn
        return await self._first(descending=False)

    async def _first(self, descending: bool, most_create: int = 0) -> Found | None:
        query = RangeQuery(
            self.keys, 1, Target.CREATE, descending, most_create=most_create
        )
        store = self.backend.database.store
        view = store.open_range_before(store.revision + 1)
        result = await run_query(query, view, self.backend.turns)
        return next(iter(result.records), None)

    def leave(self, key: bytes, created: int) -> Deferred[Outcome]:
        """
        Remove a contender from the queue for the lock or election by deleting its
        `key`, provided that the key's create revision is still `created`.
        """
        command = Transaction((created_at(key, created),), (DeleteKeys(one_key(key)),))
        return self.backend.database.write(command)


def _log_failure_to_leave(failure: Any) -> None:
    log.info(
        "a key of a cancelled lock stays until its lease ends: {reason}",
        reason=failure.getErrorMessage(),
    )
