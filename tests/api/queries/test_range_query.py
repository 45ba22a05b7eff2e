"""Ranges of any size, with all options of `KV.Range`."""

from __future__ import annotations

from itertools import product
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.api.queries import range_query
from kvdb.api.queries.deletion import delete_range
from kvdb.api.queries.range_query import (
    OVERHEAD_BYTES,
    NoMemory,
    RangeQuery,
    RangeResult,
    SortMemory,
    TooLarge,
    run_query,
)
from kvdb.common.key_range import ALL_KEYS, KeyRange
from kvdb.common.lanes import Turns
from kvdb.common.tasks import start
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import Put
from kvdb.core.store.ranges import range_part
from kvdb.core.store.transaction import Target
from tests.support.deletion_limits import limit_deletions
from tests.support.local_database import LocalDatabase


class SlowClock(Clock):
    """Every look at it takes a while, so that turns are over soon."""

    def seconds(self) -> float:
        self.rightNow += 0.0005
        return super().seconds()


def finish(clock: Clock, done: Deferred[Any]) -> tuple[Any, int]:
    """The result, and the number of turns that it took."""
    results: list[Any] = []
    done.addBoth(results.append)
    turns = 1
    while not results:
        clock.advance(0)
        turns += 1
        assert turns < 10_000, "never done"
    return results[0], turns


def run(
    database: LocalDatabase, query: RangeQuery, encode: Any = None
) -> tuple[RangeResult, int]:
    clock = SlowClock()
    view = database.store.open_range()
    result, turns = finish(clock, start(run_query(query, view, Turns(clock), encode)))
    if not isinstance(result, RangeResult):
        result.raiseException()
    return result, turns


def encode(found: Any) -> list[bytes]:
    return [key + record for key, record in found]


def fill(database: LocalDatabase, count: int, size: int = 10) -> None:
    for number in range(count):
        database.write(Put(b"/%06d" % number, b"v" * size))


numbers = st.integers(0, 20)
queries = st.builds(
    RangeQuery,
    st.builds(
        KeyRange, st.sampled_from([b"", b"a", b"b"]), st.sampled_from([None, b"c"])
    ),
    st.integers(0, 5),
    st.sampled_from([None, Target.VERSION, Target.CREATE, Target.MOD, Target.VALUE]),
    st.sampled_from([None, False, True]),
    numbers,
    numbers,
    numbers,
    numbers,
    st.booleans(),
)


@settings(deadline=None, max_examples=200)
@given(
    st.lists(st.tuples(st.sampled_from("abcd"), st.binary(max_size=1)), max_size=15),
    queries,
)
def test_results_are_those_of_a_sorted_list(
    puts: list[tuple[str, bytes]], query: RangeQuery
) -> None:
    database = LocalDatabase()
    for key, value in puts:
        database.write(Put(key.encode(), value))
    stored = [
        (key, RECORD.pack(r.create_revision, r.mod_revision, r.version, 0) + r.value)
        for key, r in database.store.range(query.keys, 100)
    ]
    result, _ = run(database, query)
    assert result.count == len(stored)
    if query.count_only:
        assert not result.records
        return
    chosen = [one for one in stored if not query.has_filter or query.selects(one[1])]
    more = bool(query.limit) and len(chosen) > query.limit
    if query.order is not None or query.descending is not None:
        if query.descending is None and query.limit and not query.has_filter:
            chosen = chosen[: query.limit + 1]
        chosen.sort(key=query.rank, reverse=bool(query.descending))
    assert result.records is not None
    assert result.more == more
    expected = chosen[: query.limit or None]
    assert [query.rank(one) for one in result.records] == list(
        map(query.rank, expected)
    )
    if query.order is None:
        assert list(result.records) == expected


@pytest.mark.parametrize("order", [None, Target.MOD])
@pytest.mark.parametrize("limit", [2, 3, 4])
def test_limits_around_the_number_of_keys(limit, order):
    database = LocalDatabase()
    fill(database, 3)
    result, _ = run(database, RangeQuery(ALL_KEYS, limit, order))
    assert (len(result.records), result.more) == (min(limit, 3), limit < 3)


def shrink_limits(patch):
    for name, value in [
        ("MAX_KEPT_BYTES", 1000),
        ("MAX_SORTED_BYTES", 4000),
        ("RANGE_PIECE_BYTES", 300),
        ("GROWING_RUNS", 8),
    ]:
        patch.setattr(range_query, name, value)
    patch.setattr(range_part, "PART_KEYS", 3)


@pytest.mark.parametrize("order", [None, Target.MOD, Target.VERSION])
@pytest.mark.parametrize("seed", range(3))
def test_only_the_size_of_a_sorted_result_can_refuse_it(seed, order, monkeypatch):
    """Whatever the sizes of the records that the limit and the filters leave out."""
    shrink_limits(monkeypatch)
    random, database = Random(seed), LocalDatabase()
    for size in [3000] * 15 + [100] * 15 + [5] * 15:
        database.write(Put(b"/%02d" % random.randrange(40), b"v" * size))
    stored = list(database.store.open_range().scan(ALL_KEYS))
    for limit, most_mod in product(range(len(stored) + 2), (0, 35)):
        query = RangeQuery(ALL_KEYS, limit, order, True, most_mod=most_mod)
        chosen = [one for one in stored if query.selects(one[1])]
        expected = sorted(chosen, key=query.rank, reverse=True)[: limit or None]
        size = sum(map(len, encode(expected))) + len(expected) * OVERHEAD_BYTES
        if order is not None and size > range_query.MAX_SORTED_BYTES:
            with pytest.raises(TooLarge):
                run(database, query, encode)
            continue
        result, _ = run(database, query, encode)
        assert (result.count, result.more) == (len(stored), 0 < limit < len(chosen))
        if result.long is None:
            assert result.records == expected
        else:
            sent = b"".join(result.long.pieces())
            assert (sent, result.long.size) == (b"".join(encode(expected)), len(sent))
    assert len(database.store.open_ranges) == 1


