"""The shared JSON reader."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.common.json_fields import DuplicateName, parse_json

DOCUMENTS = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=10,
)


@given(DOCUMENTS, st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]))
def test_json_without_duplicates_is_read_as_it_was_written(document, encoding):
    text = json.dumps(document, ensure_ascii=False)
    assert parse_json(text) == parse_json(text.encode(encoding)) == document


@pytest.mark.parametrize(
    "text",
    [
        '{"a": 1, "a": 2}',
        '{"a": 1, "b": 2, "a": 1}',
        '{"a": null, "\\u0061": 2}',
        '[{"b": [{"a": 1, "a": 2}]}]',
    ],
)
def test_a_name_that_occurs_twice_is_refused(text):
    with pytest.raises(DuplicateName, match='the name "a" occurs twice'):
        parse_json(text)


def test_a_long_name_is_shortened_and_escaped_in_the_message():
    name = json.dumps("\n\ud800" + "x" * 10_000)
    with pytest.raises(DuplicateName) as raised:
        parse_json(f"{{{name}: 1, {name}: 2}}")
    assert str(raised.value).isprintable()
    assert len(str(raised.value)) < 200
