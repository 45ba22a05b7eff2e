"""Values that bypass the JSON encoder are encoded exactly as it would."""

import json
import random

import pytest

from kvdb.common.json_fields import (
    LONG_FIELD_BYTES,
    added_by_escapes,
    encoded_field,
    text_field,
)

CHARACTERS = [*map(chr, range(128)), *"é\x85\u2028𝄞"]


def assert_as_the_encoder(text):
    data = text.encode()
    expected = json.dumps(text, ensure_ascii=False).encode()
    assert encoded_field(b"v", data) == b'"v": ' + expected
    assert added_by_escapes(data) == len(expected) - len(data) - 2


def test_each_character():
    for character in CHARACTERS:
        assert_as_the_encoder(character)
        assert_as_the_encoder(f"{character}\\" * LONG_FIELD_BYTES)


@pytest.mark.parametrize("seed", range(3))
def test_mixed_escapes(seed):
    characters = random.Random(seed).choices('\\"\n\r\t\b\fnué', k=LONG_FIELD_BYTES)
    assert_as_the_encoder("".join(characters))


def test_a_long_value_that_is_not_text():
    data = b"a" * LONG_FIELD_BYTES + b"\xff"
    assert json.loads(b"{%b}" % encoded_field(b"v", data)) == text_field("v", data)
