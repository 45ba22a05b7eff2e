"""The checksum of the applied entries lasts, and is dropped where it is outdated."""

from __future__ import annotations

import pytest
from attrs import evolve

from kvdb.core.store.commands import Compact, Put
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.layout import CHECKSUM_KEY
from kvdb.core.store.log_checksum import (
    BEGIN_CHECKSUM,
    MARK_ENTRIES,
    MAX_MARKS,
    LogChecksum,
)
from kvdb.core.store.store import Store
from tests.support.entries import bootstrap, do, entry


def founded(engines=None):
    store = Store.open(engines or MemoryEngines())
    bootstrap(store)
    return store


def reopened(store, engines):
    store.engine.flush()
    return Store.open(engines)


def test_it_lasts_across_a_restart_a_compaction_and_a_snapshot():
    engines = MemoryEngines()
    steady, restarted = founded(), founded(engines)
    for store in (steady, restarted):
        do(store, Put(b"/a", b"1"), Put(b"/a", b"2"), Compact(3))
    restarted = reopened(restarted, engines)
    learner = founded()
    receiver = learner.receive_snapshot()
    for chunk in steady.open_snapshot().chunks():
        receiver.write(chunk)
    receiver.finish()
    learner.install(receiver)
    for store in (steady, restarted, learner):
        do(store, Put(b"/b", b"3"))
        assert store.log_checksum.value == steady.log_checksum.value is not None


@pytest.mark.parametrize("change", [{"term": 9}, {"data": b""}], ids=str)
def test_one_other_entry_changes_it_for_good(change):
    one, other = founded(), founded()
    first = entry(one.applied_index + 1, Put(b"/a", b"1"))
    one.apply([first])
    other.apply([evolve(first, **change)])
    for store in (one, other):
        do(store, Put(b"/a", b"2"))
    assert one.log_checksum.value != other.log_checksum.value


def test_it_is_outdated_after_an_earlier_release_has_applied_entries():
    engines = MemoryEngines()
    steady, downgraded = founded(), founded(engines)
    for store in (steady, downgraded):
        do(store, Put(b"/a", b"1"))
    untouched = downgraded.engine.get(CHECKSUM_KEY)
    assert untouched is not None
    for store in (steady, downgraded):
        do(store, Put(b"/a", b"2"))
    downgraded.engine.write({CHECKSUM_KEY: untouched})
    upgraded = reopened(downgraded, engines)
    for store in (steady, upgraded):
        do(store, Put(b"/a", b"3"))
    assert (upgraded.log_checksum.value, upgraded.log_checksum.reported()) == (None, ())
    for store in (steady, upgraded):
        do(store, BEGIN_CHECKSUM)
    assert upgraded.log_checksum.value == steady.log_checksum.value is not None


def test_members_at_different_indexes_have_one_in_common():
    behind, ahead = LogChecksum(), LogChecksum()
    for index in range(1, 50_000):
        ahead.fold(index, 1, b"%d" % index)
        if index < 40_000:
            behind.fold(index, 1, b"%d" % index)
    common = [(i, one) for i, one in behind.reported() if ahead.at(i) is not None]
    assert common and all(ahead.at(i) == one for i, one in common)
    assert ahead.at(50_000 - (MAX_MARKS + 1) * MARK_ENTRIES) is None
