"""The lines of an export are those that the JSON encoder would write."""

import json

import pytest

from kvdb.common.json_fields import text_field
from kvdb.tools.transfer.formats.json_lines import key_line
from kvdb.tools.transfer.key_source import SourceKey


@pytest.mark.parametrize("has_lease", [False, True])
@pytest.mark.parametrize(
    "data", [b"", bytes(range(128)), "é\u2028𝄞%b".encode(), b"\xff", b"\xed\xa0\x80"]
)
def test_a_line_is_the_json_of_its_fields(data, has_lease):
    entry = SourceKey(b"/" + data, data, has_lease)
    fields = text_field("key", entry.key) | text_field("value", entry.value)
    if has_lease:
        fields["leased"] = True
    expected = json.dumps(fields, ensure_ascii=False) + "\n"
    assert key_line(entry) == expected.encode()
