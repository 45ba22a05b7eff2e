"""A range that is read page by page, as Kubernetes lists its objects."""

import random

import pytest

from kvdb.api.etcd.calls import LongResponse
from kvdb.api.etcd.messages import RangeResponse, RangeStreamResponse
from kvdb.api.etcd.services import range_stream
from kvdb.api.queries import range_query
from kvdb.core.store.commands import Compact, Delete, Put
from kvdb.core.store.engine.memory import MemoryView
from kvdb.core.store.ranges import block_cache, key_blocks, key_index, range_part
from tests.api.etcd.named_calls import ALL, call, with_keys


def page(member, **request):
    [response] = call(member, "Range", {**ALL, **request}).sent
    if isinstance(response, LongResponse):
        return RangeResponse.FromString(b"".join(response.pieces))
    return response


def streamed_page(member, **request):
    merged = RangeStreamResponse()
    for chunk in call(member, "RangeStream", {**ALL, **request}).sent:
        merged.MergeFrom(chunk)
    return merged.range_response


def kubernetes_page(member, **request):
    """Read a stream as Kubernetes does: only up to the chunk that fills the page."""
    merged = RangeResponse()
    for chunk in call(member, "RangeStream", {**ALL, **request}).sent:
        merged.MergeFrom(chunk.range_response)
        if len(merged.kvs) >= request["limit"]:
            break
    return merged


def after(response):
    return response.kvs[-1].key + b"\0"


@pytest.mark.slow
@pytest.mark.parametrize("recent_changes", [1, key_index.RECENT_CHANGES])
@pytest.mark.parametrize(
    ("page", "kept_bytes"),
    [(page, 1000), (page, range_query.MAX_KEPT_BYTES), (streamed_page, 1000)],
)
def test_the_rest_is_not_read_for_each_page(
    monkeypatch, page, kept_bytes, recent_changes
):
    monkeypatch.setattr(key_index, "RECENT_CHANGES", recent_changes)
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", kept_bytes)
    member, read, scan = with_keys(3000), [], MemoryView.scan

    def counted(view, low, high):
        for found in scan(view, low, high):
            read.append(found)
            yield found

    monkeypatch.setattr(MemoryView, "scan", counted)
    pages = [page(member, limit=100)]
    revision = pages[0].header.revision
    while pages[-1].more:
        member.database.write(Delete(b"%05d" % (3000 - len(pages))))
        pages.append(page(member, key=after(pages[-1]), limit=100, revision=revision))
    assert [one.count for one in pages] == list(range(3000, 0, -100))
    assert [int(x.key) for one in pages for x in one.kvs] == list(range(3000))
    assert len(read) < 4 * 3000


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_pages_are_those_of_the_whole_range(monkeypatch, seed):
    monkeypatch.setattr(key_blocks, "BLOCK_KEYS", 4)
    monkeypatch.setattr(key_index, "RECENT_CHANGES", 15)
    monkeypatch.setattr(block_cache, "MAX_HOT_BYTES", 30_000)
    monkeypatch.setattr(range_part, "PART_KEYS", 7)
    member, source, start = with_keys(150), random.Random(seed), b"\0"
    options = {
        "revision": 140,
        "range_end": b"00120",
        "sort_order": 2,
        "sort_target": 3,
        "min_mod_revision": 90,
        "count_only": True,
        "keys_only": True,
    }
    for _ in range(100):
        if source.random() < 0.1:
            key = b"%05d" % source.randrange(170)
            member.database.write(source.choice([Put(key, b"w"), Delete(key)]))
        request = {name: x for name, x in options.items() if source.random() < 0.15}
        request["key"] = start
        limit = source.choice([0, 1, 5, 31, 32, 33, 2**63 - 1])
        response, whole = page(member, **request, limit=limit), page(member, **request)
        assert response.count == whole.count
        assert response.more == (0 < limit < len(whole.kvs))
        # Like etcd, a limited range sorts only its first keys unless it has an order.
        if "sort_order" in request or "sort_target" not in request:
            assert response.kvs[:] == whole.kvs[: limit or None]
        start = after(response) if response.more else b"\0"


@pytest.mark.parametrize("is_past", [False, True])
@pytest.mark.parametrize("limit", [1, 3, 4, 5, 8, 24, 25])
@pytest.mark.parametrize(
    ("bound", "value"), [("CHUNK_KEYS", 4), ("CHUNK_RECORD_BYTES", 1)]
)
def test_the_chunk_that_fills_a_page_completes_it(
    monkeypatch, bound, value, limit, is_past
):
    monkeypatch.setattr(range_stream, bound, value)
    member = with_keys(24)
    request = {"limit": limit}
    if is_past:
        request["revision"] = member.database.store.revision
        for number in range(0, 30, 2):
            member.database.write(Delete(b"%05d" % number))
            member.database.write(Put(b"%05d+" % number, b"later"))
    keys, has_more = [], True
    while has_more:
        found = kubernetes_page(member, **request)
        assert found == page(member, **request)
        keys += [int(one.key) for one in found.kvs]
        request["key"], has_more = after(found), found.more
    assert keys == list(range(24))


def test_a_page_of_a_compacted_revision():
    member = with_keys(100)
    first = page(member, limit=10, revision=90)
    member.database.write(Compact(95))
    request = {**ALL, "key": after(first), "limit": 10, "revision": 90}
    assert "compacted" in str(call(member, "Range", request).error)


def test_a_long_result_pauses_among_the_keys_that_a_filter_skips(monkeypatch):
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 10)
    monkeypatch.setattr(range_part, "PART_KEYS", 10)
    member = with_keys(200)
    since = member.database.store.revision + 1
    for key in b"00000", b"00199":
        member.database.write(Put(key, b"new"))
    [response] = call(member, "Range", {**ALL, "min_mod_revision": since}).sent
    pieces = list(response.pieces)
    assert len(pieces) >= 20
    found = RangeResponse.FromString(b"".join(pieces))
    assert [one.key for one in found.kvs] == [b"00000", b"00199"]
