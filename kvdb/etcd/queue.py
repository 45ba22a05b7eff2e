"""
Queues of keys: who created the oldest key under a prefix has a lock, or leads.

Each contender creates a key with its lease's id under the prefix, and waits until no
older key is left.  It watches only the newest of the older keys, so the end of one
contender wakes one other.  The keys are those of etcd's client library, which does the
same from outside: its locks and elections and these exclude each other.

Rules: a contender that gives up deletes its key; one whose lease ended while it waited
has lost its place.  Once its key exists, no error says that nothing was done: deleting
the key can fail too.  It waits through an outage, unless its call requires a leader.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import define, evolve, field, frozen
from twisted.internet.defer import Deferred, inlineCallbacks, maybeDeferred
from twisted.logger import Logger

from kvdb.access.rights import writes
from kvdb.database import (
    Change,
    CompactedRevision,
    Database,
    DatabaseError,
    Selection,
    Watch,
)
from kvdb.etcd.backend import Backend, unsigned
from kvdb.etcd.calls import Caller
from kvdb.etcd.errors import Code, EtcdError
from kvdb.etcd.kv import check_outcome
from kvdb.http.turns import Steps
from kvdb.key_range import KeyRange, one_key, with_prefix
from kvdb.queries.after_commit import after_commit
from kvdb.queries.range_query import Found, RangeQuery, run_query
from kvdb.store.commands import GrantLease, Outcome
from kvdb.store.transaction import (
    Compare,
    DeleteKeys,
    PutKey,
    Relation,
    Target,
    Transaction,
)

log = Logger(namespace="kvdb.etcd")

OWN_TTL: Final = 60
"""Seconds that the lease of a contender lasts which has none: nobody renews it."""


@define(slots=True, eq=False)
class _Deletion:
    """Waits for the deletion of a key: a `WatchListener`."""

    done: Deferred[None] = field(init=False)
    watch: Watch = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.done = Deferred(lambda _: self.watch.cancel())

    def changed(self, changes: Sequence[Change]) -> None:
        if any(change.record is None for change in changes):
            self.watch.cancel()
            self.done.callback(None)

    def progress(self, revision: int) -> None: ...

    def ended(self, error: DatabaseError) -> None:
        self.done.errback(error)


def deletion_of(database: Database, key: Selection, since: int) -> Deferred[None]:
    """Fires when a key that existed at revision `since` is deleted."""
    waiting = _Deletion()
    waiting.watch = database.watch(key, since, waiting)
    return waiting.done


def created_at(key: bytes, revision: int) -> Compare:
    """Whether a key exists and was created at `revision`; 0: whether it is missing."""
    return Compare(one_key(key), Target.CREATE, Relation.EQUAL, revision)


@frozen(slots=True)
class Place:
    """
    A place in a queue.

    @ivar created: the revision at which its key was created: the fencing token.
    @ivar revision: of the change that created it.
    @ivar lease: the lease, as clients see it.
    @ivar value: the value of its key when the contender joined.
    """

    key: bytes
    created: int
    revision: int
    lease: int
    value: bytes = b""


@define(slots=True, eq=False)
class Queue:
    """@ivar name: the prefix without its slash."""

    backend: Backend
    name: bytes

    @property
    def keys(self) -> KeyRange:
        """The keys of all contenders."""
        return with_prefix(self.name + b"/")

    @inlineCallbacks
    def join(self, lease: int, value: bytes = b"") -> Steps[Place]:
        """
        Create a contender's key, or find the one that it has.

        @param lease: as clients see it; 0 for a new one.
        """
        self.backend.check_key(b"%s/%016x" % (self.name, 0))
        database = self.backend.database
        database.store.admit_range()  # for `wait`
        if not lease:
            lease = database.new_lease_id()
            outcome = yield database.write(GrantLease(unsigned(lease), OWN_TTL))
            check_outcome(outcome)
        key = b"%s/%x" % (self.name, lease)
        put = PutKey(key, value, unsigned(lease))
        command = Transaction((created_at(key, 0),), (put,))
        outcome = yield self._created(key, database.write(command))
        check_outcome(outcome)
        if outcome.results[0]:
            return Place(key, outcome.revision, outcome.revision, lease, value)
        record = database.store.get(key)
        if record is None:  # deleted in the meantime
            return (yield self.join(lease, value))  # type: ignore[no-any-return]
        return Place(key, record.create_revision, outcome.revision, lease, record.value)

    def _created(self, key: bytes, writing: Deferred[Outcome]) -> Deferred[Outcome]:
        """
        The outcome of the creation of a contender's key.  If the call is cancelled
        before, the key is deleted once it is there: its lease may last for long.
        """
        waiting: Deferred[Outcome] = Deferred()

        def written(outcome: Any) -> None:
            if not waiting.called:
                waiting.callback(outcome)
            elif isinstance(outcome, Outcome) and any(outcome.results):
                self.leave(key, outcome.revision).addErrback(_not_left)

        writing.addBoth(written)
        return waiting

    @inlineCallbacks
    def wait(self, place: Place, caller: Caller) -> Steps[None]:
        """
        Wait until `place` is the first one.  If that fails or is cancelled, it is given
        up.
        """
        try:
            with after_commit(done="the contender's key was created"):
                yield from self._wait(place, caller)
        except BaseException:
            self.leave(place.key, place.created).addErrback(_not_left)
            raise

    def _wait(self, place: Place, caller: Caller) -> Steps[None]:
        backend = self.backend
        while True:
            # What is deleted while the queue is read is in the watch.
            revision = backend.database.store.revision
            before = yield self.newest(place.created - 1)
            if before is None:
                break
            key = backend.permissions.selection(caller, one_key(before[0]))
            key = evolve(key, ends_in_outage=caller.requires_leader)
            try:
                yield deletion_of(backend.database, key, revision)
            except CompactedRevision:
                pass  # look again
        record = backend.database.store.get(place.key)
        if record is None or record.create_revision != place.created:
            raise EtcdError(Code.UNKNOWN, "mutex: session is expired")
        yield backend.permissions.check_here(caller, [writes(self.keys)])

    def newest(self, most_create: int) -> Deferred[Found | None]:
        """The newest key that was created up to a revision, with its record."""
        return self._first(descending=True, most_create=most_create)

    def oldest(self) -> Deferred[Found | None]:
        """The key of the contender whose turn it is, with its record."""
        admitted = maybeDeferred(self.backend.database.store.admit_range)
        return admitted.addCallback(lambda _: self._first(descending=False))

    def _first(self, descending: bool, most_create: int = 0) -> Deferred[Found | None]:
        query = RangeQuery(
            self.keys, 1, Target.CREATE, descending, most_create=most_create
        )
        store, turns = self.backend.database.store, self.backend.turns

        def read(_: None) -> Deferred[Any]:
            view = store.open_range_before(store.revision + 1)
            return run_query(query, view, turns)

        done: Deferred[Any] = turns.turn().addCallback(read)  # many may begin together
        return done.addCallback(lambda result: next(iter(result.records), None))

    def leave(self, key: bytes, created: int) -> Deferred[Any]:
        """Delete a contender's key, if it is still the one created at `created`."""
        command = Transaction((created_at(key, created),), (DeleteKeys(one_key(key)),))
        return self.backend.database.write(command)


def _not_left(failure: Any) -> None:
    log.info(
        "a key of a cancelled lock stays until its lease ends: {reason}",
        reason=failure.getErrorMessage(),
    )