def test_a_long_descending_result_is_sent_in_pieces_from_one_revision(monkeypatch):
    shrink_limits(monkeypatch)
    database = LocalDatabase()
    fill(database, 60, 100)
    expected = encode(database.store.open_range().scan(ALL_KEYS))[::-1]
    result, _ = run(database, RangeQuery(ALL_KEYS, descending=True), encode)
    fill(database, 90, 7)
    pieces = list(result.long.pieces())
    assert b"".join(pieces) == b"".join(expected)
    assert 8 < len(pieces) < 30


def test_a_long_range_takes_many_turns() -> None:
    database = LocalDatabase()
    fill(database, 2000)
    result, turns = run(database, RangeQuery(ALL_KEYS, least_mod=9999))
    assert result.count == 2000
    assert turns > 1
    assert not database.store.open_ranges


def test_a_long_result_is_read_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 20_000)
    monkeypatch.setattr(range_query, "RANGE_PIECE_BYTES", 5_000)
    database = LocalDatabase()
    fill(database, 500, 100)
    expected = encode(database.store.short_range(ALL_KEYS))[:450]
    result, _ = run(database, RangeQuery(ALL_KEYS, limit=450), encode)
    assert not result.serialized and result.long is not None and result.more
    fill(database, 500, 3)  # what is written meanwhile is not seen
    pieces = list(result.long.pieces())
    assert len(pieces) > 5
    assert b"".join(pieces) == b"".join(expected)
    assert result.long.size == sum(map(len, expected))
    assert not database.store.open_ranges


def test_the_first_of_many_in_another_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 2_000)
    monkeypatch.setattr(range_query, "MAX_SORTED_BYTES", 10_000)
    database = LocalDatabase()
    fill(database, 500)
    newest, _ = run(database, RangeQuery(ALL_KEYS, 2, Target.CREATE, True))
    assert [key for key, _ in newest.records or ()] == [b"/000499", b"/000498"]
    with pytest.raises(TooLarge):
        run(database, RangeQuery(ALL_KEYS, 0, Target.CREATE, True))
    assert not database.store.open_ranges


def test_a_cancelled_query_releases_its_view() -> None:
    database = LocalDatabase()
    fill(database, 1000)
    clock = SlowClock()
    done = start(
        run_query(RangeQuery(ALL_KEYS), database.store.open_range(), Turns(clock))
    )
    assert database.store.open_ranges
    done.addErrback(lambda _: None)
    done.cancel()
    assert not database.store.open_ranges


def test_deletions_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_deletions(monkeypatch.setattr, 1000, 128)
    database = LocalDatabase()
    clock = SlowClock()
    fill(database, 1000)
    revision = database.store.revision
    half = KeyRange(b"/", b"/000500")
    deletion, _ = finish(clock, delete_range(database, half, Turns(clock)))
    assert (deletion.deleted, deletion.parts, deletion.revision) == (
        500,
        1,
        revision + 1,
    )
    fill(database, 1001)
    deletion, _ = finish(clock, delete_range(database, ALL_KEYS, Turns(clock)))
    assert deletion.deleted == 1001
    assert deletion.parts == 8
    assert deletion.revision == database.store.revision
    assert not list(database.store.range(ALL_KEYS, 1))


def test_long_values_are_not_collected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 20_000)
    monkeypatch.setattr(range_part, "PART_BYTES", 10_000)
    database = LocalDatabase()
    fill(database, 200, 5_000)
    measured: list[int] = []

    def measure(found: Any) -> list[bytes]:
        encoded = encode(found)
        measured.append(sum(map(len, encoded)))
        return encoded

    result, _ = run(database, RangeQuery(ALL_KEYS), measure)
    assert result.long is not None
    assert result.long.size == sum(measured) == 200 * (7 + 5_000 + RECORD.size)
    assert max(measured) < 40_000
    result.long.close()


def test_sorted_results_share_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 2_000)
    database = LocalDatabase()
    fill(database, 1000, 100)
    query = RangeQuery(ALL_KEYS, order=Target.MOD, descending=True)
    memory, clock = SortMemory(400_000), SlowClock()
    turns = Turns(clock)
    both = [
        start(run_query(query, database.store.open_range(), turns, memory=memory))
        for _ in range(2)
    ]
    results = [finish(clock, one)[0] for one in both]
    assert [isinstance(one, RangeResult) for one in results].count(True) == 1
    assert any(isinstance(one, Failure) and one.check(NoMemory) for one in results)
    assert memory.left == 400_000
    alone = start(run_query(query, database.store.open_range(), turns, memory=memory))
    assert len(finish(clock, alone)[0].records) == 1000
    assert not database.store.open_ranges
