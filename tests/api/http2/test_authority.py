"""Requests begin whatever their authority is, for as long as the connection lasts."""

from random import Random
from unittest.mock import Mock

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from hpack import Encoder
from hyperframe.frame import HeadersFrame

from kvdb.api.http2.engine import Engine


@pytest.mark.parametrize("piece", [1, 37, 1 << 20])
@pytest.mark.parametrize(
    "authority",
    [
        "node:1",
        "http://node:1",
        "#initially=[http://a:1;http://b:2]",
        "/",
        "é /" * 60,
        "",
    ],
    ids=range(6),
)
def test_any_authority(authority, piece):
    client = H2Connection(H2Configuration(validate_outbound_headers=False))
    client.initiate_connection()
    head = {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/a",
        ":authority": authority,
    }
    # These push the authority out of the table, as timeouts do.
    marks = [b"%0300d" % (number % 17) for number in range(40)]
    for number, mark in enumerate(marks):
        weight = number % 2 or None
        headers = [*head.items(), ("mark", mark)]
        client.send_headers(2 * number + 1, headers, priority_weight=weight)
        client.send_data(2 * number + 1, b"\x41\x01/", end_stream=True)
    data, listener = client.data_to_send(), Mock()
    engine = Engine(listener)
    for start in range(0, len(data), piece):
        engine.receive(data[start : start + piece])
    assert [dict(one.args[1])[b"mark"] for one in listener.begun.mock_calls] == marks
    assert b"".join(one.args[1] for one in listener.data.mock_calls) == b"A\1/" * 40


@pytest.mark.parametrize("form", ["static", "literal", "dynamic"])
def test_an_empty_authority_keeps_the_tables_in_step(form):
    random, encoder, listener = Random(1), Encoder(), Mock()
    table = encoder.header_table

    def authority():
        entries = list(table.dynamic_entries)[:64]
        if form == "static":
            return b"\x81"
        if form == "dynamic" and (b":authority", b"") in entries:
            return bytes([0x80 + 62 + entries.index((b":authority", b""))])
        table.add(b":authority", b"")
        return b"\x41\0"

    engine = Engine(listener)
    engine.receive(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
    for stream in range(1, 180, 2):
        head = {b":method": b"POST", b":scheme": b"http", b":path": b"/a"}
        head |= {b"x%d" % n: b"v" * random.randrange(1, 9) for n in range(14)}
        block = authority() + encoder.encode(head)
        engine.receive(HeadersFrame(stream, block, flags=["END_HEADERS"]).serialize())
        assert dict(listener.begun.call_args.args[1]) == head | {b":authority": b"-"}
