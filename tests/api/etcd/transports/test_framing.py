from __future__ import annotations

import gzip
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.transports.framing import (
    PREFIX,
    MessageReader,
    encode_text,
    frame,
    timeout_of,
)


@given(st.lists(st.binary(max_size=300)), st.lists(st.integers(1, 400), min_size=1))
def test_messages_arrive_however_they_are_cut(
    messages: list[bytes], sizes: list[int]
) -> None:
    data = b"".join(map(frame, messages))
    reader, found, at, turn = MessageReader(), [], 0, 0
    while at < len(data):
        size = sizes[turn % len(sizes)]
        reader.feed(data[at : at + size])
        at, turn = at + size, turn + 1
        while (message := reader.next()) is not None:
            found.append(message)
        if not reader.is_empty and reader.missing_bytes:
            assert data[at + reader.missing_bytes - 1 :], "no more than there is"
    assert found == messages
    assert reader.is_empty


def test_compressed_messages() -> None:
    reader = MessageReader(b"gzip", 100)
    packed = gzip.compress(b"x" * 100)
    reader.feed(PREFIX.pack(1, len(packed)) + packed + frame(b"plain"))
    assert (reader.next(), reader.next(), reader.next()) == (b"x" * 100, b"plain", None)


@pytest.mark.parametrize(
    ("encoding", "data", "code"),
    [
        (b"identity", gzip.compress(b"x", mtime=0), Code.INTERNAL),
        (b"gzip", b"not gzip", Code.INTERNAL),
        (b"gzip", gzip.compress(b"x", mtime=0)[:-3], Code.INTERNAL),
        (b"gzip", gzip.compress(b"x", mtime=0) + b"more", Code.INTERNAL),
        (b"gzip", gzip.compress(b"x" * 101, mtime=0), Code.RESOURCE_EXHAUSTED),
    ],
)
def test_invalid_compressed_messages(encoding: bytes, data: bytes, code: Code) -> None:
    reader = MessageReader(encoding, 100)
    reader.feed(PREFIX.pack(1, len(data)) + data)
    with pytest.raises(EtcdError) as caught:
        reader.next()
    assert caught.value.code is code


def test_a_bomb_is_not_inflated() -> None:
    bomb = gzip.compress(bytes(50 << 20))
    reader = MessageReader(b"gzip")
    reader.feed(PREFIX.pack(1, len(bomb)) + bomb)
    tracemalloc.start()
    try:
        with pytest.raises(EtcdError, match="too large"):
            reader.next()
        assert tracemalloc.get_traced_memory()[1] < 5 << 20
    finally:
        tracemalloc.stop()


def test_a_long_message_is_refused_by_its_length() -> None:
    reader = MessageReader(max_bytes=100)
    reader.feed(PREFIX.pack(0, 101))
    with pytest.raises(EtcdError, match="too large"):
        reader.next()


@pytest.mark.parametrize(
    ("value", "seconds"),
    [(b"2H", 7200), (b"3M", 180), (b"4S", 4), (b"5m", 0.005), (b"99999999n", 0.1)],
)
def test_timeouts(value: bytes, seconds: float) -> None:
    assert timeout_of(value) == pytest.approx(seconds)


@pytest.mark.parametrize("value", [b"", b"5", b"S", b"123456789S", b"-1S", b"1.5S"])
def test_invalid_timeouts(value: bytes) -> None:
    with pytest.raises(EtcdError, match="invalid grpc-timeout"):
        timeout_of(value)


def test_texts_are_percent_encoded() -> None:
    assert encode_text('a b: "c" 5%\n\xe9') == b'a b: "c" 5%25%0A%C3%A9'
