"""Watches: each matching change once, in order."""

from __future__ import annotations

import random
import weakref
from collections.abc import Sequence
from typing import Any
from unittest import mock

import pytest
from attrs import define, field
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvdb.common.key_range import one_key, with_prefix
from kvdb.common.shared_pool import SharedPool
from kvdb.core.database import (
    Change,
    CompactedRevision,
    DatabaseError,
    Selection,
    Unavailable,
)
from kvdb.core.node import watches as module
from kvdb.core.node.watches import StoreWatch, Watches, WatchState
from kvdb.core.raft.messages import Entry
from kvdb.core.store.codecs.command_codec import encode_command, join_commands
from kvdb.core.store.commands import (
    AdvanceRevision,
    Command,
    Compact,
    Delete,
    Member,
    Put,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.history import MAX_WHOLE_EVENTS
from kvdb.core.store.releases import NEWEST
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction


@define(eq=False)
class Heard:
    """A watcher, with all its events."""

    watch: StoreWatch = field(init=False)
    changes: list[Change] = field(factory=list)
    progresses: list[int] = field(factory=list)
    end: DatabaseError | None = None
    capacity: int | None = None

    def changed(self, changes: Sequence[Change]) -> None:
        assert self.end is None, "told after the end"
        self.changes += changes
        if self.capacity is not None:
            self.capacity -= 1
            if self.capacity <= 0:
                self.watch.pause()

    def progress(self, revision: int) -> None:
        self.progresses.append(revision)

    def ended(self, error: DatabaseError) -> None:
        assert self.end is None, "ended twice"
        self.end = error

    @property
    def revisions(self) -> list[int]:
        return [change.revision for change in self.changes]


class World:
    """A store, with its watches."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.store = Store.open(MemoryEngines())
        self.store.bootstrap(7, [Member(1, "http://h:1")])
        self.watches = Watches(self.store, self.clock)

    def carry_out(self, *commands: Command, told: bool = True) -> None:
        """Apply one entry with `commands`."""
        index = self.store.applied_index + 1
        data = join_commands(
            encode_command(1, number, 5000, command)
            for number, command in enumerate(commands)
        )
        self.store.apply([Entry(1, index, data=data)])
        if told:
            self.watches.applied()

    def put(self, *keys: bytes) -> None:
        self.carry_out(*(Put(key, b"of " + key) for key in keys))

    def install(self, other: World) -> None:
        """Replace the store's content by a snapshot of another store."""
        receiver = self.store.receive_snapshot()
        for chunk in other.store.open_snapshot().chunks():
            receiver.write(chunk)
        receiver.finish()
        self.store.install(receiver)

    def listen(
        self,
        since: int | None = None,
        key: bytes | None = None,
        prefix: bytes = b"",
        replaced: bool = False,
    ) -> Heard:
        heard = Heard()
        keys = with_prefix(prefix) if key is None else one_key(key)
        heard.watch = self.watches.watch(Selection(keys, replaced), since, heard)
        return heard

    def turn(self) -> None:
        """Run what is due, but not what that schedules, like a reactor."""
        calls: Any = self.clock.getDelayedCalls()
        for call in [call for call in calls if call.getTime() <= self.now]:
            self.clock.calls.remove(call)
            call.called = 1
            call.func(*call.args, **call.kw)

    @property
    def now(self) -> float:
        return float(self.clock.seconds())

    def turns(self, number: int = 20) -> None:
        for _ in range(number):
            self.turn()


class WatchesTests(SynchronousTestCase):
    """See kvdb.core.node.watches."""

    def setUp(self) -> None:
        self.world = World()

    def test_events_go_to_matching_watches(self) -> None:
        world = self.world
        world.put(b"/a/1")
        key = world.listen(key=b"/a/1")
        prefix = world.listen(prefix=b"/a")
        everything = world.listen()
        other = world.listen(prefix=b"/b")
        world.put(b"/a/1", b"/a/2", b"/c")
        world.carry_out(Delete(b"/a/1"))
        self.assertEqual(key.revisions, [3, 6])
        self.assertEqual(prefix.revisions, [3, 4, 6])
        self.assertEqual(everything.revisions, [3, 4, 5, 6])
        self.assertEqual(other.revisions, [])
        put, deletion = key.changes
        assert put.record is not None
        self.assertEqual(
            (put.key, put.record.value, put.record.version, put.previous, put.time_ms),
            (b"/a/1", b"of /a/1", 2, 2, 5000),
        )
        self.assertIsNone(deletion.record)
        self.assertEqual(deletion.previous, 3)

    def test_history_is_followed_by_live_events(self) -> None:
        world = self.world
        for _ in range(3):
            world.put(b"/a", b"/b")
        heard = world.listen(since=3, key=b"/a")
        self.assertEqual(heard.revisions, [])
        world.turns()
        world.put(b"/a")
        self.assertEqual(heard.revisions, [4, 6, 8])
        self.assertIs(heard.watch.state, WatchState.LIVE)

    def test_historic_values_are_those_of_their_revision(self) -> None:
        world = self.world
        world.carry_out(Put(b"/a", b"one"), Put(b"/a", b"two"), Delete(b"/a"))
        heard = world.listen(since=0)
        world.turns()
        values = [change.record and change.record.value for change in heard.changes]
        self.assertEqual(values, [b"one", b"two", None])

    def test_compacted_changes_are_refused(self) -> None:
        """The changes of the compacted revision itself are kept."""
        world = self.world
        world.put(b"/a", b"/a", b"/a")
        world.carry_out(Compact(3))
        with self.assertRaises(CompactedRevision) as caught:
            world.listen(since=1)
        self.assertIn("begins at 3", str(caught.exception))
        heard = world.listen(since=2)
        world.turns()
        self.assertEqual(heard.revisions, [3, 4])

    def test_a_watch_may_begin_at_a_future_revision(self) -> None:
        world = self.world
        heard = world.listen(since=3)
        world.put(b"/a", b"/b")
        self.assertEqual(heard.revisions, [])
        world.put(b"/c")
        self.assertEqual(heard.revisions, [4])

    def test_a_paused_watch_misses_nothing(self) -> None:
        world = self.world
        heard = world.listen()
        heard.capacity = 2
        for _ in range(3):
            world.put(b"/a", b"/b")
        self.assertEqual(heard.revisions, [2, 3])
        self.assertEqual(world.watches.paused, 1)
        heard.capacity = 3
        heard.watch.resume()
        world.turns()
        self.assertEqual(heard.revisions, [2, 3, 4, 5, 6])
        heard.capacity = None
        heard.watch.resume()
        world.turns()
        self.assertEqual(heard.revisions, [2, 3, 4, 5, 6, 7])

    def test_a_paused_watch_does_not_delay_others(self) -> None:
        world = self.world
        slow, fast = world.listen(), world.listen()
        slow.capacity = 1
        world.put(b"/a", b"/b", b"/c")
        self.assertEqual(slow.revisions, [2])
        self.assertEqual(fast.revisions, [2, 3, 4])

    def test_a_stalled_watch_waits_for_its_reader(self) -> None:
        """
        A client that reads slowly, or not at all, keeps its watch and continues from
        the history.  A member closes a slow client's connection only if the connection
        is dead, or if the member's memory for unsent responses is exhausted.
        """
        world = self.world
        heard = world.listen()
        heard.capacity = 1
        world.put(b"/a", b"/b")
        world.clock.advance(3600)
        world.watches.ticked(True, 3)
        heard.capacity = 10
        heard.watch.resume()
        world.clock.advance(0)
        self.assertEqual((heard.revisions, heard.end), ([2, 3], None))

    def test_a_watch_behind_compaction_is_ended(self) -> None:
        world = self.world
        heard = world.listen()
        heard.capacity = 1
        world.put(b"/a", b"/b", b"/c")
        world.carry_out(Compact(4))
        world.store.compact_slice(100)
        heard.watch.resume()
        world.turns()
        self.assertEqual(heard.revisions, [2])
        self.assertIsInstance(heard.end, CompactedRevision)

    def test_compaction_ends_only_watches_that_need_the_history(self) -> None:
        world = self.world
        for _ in range(3):
            world.put(*[b"/a"] * module.SLICE_EVENTS)
        early = world.listen(since=0, key=b"/other")
        late = world.listen(since=2 * module.SLICE_EVENTS + 1, key=b"/a")
        world.turn()  # the first slice
        world.carry_out(Compact(2 * module.SLICE_EVENTS + 2))
        world.store.compact_slice(10_000)
        world.turns()
        self.assertIsInstance(early.end, CompactedRevision)
        self.assertIsNone(late.end)
        first = 2 * module.SLICE_EVENTS + 2
        self.assertEqual(
            late.revisions, list(range(first, 3 * module.SLICE_EVENTS + 2))
        )

    def test_a_compaction_together_with_changes_ends_no_live_watch(self) -> None:
        world = self.world
        heard = world.listen(key=b"/a")
        world.carry_out(*[Put(b"/a", b"%d" % n) for n in range(3)], Compact(4))
        world.turns()
        self.assertIsNone(heard.end)
        values = [change.record and change.record.value for change in heard.changes]
        self.assertEqual(values, [b"0", b"1", b"2"])

    def test_idle_watches_get_progress_events(self) -> None:
        world = self.world
        heard = world.listen(key=b"/quiet")
        world.put(b"/a", b"/b")
        world.clock.advance(module.PROGRESS_SECONDS)
        world.watches.ticked(True, 3)
        world.watches.ticked(True, 3)
        self.assertEqual(heard.progresses, [3])

    def test_progress_events_are_spread_over_ticks(self) -> None:
        world = self.world
        all_heard = [world.listen() for _ in range(module.MAX_PROGRESS_PER_TICK + 5)]
        world.clock.advance(module.PROGRESS_SECONDS)
        world.watches.ticked(True, 3)
        told = sum(len(heard.progresses) for heard in all_heard)
        self.assertEqual(told, module.MAX_PROGRESS_PER_TICK)
        world.watches.ticked(True, 3)
        self.assertEqual(
            [heard.progresses for heard in all_heard], [[1]] * len(all_heard)
        )

    def test_without_a_leader_watches_end_after_a_while(self) -> None:
        """
        During an outage, a member that has known no leader for 3 s ends the watches of
        the HTTP API, and the streams of etcd's API that require a leader.
        """
        world = self.world
        heard = world.listen()
        world.watches.ticked(False, 3)
        world.clock.advance(2.9)
        world.watches.ticked(False, 3)
        world.watches.ticked(True, 3)
        world.watches.ticked(False, 3)
        world.clock.advance(2.9)
        world.watches.ticked(False, 3)
        self.assertIsNone(heard.end)
        world.clock.advance(0.2)
        world.watches.ticked(False, 3)
        self.assertIn("knows no leader", str(heard.end))

    def test_the_watches_of_a_prefix_are_found_together(self) -> None:
        """Otherwise a deletion of many keys takes seconds if many watch them."""
        index = module.WatchIndex()
        for number in range(300):
            heard = self.world.listen(prefix=b"/a/" if number % 2 else b"/")
            index.add(heard.watch)
        self.assertEqual([len(alike) for alike in index.matching(b"/a/b")], [150, 150])

    def test_a_cancelled_watch_gets_no_events(self) -> None:
        world = self.world
        heard = world.listen()
        heard.watch.cancel()
        heard.watch.cancel()
        heard.watch.resume()
        world.put(b"/a")
        world.watches.end_all(Unavailable("stopping"))
        self.assertEqual((heard.revisions, heard.end), ([], None))

    def test_the_number_of_watches_is_bounded(self) -> None:
        self.world.watches.pool = SharedPool(2)
        self.world.listen()
        heard = self.world.listen()
        with self.assertRaises(Unavailable):
            self.world.listen()
        heard.watch.cancel()
        self.world.listen()

    def test_events_per_turn_are_bounded(self) -> None:
        world = self.world
        self.patch(module, "MAX_TOLD_PER_TURN", 10)
        all_heard = [world.listen() for _ in range(6)]
        world.put(*[b"/a"] * 20)
        self.assertEqual([len(heard.changes) for heard in all_heard], [2] * 6)
        world.turn()
        self.assertEqual([len(heard.changes) for heard in all_heard], [4] * 6)
        world.turns()
        for heard in all_heard:
            self.assertEqual(heard.revisions, list(range(2, 22)))
            self.assertIs(heard.watch.state, WatchState.LIVE)

    def test_bytes_per_turn_are_bounded(self) -> None:
        """For any number of watches and changes."""
        world = self.world
        self.patch(module, "MAX_TOLD_BYTES_PER_TURN", 20)
        all_heard = [world.listen() for _ in range(3)]
        world.put(*[b"/aaaa"] * 4)  # 13 bytes each, with the value
        turns = 0
        while any(heard.watch.state is not WatchState.LIVE for heard in all_heard):
            told = sum(len(heard.changes) for heard in all_heard)
            self.assertLessEqual(told, 2 * (turns + 1))
            world.turn()
            turns += 1
        self.assertGreaterEqual(turns, 5)
        for heard in all_heard:
            self.assertEqual(heard.revisions, [2, 3, 4, 5])

    def test_previous_values_count_towards_the_bytes(self) -> None:
        world = self.world
        self.patch(module, "MAX_TOLD_BYTES_PER_TURN", 1000)
        world.carry_out(Put(b"/a", bytes(2000)))
        heard = world.listen(replaced=True)
        world.put(b"/a", b"/b")
        self.assertEqual(heard.revisions, [3])
        world.turns()
        self.assertEqual(heard.revisions, [3, 4])

    def test_a_late_watch_does_not_wait_for_slow_ones(self) -> None:
        world = self.world
        self.patch(module, "MAX_TOLD_PER_TURN", 10)
        many = [world.listen(prefix=b"/a") for _ in range(10)]
        world.put(b"/b", *[b"/a"] * 20)
        world.turn()  # they start without it
        late = world.listen(since=0, key=b"/b")
        for _ in range(40):
            world.put(*[b"/a"] * 5)  # more than fits a turn
            world.turn()
        self.assertEqual(late.revisions, [2])
        for heard in many:
            self.assertIs(heard.watch.state, WatchState.BEHIND)
            self.assertEqual(heard.revisions, list(range(3, 3 + len(heard.changes))))

    def test_a_watch_may_cancel_another_during_delivery(self) -> None:
        world = self.world
        second = Heard()

        class Ends(Heard):
            def changed(self, changes: Sequence[Change]) -> None:
                second.watch.cancel()

        first = Ends()
        for heard in (first, second):
            heard.watch = world.watches.watch(Selection(), None, heard)
        world.put(b"/a")
        self.assertEqual(second.revisions, [])

    def test_watches_continue_after_a_snapshot(self) -> None:
        world = self.world
        ahead = World()
        for _ in range(4):
            ahead.put(b"/a")
        heard = world.listen()
        world.put(b"/a")
        world.install(ahead)
        world.watches.ticked(True, 3)
        world.turns()
        self.assertEqual(heard.revisions, [2, 3, 4, 5])

    def take_time(self, owner: type, method: str) -> None:
        """Make each call of a method take 10 ms."""
        real = getattr(owner, method)

        def slowly(*arguments: Any) -> Any:
            self.world.clock.rightNow += 0.01
            return real(*arguments)

        self.patch(owner, method, slowly)

    def longest_turn(self) -> float:
        """Deliver all changes, and return the seconds of the longest turn."""
        world, seconds = self.world, []
        for work in [world.watches.applied, *[world.turn] * 110]:
            began = world.now
            work()
            seconds.append(world.now - began)
        return max(seconds)

    def test_the_history_of_a_snapshot_is_searched_in_short_turns(self) -> None:
        heard, ahead = self.world.listen(key=b"/quiet"), World()
        ahead.put(*[b"/busy"] * 100, b"/quiet")
        self.world.install(ahead)
        self.take_time(module.WatchIndex, "matching")
        self.assertLess(self.longest_turn(), 0.1)
        self.assertEqual(heard.revisions, [102])

    def test_watches_of_many_keys_catch_up_from_a_slow_disk_in_short_turns(
        self,
    ) -> None:
        keys = [b"/%d" % number for number in range(100)]
        self.world.carry_out(Transaction(success=[PutKey(key, b"") for key in keys]))
        heard = [self.world.listen(since=1, key=key) for key in keys]
        self.take_time(Store, "record_of_put")
        self.assertLess(self.longest_turn(), 0.1)
        self.assertEqual([one.revisions for one in heard], [[2]] * 100)

    def test_a_pause_of_the_process_puts_no_live_watch_behind(self) -> None:
        keys = [b"/%d" % number for number in range(20)]
        heard = [self.world.listen(key=key) for key in keys]
        self.take_time(Store, "record_of_put")
        puts = Transaction(success=[PutKey(key, b"") for key in keys])
        self.world.carry_out(puts, puts)
        self.assertEqual([one.revisions for one in heard], [[2, 3]] * 20)

    def test_events_of_a_snapshot_are_delivered_immediately(self) -> None:
        world = self.world
        world.carry_out(Put(b"/a", b"v"), told=False)
        heard = world.listen(since=0)
        world.turns(3)
        self.assertEqual(heard.revisions, [2])
        self.assertIs(heard.watch.state, WatchState.LIVE)
        self.assertEqual(list(world.clock.getDelayedCalls()), [])

    @pytest.mark.slow
    @settings(max_examples=60, deadline=None)
    @given(st.integers(0, 2**32))
    def test_each_watch_gets_all_its_events_in_order(self, seed: int) -> None:
        source = random.Random(seed)
        with mock.patch.multiple(
            module,
            SLICE_EVENTS=3,
            MAX_TOLD_PER_TURN=4,
            MAX_TOLD_BYTES_PER_TURN=source.choice([20, 200]),
        ):
            self.check_random_watches(source)

    def check_random_watches(self, source):
        world = World()
        log: list[tuple[int, bytes]] = []
        begun: list[tuple[int, Heard]] = []
        keys = [b"/a", b"/a/b", b"/a/c", b"/b", b"/\xff"]
        for _ in range(60):
            step = source.randrange(10)
            if step < 4:
                chosen = [source.choice(keys) for _ in range(source.randrange(1, 5))]
                for key in chosen:
                    log.append((len(log) + 2, key))
                world.put(*chosen)
            elif step < 6:
                since = source.choice([None, source.randint(0, len(log) + 3)])
                selection: dict[str, Any] = source.choice(
                    [{"key": source.choice(keys)}, {"prefix": source.choice(keys)}, {}]
                )
                heard = world.listen(since, **selection)
                heard.capacity = source.choice([None, 1, 2])
                begun.append((len(log) + 1 if since is None else since, heard))
            elif step < 8:
                world.turn()
            elif begun:
                _, heard = source.choice(begun)
                heard.capacity = source.choice([None, 1, 3])
                heard.watch.resume()
        for _ in range(600):
            for _, heard in begun:
                heard.capacity = None
                heard.watch.resume()
            world.turn()
        for since, heard in begun:
            selected = heard.watch.selection
            expected = [
                revision
                for revision, key in log
                if revision > since and key in selected.keys
            ]
            self.assertEqual(heard.revisions, expected)


@pytest.mark.parametrize("is_resumed", [False, True])
@pytest.mark.parametrize("since", [1, 2, 3, 4])
def test_a_watch_that_is_placed_while_the_store_is_ahead(since, is_resumed):
    """Clients get responses, and snapshots are installed, before watches are told."""
    world = World()
    world.put(b"a")
    if is_resumed:
        heard = world.listen(since)
        heard.watch.pause()
    world.carry_out(Put(b"b", b""), Put(b"c", b""), told=False)
    if is_resumed:
        heard.watch.resume()
    else:
        heard = world.listen(since)
    assert since == 4 or not heard.watch.has_delivered_all
    world.watches.applied()
    world.turns()
    assert (heard.revisions, heard.watch.is_current) == ([2, 3, 4][since - 1 :], True)


def test_a_watch_that_begins_during_the_search_of_a_large_revision(monkeypatch):
    monkeypatch.setattr(module, "MAX_STEPS_PER_TURN", 1)
    world = World()
    world.carry_out(NEWEST)
    world.put(*(b"/%04d" % number for number in range(MAX_WHOLE_EVENTS + 1)))
    before = world.store.revision
    world.listen(key=b"/other")
    world.carry_out(Transaction(success=[DeleteKeys(with_prefix(b"/"))]))
    world.turn()  # searches the first part, which has the key
    assert world.watches._live_search.searched == 1
    heard = world.listen(since=before, key=b"/0000")
    world.turns()
    assert heard.revisions == [before + 1]


def test_a_revision_that_is_advanced_within_an_entry():
    world = World()
    live, skipped, waiting = world.listen(), world.listen(50), world.listen(100)
    commands = (
        Put(b"a", b"1"),
        AdvanceRevision(100),
        Put(b"a", b"2"),
        AdvanceRevision(7),
    )
    world.carry_out(*commands)
    assert (live.revisions, waiting.revisions) == ([2, 101], [101])
    assert (skipped.revisions, type(skipped.end)) == ([], CompactedRevision)
    with pytest.raises(CompactedRevision):
        world.listen(50)
    assert not world.store.compact_slice(100)
    late = world.listen(100, replaced=True)
    world.turns()
    assert [change.replaced.value for change in late.changes] == [b"1"]


def test_a_watch_of_a_revision_that_a_snapshot_skips_ends():
    world, leader = World(), World()
    skipped, waiting = world.listen(50), world.listen(100)
    leader.carry_out(AdvanceRevision(100), Put(b"a", b"1"))
    world.install(leader)
    world.watches.applied()
    world.turns()
    assert (skipped.revisions, type(skipped.end)) == ([], CompactedRevision)
    assert (waiting.revisions, waiting.end) == ([101], None)


def test_a_watch_of_a_future_revision_outlasts_a_compaction_without_a_jump():
    world = World()
    waiting = world.listen(2)
    world.carry_out(*[Put(b"a", b"1")] * 4, Compact(5))
    assert (waiting.revisions, waiting.end) == ([3, 4, 5], None)


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_an_ended_watch_is_freed_without_the_garbage_collector(is_cancelled):
    watches, heard = Watches(Store.open(MemoryEngines()), Clock()), Heard()
    heard.watch = watches.watch(Selection(one_key(b"/a")), None, heard)
    if is_cancelled:
        heard.watch.cancel()
    else:
        watches.end_all(Unavailable("the member stops"))
    listener = weakref.ref(heard)
    del heard
    assert listener() is None


@pytest.mark.slow
def test_the_real_limit_on_the_events_of_a_turn():
    world = World()
    listeners = [world.listen() for _ in range(100)]
    world.put(*[b"/a"] * 100)
    assert sum(len(one.changes) for one in listeners) == module.MAX_TOLD_PER_TURN
    world.turns()
    assert all(one.revisions == list(range(2, 102)) for one in listeners)
