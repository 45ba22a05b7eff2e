"""The table of endpoints: what a row defines, and what is checked against it."""

from __future__ import annotations

import pytest

from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.endpoints import ENDPOINTS, Endpoint
from kvdb.api.rest.parsing import RESERVED_NAMES, RESERVED_PREFIXES
from kvdb.api.rest.routes import app, label_of
from kvdb.client.network.addresses import key_path
from tests.api.rest.addresses import address
from tests.support.local_database import Server


@pytest.mark.parametrize("row", ENDPOINTS, ids=lambda row: f"{row.method} {row.path}")
def test_rows_define_route_label_and_allow(row: Endpoint) -> None:
    path = address(row)
    method = "HEAD" if row.method == "GET" else row.method  # a stream does not end
    assert Server().ask(method, path).status != 405
    assert label_of(path.encode()) == row.label
    refused = Server().ask("PATCH", path)
    assert refused.status == 405
    assert row.method.lower() in refused.headers["allow"].split(", ")


WRITES = [row for row in ENDPOINTS if row.method != "GET"]


@pytest.mark.parametrize("row", WRITES, ids=lambda row: f"{row.method} {row.path}")
def test_no_header_that_changes_a_write_is_ignored(row: Endpoint) -> None:
    for name, value in {
        "Content-Range": "bytes 5-9/10",
        "Range": "bytes=5-9",
        "Content-Encoding": "gzip",
        "Trailer": "If-Match",
        "If-Match": '"5"',
        "If-None-Match": "*",
        "If-Unmodified-Since": "Thu, 01 Jan 2026 00:00:00 GMT",
        "Idempotency-Key": "t",
        "Expect": "a-part",
    }.items():
        has_body = row.method != "DELETE"
        of_body = name in ("Content-Range", "Content-Encoding", "Trailer")
        if name.lower() in row.heeds or (of_body and not has_body):
            continue
        server = Server()
        body = b"{}" if has_body else b""
        refused = server.ask(row.method, address(row), body, **{name: value})
        expected = {"Content-Encoding": 415, "Expect": 417}.get(name, 400)
        assert refused.status == expected, name
        assert name.encode() in refused.body
        assert not server.database.asked


def test_no_route_passes_by_the_table() -> None:
    routed = {
        (method, rule.rule)
        for rule in app.url_map.iter_rules()
        if rule.rule != "/"  # keys
        for method in rule.methods - {"HEAD"}
    }
    assert routed == {(row.method, row.rule) for row in ENDPOINTS if row.label != "key"}


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("GET", "/_/status/", 200),
        ("GET", "/_/%73tatus", 200),
        ("GET", "/_/status//", 404),
        ("GET", "/_//status", 404),
        ("get", "/_/status", 405),
        ("DELETE", "/_/members//2", 400),
        ("DELETE", "/_/members/%0A%FF", 400),
        ("PUT", "//_/status", 204),  # a key
    ],
)
def test_klein_does_not_normalize_a_request(method, target, status):
    server = Server(RestSettings(has_fast_path=False))
    assert server.ask(method, target).status == status


def test_the_client_avoids_reserved_paths() -> None:
    for name in [*RESERVED_NAMES, *(one + b"x" for one in RESERVED_PREFIXES), b"/3"]:
        assert key_path(name) == "/_/kv" + name.decode()
    assert key_path(b"/a") == "/a"


@pytest.mark.parametrize("address", ["/_/status", "/_/members", "/_/ready"])
def test_a_trailing_slash_changes_nothing(address: str) -> None:
    server = Server()
    assert server.ask("GET", address).status == 200
    assert server.ask("GET", address + "/").status == 200
