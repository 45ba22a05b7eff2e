"""
Every surface on the same keys: what is written with one is read with all others, on a
cluster in memory.
"""

from __future__ import annotations

import json
import os
from base64 import b64decode, b64encode
from typing import Any
from urllib.parse import quote_from_bytes

import pytest
from attrs import define, field

from kvdb.client.client import Client
from kvdb.client.errors import NotFound
from kvdb.client.network.transport import HTTPRequest, HTTPResponse
from kvdb.client.testing import FakeCluster
from tests.support.shell import Shell

KEYS = (
    *(b"foo", b"/foo", b"//foo", b"foo/", b"a/b?c%2F#", b"7", b"/7", b"..", b"/.."),
    *(b"_/kv/a", b"/_/kv/a", b"/_/key/a", b"health", b"/health", b"v3/kv/range"),
    *(b"\xff\x00", b"-x", "ä".encode()),
)


@define
class Surface:
    """A way to the keys of a cluster."""

    cluster: FakeCluster
    client: Client = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.client = self.cluster.client()

    def put(self, key: bytes, value: bytes) -> None:
        raise NotImplementedError

    def get(self, key: bytes) -> bytes | None:
        raise NotImplementedError

    def delete(self, key: bytes) -> None:
        raise NotImplementedError

    def keys(self) -> list[bytes]:
        raise NotImplementedError


class Library(Surface):
    """`kvdb.client`."""

    def put(self, key: bytes, value: bytes) -> None:
        self.cluster.run(self.client.put(key, value))

    def get(self, key: bytes) -> bytes | None:
        try:
            return self.cluster.run(self.client.get(key)).value
        except NotFound:
            return None

    def delete(self, key: bytes) -> None:
        self.cluster.run(self.client.delete(key))

    def keys(self) -> list[bytes]:
        async def found() -> list[bytes]:
            return [entry.key async for entry in self.client.list()]

        return self.cluster.run(found())


class Plain(Surface):
    """The HTTP API."""

    def ask(self, method: str, target: str, body: bytes = b"") -> HTTPResponse:
        transport, [url, *_] = self.client._calls.transport, self.client.endpoints
        request = HTTPRequest(method, target, body)
        return self.cluster.run(transport.ask(url, request, 5))

    def address(self, key: bytes) -> str:
        return "/_/key/" + quote_from_bytes(key, safe="")

    def put(self, key: bytes, value: bytes) -> None:
        assert self.ask("PUT", self.address(key), value).status == 204

    def get(self, key: bytes) -> bytes | None:
        answer = self.ask("GET", self.address(key))
        return answer.body if answer.status == 200 else None

    def delete(self, key: bytes) -> None:
        assert self.ask("DELETE", self.address(key)).status == 204

    def keys(self) -> list[bytes]:
        found = json.loads(self.ask("GET", "/_/kv?keys_only=true").body)["keys"]
        return [
            one["key"].encode() if "key" in one else b64decode(one["key_base64"])
            for one in found
        ]


class Command(Surface):
    """`kvdbctl`."""

    def run(self, *arguments: str, input: bytes = b"") -> tuple[int, bytes]:
        return Shell(self.cluster).run(*arguments, input=input)

    def put(self, key: bytes, value: bytes) -> None:
        assert self.run("put", "--", os.fsdecode(key), "-", input=value)[0] == 0

    def get(self, key: bytes) -> bytes | None:
        status, value = self.run("get", "--", os.fsdecode(key))
        return value if status == 0 else None

    def delete(self, key: bytes) -> None:
        assert self.run("delete", "--", os.fsdecode(key))[0] == 0

    def keys(self) -> list[bytes]:
        return self.run("list")[1].splitlines()


class Etcd(Plain):
    """etcd's API, as JSON."""

    def call(self, name: str, **fields: Any) -> Any:
        texts = {
            name: b64encode(value).decode() if isinstance(value, bytes) else value
            for name, value in fields.items()
        }
        answer = self.ask("POST", "/v3/kv/" + name, json.dumps(texts).encode())
        assert answer.status == 200
        return json.loads(answer.body)

    def put(self, key: bytes, value: bytes) -> None:
        self.call("put", key=key, value=value)

    def get(self, key: bytes) -> bytes | None:
        kvs = self.call("range", key=key).get("kvs")
        return b64decode(kvs[0].get("value", "")) if kvs else None

    def delete(self, key: bytes) -> None:
        assert self.call("deleterange", key=key)["deleted"] == "1"

    def keys(self) -> list[bytes]:
        kvs = self.call("range", key=b"\0", range_end=b"\0").get("kvs", [])
        return [b64decode(one["key"]) for one in kvs]


SURFACES = (Library, Plain, Command, Etcd)


@pytest.mark.parametrize("writer", SURFACES)
def test_all_surfaces_have_the_same_keys(writer: type[Surface]) -> None:
    cluster = FakeCluster(1)
    writing = writer(cluster)
    for number, key in enumerate(KEYS):
        writing.put(key, b"%d" % number)
    for reader in SURFACES:
        reading = reader(cluster)
        assert reading.keys() == sorted(KEYS)
        found = [reading.get(key) for key in KEYS]
        assert found == [b"%d" % number for number in range(len(KEYS))]
    for key in KEYS:
        writing.delete(key)
    for reader in SURFACES:
        reading = reader(cluster)
        assert reading.keys() == []
        assert reading.get(KEYS[0]) is None


def test_a_watch_without_a_prefix_has_all_keys() -> None:
    cluster = FakeCluster(1)
    for key in KEYS:
        Etcd(cluster).put(key, b"")
    status, out = Shell(cluster).run(
        "watch", "--since", "1", "--count", str(len(KEYS)), "--json"
    )
    assert status == 0
    events = [json.loads(line) for line in out.splitlines()]
    found = [
        one["key"].encode() if "key" in one else b64decode(one["key_base64"])
        for one in events
    ]
    assert found == list(KEYS)
