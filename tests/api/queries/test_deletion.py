"""Deletions of more keys than one command may delete."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.task import Clock

from kvdb.api.queries import deletion as deletion_module
from kvdb.api.queries.deletion import Deletions, delete_range
from kvdb.common.key_range import ALL_KEYS, KeyRange
from kvdb.common.lanes import Turns
from kvdb.common.tasks import start
from kvdb.core.database import (
    DatabaseError,
    NoSpaceForHistory,
    OutcomeUnknown,
    Unavailable,
)
from kvdb.core.store.commands import (
    Command,
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Put,
)
from kvdb.core.store.transaction import Transaction
from tests.support.deletion_limits import limit_deletions
from tests.support.lease_ends import end_lease
from tests.support.local_database import LocalDatabase

LIMIT = 200
KEYS = LIMIT + 9


class Failing(LocalDatabase):
    """@ivar left: writes that succeed before the leader fails; None: all."""

    left: int | None = None

    def write(self, command: Command) -> Deferred[Outcome]:
        if self.left is not None:
            self.failure = None if self.left else Unavailable("no leader")
            self.left = max(0, self.left - 1)
        return super().write(command)


@pytest.fixture
def database(monkeypatch: pytest.MonkeyPatch) -> Failing:
    """Too many keys for one revision, all attached to lease 7."""
    limit_deletions(monkeypatch.setattr, LIMIT, 64)
    database = Failing()
    database.write(GrantLease(7, 60))
    for number in range(KEYS):
        database.write(Put(b"%04d" % number, b"", lease=7))
    return database


def result(deferred: Deferred[Any]) -> Any:
    """The result, or the exception."""
    found: list[Any] = []
    deferred.addCallbacks(found.append, lambda failure: found.append(failure.value))
    return found[0]


def delete_all(database: Failing) -> Any:
    clock = Clock()
    deletion = delete_range(database, ALL_KEYS, Turns(clock))
    settle(clock)
    return result(deletion)


def settle(clock: Clock) -> None:
    while clock.getDelayedCalls():
        clock.advance(1)


def left(database: Failing) -> list[bytes]:
    return [key for key, _ in database.store.range(ALL_KEYS, 10_000)]


@pytest.mark.parametrize(
    ("writes", "kind"), [(0, Unavailable), (1, Unavailable), (2, OutcomeUnknown)]
)
def test_an_error_tells_whether_keys_were_deleted(
    database: Failing, writes: int, kind: type[DatabaseError]
) -> None:
    # The first attempt is to delete all at once.
    database.left = writes
    assert type(delete_all(database)) is kind
    database.left = database.failure = None
    assert 0 < delete_all(database).deleted <= KEYS
    assert not list(database.store.range(ALL_KEYS, 1))


def test_a_deletion_does_not_read_again_where_it_has_deleted(monkeypatch) -> None:
    # A scan that begins there steps over a tombstone for each key deleted so far.
    limit_deletions(monkeypatch.setattr, 1000, 300)
    database = Failing()
    for number in range(3000):
        database.write(Put(b"%04d" % number, b""))
    while database.store.count_keys() is None:
        database.store.continue_count()
    engine = type(database.store.engine)
    scan, passed = engine.scan, []

    def count_passed(self, low, high):
        found = next(scan(self, low, high), None)
        if found is not None and low.startswith(b"k"):
            passed.append(int(found[0][1:]) - int(low[1:5] or 0))
        return scan(self, low, high)

    monkeypatch.setattr(engine, "scan", count_passed)
    assert delete_all(database).deleted == 3000
    assert max(passed) <= 1


def test_parts_leave_half_of_the_time_to_other_requests(database: Failing) -> None:
    clock = Clock()
    deletion = delete_range(database, ALL_KEYS, Turns(clock))
    database.hold = True
    clock.advance(0)
    while database.held:
        [waiting] = database.held
        clock.advance(0.5)
        database.held.clear()
        waiting.callback(database.outcomes[-1])
        clock.advance(0.49)
        assert not database.held
        clock.advance(0.01)
    assert result(deletion).deleted == KEYS


@pytest.mark.parametrize("during_first_command", [False, True])
def test_a_deletion_goes_on_without_its_caller(
    database: Failing, during_first_command: bool
) -> None:
    """
    A deletion that proceeds in parts goes on without its client, and spares the keys
    that are written after it began.  A retry of it is a new deletion.
    """
    clock = Clock()
    database.hold = during_first_command
    deletion = delete_range(database, ALL_KEYS, Turns(clock))
    deletion.cancel()
    assert type(result(deletion)) is CancelledError
    assert left(database)
    database.hold = False
    for waiting in database.held:
        waiting.callback(database.outcomes[-1])
    settle(clock)
    assert not left(database)


def test_a_deletion_goes_on_after_a_change_of_leader(database: Failing) -> None:
    clock = Clock()
    database.left = 2
    deletion = delete_range(database, ALL_KEYS, Turns(clock))
    clock.advance(0)
    assert type(result(deletion)) is OutcomeUnknown
    database.left = database.failure = None
    settle(clock)
    assert not left(database)


@pytest.mark.parametrize("seed", range(10))
def test_keys_that_are_written_meanwhile_are_spared(
    database: Failing, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    random, written, write = Random(seed), set(), database.write
    overwritten, first = 0, len(database.outcomes)

    def write_after_others(command: Command) -> Deferred[Outcome]:
        nonlocal overwritten
        assert len(database.outcomes) < 5000, "it makes no progress"
        for _ in range(3 * seed if len(database.outcomes) > first else 0):
            key = b"%04d" % random.randrange(KEYS) + random.choice([b"", b"+"])
            is_old = key not in written and database.store.get(key) is not None
            overwritten += is_old
            written.add(key)
            write(Put(key, b"new"))
        return write(command)

    monkeypatch.setattr(database, "write", write_after_others)
    assert delete_all(database).deleted == KEYS - overwritten
    assert left(database) == sorted(written)


def test_a_full_disk_gets_small_parts(
    database: Failing, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deletion_module, "KEYS_IN_PART", 10)
    write, database.full = database.write, True

    def refuse_the_whole(command: Command) -> Deferred[Outcome]:
        assert isinstance(command, Transaction)
        is_part = isinstance(command.success[0], Transaction)
        return write(command) if is_part else fail(NoSpaceForHistory("full"))

    monkeypatch.setattr(database, "write", refuse_the_whole)
    deletion = delete_all(database)
    assert (deletion.deleted, deletion.parts, database.barriers) == (KEYS, 21, 1)


def test_the_owner_bounds_and_ends_deletions(
    database: Failing, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deletion_module, "MAX_DELETIONS_IN_PARTS", 1)
    limit_deletions(monkeypatch.setattr, 10)
    clock, owner = Clock(), Deletions()
    first = delete_range(database, ALL_KEYS, Turns(clock), owner=owner)
    second = delete_range(database, ALL_KEYS, Turns(clock), owner=owner)
    assert type(result(second)) is Unavailable
    owner.stop()
    assert type(result(first)) is OutcomeUnknown
    settle(clock)
    assert len(left(database)) == KEYS - 10


def test_a_finished_deletion_leaves_its_place_to_the_next(
    database: Failing, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deletion_module, "MAX_DELETIONS_IN_PARTS", 1)
    limit_deletions(monkeypatch.setattr, 10)
    clock, owner = Clock(), Deletions()
    for keys in (KeyRange(b"", b"0100"), ALL_KEYS):
        delete_range(database, keys, Turns(clock), owner=owner)
        settle(clock)
    assert not left(database)


def test_an_error_tells_whether_keys_of_a_lease_were_deleted(database: Failing) -> None:
    database.left = 0
    assert type(result(start(end_lease(database, 7)))) is Unavailable
    database.left = 1
    assert type(result(start(end_lease(database, 7)))) is OutcomeUnknown
    database.left = database.failure = None
    assert result(start(end_lease(database, 7))).status is OutcomeStatus.DONE
    assert result(start(end_lease(database, 7))).status is OutcomeStatus.NOT_FOUND


def test_the_leader_may_end_the_rest_of_a_lease(database: Failing) -> None:
    database.hold = True
    ended = start(end_lease(database, 7))
    [waiting] = database.held
    database.hold = False
    database.write(EndLease(7))
    waiting.callback(database.outcomes[-2])
    assert result(ended).status is OutcomeStatus.DONE
