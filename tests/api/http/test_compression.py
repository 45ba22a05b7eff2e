"""Compressed responses: which, for whom, and in how much of a turn."""

from __future__ import annotations

import gzip
import json
from typing import Any, cast

import pytest
from twisted.internet.task import Clock

from kvdb.api.http.compression import (
    MAX_CONCURRENT_COMPRESSIONS,
    MIN_BYTES,
    SLICE_BYTES,
    Compression,
    accepts_gzip,
)
from kvdb.api.http.responses import Response
from kvdb.common.lanes import TURN_SECONDS, Turns
from kvdb.common.tasks import start
from tests.api.http.ticking import Ticking
from tests.support.local_database import Server


@pytest.mark.parametrize(
    ("header", "accepted"),
    [
        ("gzip", True),
        ("deflate, GZIP;q=0.5, br", True),
        ("gzip ; q=1.000", True),
        ("gzip;q=0", False),
        ("br, gzip; q=0.000", False),
        ("", False),
        ("identity", False),
        ("*", False),
        ("x-gzip", False),
    ],
)
def test_accept_encoding(header: str, accepted: bool) -> None:
    assert accepts_gzip(header) is accepted


def filled() -> Server:
    """A server with a long list of keys."""
    server = Server()
    for number in range(100):
        server.ask("PUT", f"/k/{number}", b"the same value")
    server.ask("PUT", "/long", b"a" * 100_000)
    return server


@pytest.mark.parametrize(
    "path", ["/_/kv", "/_/kv?prefix=/k/&limit=50", "/_/ui/app.js", "/_/ui/"]
)
def test_long_responses_are_compressed(path: str) -> None:
    server = filled()
    plain = server.ask("GET", path)
    packed = server.ask("GET", path, Accept_Encoding="gzip, deflate, br")
    assert "content-encoding" not in plain.headers
    assert packed.headers["content-encoding"] == "gzip"
    assert "accept-encoding" in packed.headers["vary"]
    assert len(packed.body) < len(plain.body) / 2
    assert gzip.decompress(packed.body) == plain.body
    head = server.ask("HEAD", path, Accept_Encoding="gzip, deflate, br")
    assert head.headers["content-length"] == str(len(packed.body))


def test_calls_of_etcds_api_are_not_compressed() -> None:
    body = json.dumps({"key": "Lw==", "range_end": "MA=="}).encode()
    reply = filled().ask("POST", "/v3/kv/range", body, Accept_Encoding="gzip")
    assert "content-encoding" not in reply.headers
    assert json.loads(reply.body)["count"] == "101"


@pytest.mark.parametrize("path", ["/long", "/_/kv/long", "/_/status", "/_/none"])
def test_values_and_short_responses_are_sent_as_they_are(path: str) -> None:
    server = filled()
    reply = server.ask("GET", path, Accept_Encoding="gzip")
    assert "content-encoding" not in reply.headers
    assert reply.status == server.ask("GET", path).status


def test_a_turn_is_shared() -> None:
    clock = Clock()
    compression = Compression(Turns(cast(Any, Ticking(clock, TURN_SECONDS / 4))))
    body = bytes(range(256)) * (10 * SLICE_BYTES // 256)
    done = start(compression.compress(Response(200, body)))
    assert not done.called, "it all was done in one turn"
    clock.advance(0)
    made: Any = done.result
    assert gzip.decompress(made.body) == body
    assert compression.running == 0


def test_only_some_are_compressed_at_the_same_time() -> None:
    slow = Ticking(Clock(), TURN_SECONDS * 2)
    compression = Compression(Turns(cast(Any, slow)))
    made = Response(200, bytes(MIN_BYTES))
    running = [
        start(compression.compress(made)) for _ in range(MAX_CONCURRENT_COMPRESSIONS)
    ]
    assert not compression.pays_for(made, "gzip")
    for one in running:
        one.addErrback(lambda _: None)
        one.cancel()
    assert compression.running == 0
    assert compression.pays_for(made, "gzip")
    assert not compression.pays_for(Response(200, bytes(MIN_BYTES - 1)), "gzip")
