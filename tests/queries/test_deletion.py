"""Deletions of more keys than one command may delete."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.common.key_range import ALL_KEYS
from kvdb.database import DatabaseError, OutcomeUnknown, Unavailable
from kvdb.http.turns import Turns
from kvdb.queries.deletion import delete_range, end_lease
from kvdb.store.commands import (
    Command,
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Put,
)
from kvdb.store.transaction import MAX_CHANGED_KEYS
from tests.support.local_database import LocalDatabase

KEYS = MAX_CHANGED_KEYS + 9


class Failing(LocalDatabase):
    """@ivar left: writes that succeed before the leader fails; None: all."""

    left: int | None = None

    def write(self, command: Command) -> Deferred[Outcome]:
        if self.left is not None:
            self.failure = None if self.left else Unavailable("no leader")
            self.left -= 1
        return super().write(command)


@pytest.fixture
def database() -> Failing:
    """Many keys, all attached to lease 7."""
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
    while clock.getDelayedCalls():
        clock.advance(1)
    return result(deletion)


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


def test_an_error_tells_whether_keys_of_a_lease_were_deleted(database: Failing) -> None:
    database.left = 0
    assert type(result(end_lease(database, 7))) is Unavailable
    database.left = 1
    assert type(result(end_lease(database, 7))) is OutcomeUnknown
    database.left = database.failure = None
    assert result(end_lease(database, 7)).status is OutcomeStatus.DONE
    assert result(end_lease(database, 7)).status is OutcomeStatus.NOT_FOUND


def test_the_leader_may_end_the_rest_of_a_lease(database: Failing) -> None:
    database.hold = True
    ended = end_lease(database, 7)
    [waiting] = database.held
    database.hold = False
    database.write(EndLease(7))
    waiting.callback(database.outcomes[-2])
    assert result(ended).status is OutcomeStatus.DONE
