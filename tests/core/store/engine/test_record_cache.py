"""The cache of records: consistent with the engine, and bounded."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.store.codecs.record_codec import decode_record
from kvdb.core.store.commands import Command, Delete, Put
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.engine.record_cache import CACHE_OVERHEAD_BYTES, RecordCache
from kvdb.core.store.store import Store
from tests.support.entries import bootstrap, do

KEYS = st.sampled_from([b"a", b"b", b"c", b"d", b"e"])
COMMANDS = st.one_of(
    st.builds(Put, KEYS, st.binary(max_size=9)), st.builds(Delete, KEYS)
)


class RecentTests(SynchronousTestCase):
    """`RecordCache`, alone and in a store."""

    def test_recently_used_records_are_kept(self) -> None:
        recent = RecordCache(max_bytes=8 * (CACHE_OVERHEAD_BYTES + 2))
        recent.put(b"x", b"1")
        for number in range(100):
            recent.put(b"%c" % number, b"v")
            self.assertEqual(recent.get(b"x"), b"1")
            self.assertLessEqual(len(recent), 9)
        self.assertIsNone(recent.get(b"\0"))

    def test_deleted_records_leave_both_generations(self) -> None:
        recent = RecordCache(max_bytes=4 * (CACHE_OVERHEAD_BYTES + 2))
        for number in range(9):
            recent.put(b"x", b"1")
            recent.put(b"%d" % number, b"v")
            recent.discard(b"x")
            self.assertIsNone(recent.get(b"x"))

    @pytest.mark.slow
    @settings(deadline=None, max_examples=100)
    @given(st.lists(st.lists(COMMANDS, max_size=6), max_size=12), st.integers(0, 2000))
    def test_cached_and_uncached_reads_are_equal(
        self, batches: list[list[Command]], max_bytes: int
    ) -> None:
        store = Store.open(MemoryEngines())
        store._keys.recent.max_bytes = max_bytes
        bootstrap(store)
        for batch in batches:
            do(store, *batch)
            for key in (b"a", b"b", b"c", b"d", b"e"):
                data = store.engine.get(b"k" + key)
                record = None if data is None else decode_record(data)
                self.assertEqual(store.get(key), record)
