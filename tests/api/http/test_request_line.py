"""The length of the request line."""

import pytest

from kvdb.api.http.connection import MAX_REQUEST_LINE_BYTES
from kvdb.api.rest.context import RestSettings
from kvdb.core.store.limits import MAX_KEY_BYTES
from tests.support.local_database import Server


def test_the_longest_key_is_written_read_and_listed():
    server = Server(RestSettings(max_key_bytes=MAX_KEY_BYTES))
    key = "%FF" * MAX_KEY_BYTES
    assert server.ask("PUT", f"/_/key/{key}", b"v").status == 204
    assert server.ask("GET", f"/_/key/{key}").body == b"v"
    assert server.ask("GET", f"/_/kv?prefix={key}&start={key}%00").status == 200


@pytest.mark.parametrize("length", [17 << 10, MAX_REQUEST_LINE_BYTES, 1 << 20])
def test_long_lines_get_a_response(length):
    assert Server().ask("GET", "/" + "k" * length).status == 414
    assert Server().ask("GET", "/k", cookie="c" * length).status == 400
