"""The encoding agrees with that of protobuf."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.api.etcd.messages import RangeResponse
from kvdb.core.bolt.records import (
    KeyValue,
    Message,
    encode_fields,
    encode_key_value,
    most_field_bytes,
)

NUMBERS = st.integers(0, 2**63 - 1)
ENTRIES = st.builds(
    KeyValue, st.binary(min_size=1), NUMBERS, NUMBERS, NUMBERS, st.binary(), NUMBERS
)


def decode_key_value(data):
    message = Message.decode(data)
    number, text = message.number, message.text
    return KeyValue(text(1), number(2), number(3), number(4), text(5), number(6))


@given(ENTRIES)
def test_it_is_a_message_of_etcd(entry: KeyValue) -> None:
    data = encode_key_value(entry)
    [there] = RangeResponse(kvs=[{}]).kvs  # type: ignore[list-item]
    there.ParseFromString(data)
    assert (there.key, there.create_revision, there.mod_revision) == (
        entry.key,
        entry.create_revision,
        entry.mod_revision,
    )
    assert (there.version, there.value, there.lease) == (
        entry.version,
        entry.value,
        entry.lease,
    )
    assert there.SerializeToString() == data
    assert decode_key_value(data) == entry


@given(ENTRIES, st.data())
def test_truncated_messages(entry: KeyValue, data: st.DataObject) -> None:
    whole = encode_key_value(entry)
    end = data.draw(st.integers(1, len(whole) - 1))
    try:
        decode_key_value(whole[:end])
    except ValueError:
        return
    # It ended between two fields.
    assert whole.startswith(encode_key_value(decode_key_value(whole[:end])))


def test_unknown_types() -> None:
    with pytest.raises(ValueError, match="type 5"):
        decode_key_value(b"\x0d\x01")


NUMBERS = st.integers(0, 64).map(lambda bits: (1 << bits) - 1)
TEXTS = st.sampled_from([0, 1, 127, 128, 16_383, 16_384]).map(bytes)


@given(TEXTS, TEXTS, st.tuples(NUMBERS, NUMBERS, NUMBERS, NUMBERS))
def test_the_bound_on_the_length_holds(key, value, numbers) -> None:
    most = most_field_bytes(len(key) + len(value), *numbers)
    assert len(encode_fields(key, value, *numbers)) <= most
