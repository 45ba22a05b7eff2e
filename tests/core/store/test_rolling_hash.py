"""Hashes of applied entries: equal on equal replicas, different on diverged ones."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.core.raft.messages import ConfChangeType, ConfState
from kvdb.core.store import rolling_hash
from kvdb.core.store.codecs.record_codec import decode_outcome
from kvdb.core.store.commands import Compact, Delete, OutcomeStatus, Put, Reason
from kvdb.core.store.store import Store
from tests.core.store.suite import StoreTestCase
from tests.support.entries import Changer, bootstrap, do, entry, together


class WindowTests(StoreTestCase):
    """See kvdb.core.store.rolling_hash."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(rolling_hash, "WINDOW_ENTRIES", 4)

    def fresh(self) -> Store:
        store = Store.open(self.make_engines())
        bootstrap(store)
        return store

    @given(
        st.lists(st.tuples(st.sampled_from("abc"), st.binary(max_size=3)), min_size=9),
        st.data(),
    )
    @pytest.mark.slow
    def test_hashes_do_not_depend_on_batches(
        self, writes: list[tuple[str, bytes]], data: st.DataObject
    ) -> None:
        commands = [
            Put(key.encode(), value) if value else Delete(key.encode())
            for key, value in writes
        ]
        whole, split = self.fresh(), self.fresh()
        do(whole, *commands)
        rest = list(commands)
        while rest:
            count = data.draw(st.integers(1, len(rest)))
            do(split, *rest[:count])
            rest = rest[count:]
        self.assertGreaterEqual(len(whole.rolling_hash.hashes), 1)
        self.assertEqual(split.rolling_hash.hashes, whole.rolling_hash.hashes)

    def test_only_complete_windows_have_hashes(self) -> None:
        store = self.fresh()
        do(store, *[Put(b"k", b"v")] * 13)  # after the first entry, up to 14
        self.assertEqual(list(store.rolling_hash.hashes), [8, 12])

    def test_hashing_resumes_with_the_next_window_after_a_restart(self) -> None:
        engines = self.make_engines()
        store = Store.open(engines)
        bootstrap(store)
        do(store, *[Put(b"k", b"v")] * 5)
        store.engine.flush()
        again = Store.open(engines)
        other = self.fresh()
        do(other, *[Put(b"k", b"v")] * 5)
        for one in (again, other):
            do(one, *[Put(b"k", b"v")] * 6)
        self.assertEqual(list(again.rolling_hash.hashes), [12])
        self.assertEqual(again.rolling_hash.hashes[12], other.rolling_hash.hashes[12])

    def differ(self, spoil: object) -> bool:
        """Whether the hashes differ after `spoil` has changed one of two stores."""
        well, ill = self.fresh(), self.fresh()
        for store in (well, ill):
            do(store, Put(b"/k", b"v"), Put(b"/k", b"w"), Put(b"/other", b"x"))
        assert callable(spoil)
        spoil(ill)
        ill._keys.recent.clear()
        for store in (well, ill):
            store.apply([together(5, Put(b"/other", b"1"), Delete(b"/none"))])
            do(store, Put(b"/k", b"y"), Delete(b"/k"), *[Put(b"/z", b"z")] * 4)
        assert well.rolling_hash.hashes, "no window was whole"
        return well.rolling_hash.hashes != ill.rolling_hash.hashes

    def test_a_wrong_record_is_detected_when_it_is_used(self) -> None:
        def spoil(store: Store) -> None:
            data = store.engine.get(b"k/k")
            assert data is not None
            flipped = bytes([*data[:23], data[23] ^ 1, *data[24:]])  # its version
            store.engine.write({b"k/k": flipped})

        self.assertTrue(self.differ(spoil))

    def test_a_lost_record_is_detected(self) -> None:
        self.assertTrue(self.differ(lambda store: store.engine.write({b"k/k": None})))

    def test_equal_stores_have_equal_hashes(self) -> None:
        self.assertFalse(self.differ(lambda store: None))

    def test_all_kinds_of_commands_are_hashed(self) -> None:
        for other in (Put(b"/a", b"2"), Delete(b"/k"), Compact(1)):
            one, two = self.fresh(), self.fresh()
            for store in (one, two):
                do(store, Put(b"/k", b"v"), Put(b"/k", b"v"), Put(b"/k", b"v"))
            do(one, *[Put(b"/a", b"1")] * 4)
            do(two, other, *[Put(b"/a", b"1")] * 3)
            self.assertNotEqual(one.rolling_hash.hashes, two.rolling_hash.hashes)

    def test_the_number_of_windows_is_bounded(self) -> None:
        self.patch(rolling_hash, "MAX_WINDOWS", 2)
        store = self.fresh()
        do(store, *[Put(b"k", b"v")] * 30)
        self.assertEqual(list(store.rolling_hash.hashes), [24, 28])

    def test_a_snapshot_resets_the_hashes(self) -> None:
        sender, receiver = self.fresh(), self.fresh()
        do(sender, *[Put(b"k", b"v")] * 8)
        do(receiver, *[Put(b"k", b"v")] * 8)
        taken = sender.open_snapshot()
        incoming = receiver.receive_snapshot()
        for chunk in taken.chunks():
            incoming.write(chunk)
        taken.close()
        incoming.finish()
        receiver.install(incoming)
        self.assertEqual(receiver.rolling_hash.hashes, {})
        self.assertEqual(receiver.conf_state, ConfState((1,)))
        receiver.apply([entry(10, None)])

    def test_texts_of_refusals_are_not_hashed(self) -> None:
        # A directory of an earlier release only records that there was one.
        learn = ConfChangeType.ADD_LEARNER_NODE
        one, two = self.fresh(), self.fresh()
        for store, other in ((one, False), (two, True)):
            changer = Changer(store)
            changer.change(learn, 1, "http://x:1", b"t")
            if other:
                mark = decode_outcome(store.engine.get(b"it") or b"")[1]
                earlier = struct.pack(">BQ8s", OutcomeStatus.REFUSED, 0, mark) + b"text"
                store.engine.write({b"it": earlier})
            outcome = changer.change(learn, 1, "http://x:1", b"t")
            why = Reason.NOT_KEPT if other else Reason.IS_MEMBER
            self.assertEqual(outcome.reason, why)
            do(store, *[Put(b"/k", b"v")] * 6)
        self.assertEqual(one.rolling_hash.hashes, two.rolling_hash.hashes)
        self.assertEqual(list(one.rolling_hash.hashes), [8])
