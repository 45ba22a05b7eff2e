"""
The work of a watch that catches up, and of a snapshot, counted for each change.

The limits on calls are the measured counts plus a sixth. Lower them after an
improvement; raise them only for a known reason.
"""

import sys
from collections import Counter
from contextlib import closing
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from kvdb.api.etcd.services.watch import encode_events
from kvdb.common.key_range import ALL_KEYS
from kvdb.core.database import Selection
from kvdb.core.store import history
from kvdb.core.store.commands import Compact
from kvdb.core.store.engine.record_cache import RecordCache
from kvdb.core.store.transaction import PutKey, Transaction
from tests.support.local_database import LocalDatabase

KEYS = 600
CHANGES = 2 * KEYS


@pytest.fixture(autouse=True)
def long_history(monkeypatch):
    """Make a short history behave like one that exceeds the cache and many marks."""
    monkeypatch.setattr(history, "MARK_BYTES", 2000)
    monkeypatch.setattr(RecordCache, "get", lambda *_: None)


def written_twice(together, clock=None):
    """A database whose keys were written twice, so many `together` in a revision."""
    database = LocalDatabase(clock)
    for start in [*range(0, KEYS, together)] * 2:
        puts = [PutKey(b"%d" % (start + n), bytes(100)) for n in range(together)]
        database.write(Transaction(success=puts))
    return database


def calls_of(work):
    """Count the calls of kvdb's functions in `work`, by their qualified names."""
    found = Counter()

    def note(frame, event, _):
        if event == "call" and frame.f_globals.get("__name__", "").startswith("kvdb."):
            found[frame.f_code.co_qualname] += 1

    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(None)
    return found


def calls_of_snapshot(database):
    with closing(database.open_etcd_snapshot()) as backup:
        return calls_of(lambda: list(backup.pieces))


@pytest.mark.parametrize(
    ("together", "previous", "lookups", "most_calls"),
    [(1, False, 1.5, 40), (100, False, 1.5, 18), (100, True, 2, 25)],
)
def test_a_watch_that_catches_up(together, previous, lookups, most_calls):
    clock, events = Clock(), []
    database = written_twice(together, clock)
    listener = SimpleNamespace(
        changed=lambda new: events.extend(encode_events(new, (True, True, previous)))
    )
    database.watch(Selection(ALL_KEYS, previous), 1, listener)
    calls = calls_of(lambda: clock.advance(0))
    assert len(events) == calls["size_of"] == CHANGES
    assert calls["decode_events"] == CHANGES // together
    assert calls["MemoryEngine.get"] <= lookups * CHANGES
    assert calls.total() / CHANGES <= most_calls


@pytest.mark.parametrize(("together", "most_calls"), [(1, 39), (100, 22)])
def test_a_snapshot_does_not_read_replaced_records_to_measure_them(
    together, most_calls
):
    calls = calls_of_snapshot(written_twice(together))
    # A current record is first sought in the history.
    assert calls["MemoryView.get"] <= 1.6 * CHANGES
    assert calls.total() / CHANGES <= most_calls


def test_a_snapshot_looks_up_a_key_that_is_older_than_the_history_once():
    database = written_twice(1)
    database.write(Compact(database.store.revision))
    assert calls_of_snapshot(database)["MemoryView.get"] == KEYS + 1
