"""`GET /_/usage`, compared with a plain scan of the keys."""

from __future__ import annotations

import json
from base64 import b64decode
from random import Random
from typing import Any
from urllib.parse import urlencode

import pytest

from kvdb.api.rest.handlers import usage
from kvdb.common.json_fields import text_field
from kvdb.core.store.commands import Delete, Put
from kvdb.core.store.ranges import key_blocks
from kvdb.core.store.ranges.key_index import KeyIndex
from kvdb.core.store.ranges.range_view import RangeView
from tests.support.local_database import Server
from tests.support.marks import mostly_slow

PARTS = (b"/", b"/", b"a", b"b", b"::", b"\xff", b"\0")


def get(server: Server, path: str = "/_/usage", **parameters: Any) -> Any:
    reply = server.ask("GET", f"{path}?{urlencode(parameters)}")
    assert reply.status == 200, reply.body
    return json.loads(reply.body)


def all_children(server: Server, **parameters: Any) -> list[Any]:
    children = []
    while True:
        page = get(server, **parameters)
        children += page["children"]
        if "next_base64" in page:
            parameters["start"] = b64decode(page["next_base64"])
        elif page["next"] is None:
            return children
        else:
            parameters["start"] = page["next"]


def scanned(keys: dict[bytes, bytes], prefix: bytes, delimiter: bytes) -> list[Any]:
    """The children of a prefix, from a look at every key."""
    children: dict[bytes, Any] = {}
    for key in sorted(key for key in keys if key.startswith(prefix)):
        head, found, _ = key[len(prefix) :].partition(delimiter)
        name = prefix + head + found
        first = {**text_field("prefix" if found else "key", name), "count": 0}
        child = children.setdefault(name, {**first, "bytes": 0})
        child["count"] += 1
        child["bytes"] += len(key) + len(keys[key])
    return list(children.values())


@pytest.mark.parametrize("seed", mostly_slow(range(8), quick=1))
def test_figures_equal_a_plain_scan(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # Tiny blocks and slices, so that few keys cross many of their boundaries.
    monkeypatch.setattr(key_blocks, "BLOCK_KEYS", 4)
    monkeypatch.setattr(key_blocks, "COUNT_SLICE_KEYS", 10)
    random, server = Random(seed), Server()
    keys: dict[bytes, bytes] = {}

    def name(least: int, most: int) -> bytes:
        return b"".join(random.choices(PARTS, k=random.randint(least, most)))

    for _ in range(12):
        for _ in range(40):
            if keys and random.random() < 0.3:
                key = random.choice(sorted(keys))
                del keys[key]
                server.database.write(Delete(key))
            else:
                key = name(1, 5)
                keys[key] = random.randbytes(random.randrange(50))
                server.database.write(Put(key, keys[key]))
        prefix, delimiter = name(0, 2), random.choice((b"/", b"::", b"\xff"))
        expected = scanned(keys, prefix, delimiter)
        asked = {"prefix": prefix, "delimiter": delimiter}
        assert all_children(server, **asked, limit=random.randint(1, 20)) == expected
        assert get(server, prefix=prefix) == {
            "revision": server.database.store.revision,
            "count": sum(child["count"] for child in expected),
            "bytes": sum(child["bytes"] for child in expected),
        }
        folded = get(server, "/_/kv", **asked, limit=1000)["prefixes"]
        assert [one["count"] for one in folded] == [
            child["count"]
            for child in expected
            if child.keys() & {"prefix", "prefix_base64"}
        ]


def test_the_keys_under_a_child_are_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_blocks, "BLOCK_KEYS", 8)
    server = Server()
    for number in range(1500):
        server.database.write(Put(b"/%d/%04d" % (number % 3, number), b"v"))
    get(server)  # builds the index
    read = []

    def count_records(kind: type, method: str) -> None:
        plain = getattr(kind, method)

        def counted(*given: Any) -> Any:
            for record in plain(*given):
                read.append(record)
                yield record

        monkeypatch.setattr(kind, method, counted)

    count_records(KeyIndex, "_scan")
    count_records(RangeView, "scan")
    children = get(server, prefix="/", delimiter="/")["children"]
    assert [(one["count"], one["bytes"]) for one in children] == [(500, 4000)] * 3
    assert 3 <= len(read) < 150


def test_large_values_end_a_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "MAX_READ_BYTES", 2500)
    server = Server()
    for key in (b"/a", b"/b", b"/c/1", b"/d"):
        server.database.write(Put(key, b"x" * 1000))
    page = get(server, prefix="/", delimiter="/")
    assert (len(page["children"]), page["next"], page["count"]) == (2, "/c/", 4)


@pytest.mark.parametrize(
    "query", ["delimiter=", "start=/a", "limit=5", "delimiter=/&limit=0", "revision=1"]
)
def test_invalid_queries_are_refused(query: str) -> None:
    assert Server().ask("GET", f"/_/usage?{query}").status == 400
