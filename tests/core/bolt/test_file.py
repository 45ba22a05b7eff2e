"""Files that are written are read back, and damaged ones are refused."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from io import BytesIO

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.core.bolt.pages import BRANCH_ELEMENT, PAGE_BYTES, PAGE_HEADER, Kind
from kvdb.core.bolt.reader import BadBoltFile, BoltReader
from kvdb.core.bolt.writer import LEAF_BYTES, BoltWriter, Bucket

NAMES = st.binary(min_size=1, max_size=20)
VALUES = st.one_of(st.binary(max_size=40), st.integers(0, 20_000).map(bytes))


def written(buckets: Mapping[bytes, Mapping[bytes, bytes]]) -> bytes:
    writer = BoltWriter(
        [
            Bucket.of(name, *sorted(pairs.items()))
            for name, pairs in sorted(buckets.items())
        ]
    )
    list(writer.plan())
    data = b"".join(writer.pages())
    assert len(data) == writer.size
    return data


def numbered(count: int, length: int) -> dict[bytes, bytes]:
    return {b"%017d" % number: b"v" * length for number in range(count)}


@given(st.dictionaries(NAMES, st.dictionaries(NAMES, VALUES, max_size=30), max_size=5))
def test_what_is_written_is_read(buckets: dict[bytes, dict[bytes, bytes]]) -> None:
    reader = BoltReader.open(BytesIO(written(buckets)))
    for name, pairs in buckets.items():
        assert list(reader.pairs(name)) == sorted(pairs.items())
    with pytest.raises(BadBoltFile, match="it has no bucket 'none'"):
        list(reader.pairs(b"none"))


@pytest.mark.parametrize("count", [0, 1, 2, 120, 121, 20_000])
def test_several_levels(count: int) -> None:
    pairs = numbered(count, 10)
    reader = BoltReader.open(BytesIO(written({b"a": pairs, b"b": {b"k": b"v"}})))
    assert dict(reader.pairs(b"a")) == pairs
    assert dict(reader.pairs(b"b")) == {b"k": b"v"}


@pytest.mark.parametrize("leaves", [2, 3, 4, 5, 7, 10, 13, 28])
def test_no_branch_has_only_one_child(
    leaves: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd panics when its compaction deletes a record below such a branch."""
    monkeypatch.setattr("kvdb.core.bolt.writer.BRANCH_CHILDREN", 3)
    pairs = numbered(leaves, LEAF_BYTES)
    data = written({b"a": pairs})
    assert dict(BoltReader.open(BytesIO(data)).pairs(b"a")) == pairs
    pages = range(0, len(data), PAGE_BYTES)
    headers = [PAGE_HEADER.unpack_from(data, place) for place in pages]
    assert min(count for _, kind, count, _ in headers if kind == Kind.BRANCH) > 1


def damaged(data: bytes) -> Iterator[bytes]:
    yield b""
    yield data[: PAGE_BYTES // 2] + bytes(len(data))  # no valid meta page
    for end in range(2 * PAGE_BYTES, len(data), PAGE_BYTES):
        yield data[:end]
    root = bytearray(data)
    place = len(data) - PAGE_BYTES  # the branch: its first child becomes itself
    root[place + 24 : place + 32] = (place // PAGE_BYTES).to_bytes(8, "little")
    yield bytes(root)


def test_damaged_files_are_refused() -> None:
    data = written({b"a": numbered(300, 100)})
    files = list(damaged(data))
    assert len(files) > 8
    for one in files:
        with pytest.raises(BadBoltFile):
            list(BoltReader.open(BytesIO(one)).pairs(b"a"))


def test_a_long_page_is_not_read_for_ever() -> None:
    """All children of the root are the same page, which covers most of the file."""
    data = bytearray(written({b"a": {b"0": bytes(1_000_000), **numbered(1000, 100)}}))
    [root] = [
        place
        for place in range(0, len(data), PAGE_BYTES)
        if PAGE_HEADER.unpack_from(data, place)[1] == Kind.BRANCH
    ]
    first = BRANCH_ELEMENT.unpack_from(data, root + PAGE_HEADER.size)[2]
    for number in range(PAGE_HEADER.unpack_from(data, root)[2]):
        place = root + PAGE_HEADER.size + number * BRANCH_ELEMENT.size
        offset, length, _ = BRANCH_ELEMENT.unpack_from(data, place)
        BRANCH_ELEMENT.pack_into(data, place, offset, length, first)
    pairs = BoltReader.open(BytesIO(bytes(data))).pairs(b"a")
    assert next(pairs)[0] == b"0"
    with pytest.raises(BadBoltFile):
        next(pairs)


def test_both_passes_pause_with_their_source() -> None:
    steps = [[pair] for pair in numbered(100, 1).items()]
    writer = BoltWriter([Bucket.reading(b"a", lambda: steps)])
    assert len(list(writer.plan())) == len(steps)
    assert list(writer.pages()).count(b"") >= len(steps)


@pytest.mark.parametrize("length", [10, 2100, LEAF_BYTES - 48, LEAF_BYTES, 300_000])
def test_little_of_a_file_is_unused(length: int) -> None:
    count = 2_000_000 // (length + 33)
    pairs = numbered(count, length)
    data = written({b"a": pairs})
    assert dict(BoltReader.open(BytesIO(data)).pairs(b"a")) == pairs
    assert len(data) < 1.08 * count * (length + 33)


@given(st.data())
def test_any_damage_ends(data: st.DataObject) -> None:
    """A flipped byte gives other pairs or an error, never an endless loop."""
    whole = bytearray(written({b"a": numbered(100, 100)}))
    place = data.draw(st.integers(0, len(whole) - 1))
    whole[place] ^= data.draw(st.integers(1, 255))
    try:
        assert len(list(BoltReader.open(BytesIO(bytes(whole))).pairs(b"a"))) < 10_000
    except BadBoltFile as error:
        assert str(error)
