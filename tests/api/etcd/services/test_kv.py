"""Ranges that are long, or many."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest
from twisted.internet.task import Clock

from kvdb.api.etcd.calls import call_unary
from kvdb.api.etcd.messages import RangeRequest
from kvdb.api.etcd.services import kv
from kvdb.api.etcd.services.kv import KV
from kvdb.api.queries import range_query
from kvdb.core.store.commands import Put
from kvdb.core.store.ranges.range_part import PART_KEYS
from kvdb.core.store.ranges.shared_views import MAX_HELD_VIEWS
from tests.api.etcd.calling import CALLER, Api, backend_of
from tests.support.local_database import LocalDatabase, Reply, Server

ALL = RangeRequest(key=b"\0", range_end=b"\0")


@pytest.fixture
def database() -> LocalDatabase:
    made = LocalDatabase()
    for number in range(PART_KEYS + 1):
        made.write(Put(b"%d" % number, b""))
    return made


def test_very_many_ranges_at_once(database: LocalDatabase) -> None:
    clock = Clock()
    backend = backend_of(database, clock)
    service: Any = KV(backend).services()["etcdserverpb.KV/Range"]
    backend.turns.is_over()
    clock.rightNow += 1  # this turn is over
    found: list[Any] = []
    for _ in range(MAX_HELD_VIEWS + 1):
        call_unary(service, ALL, CALLER).addBoth(found.append)
    clock.pump([0.01] * 5)
    assert len(found) == MAX_HELD_VIEWS + 1
    assert all(isinstance(one, bytes) for one in found)


def test_a_response_that_no_message_can_hold(
    database: LocalDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 1000)
    monkeypatch.setattr(kv, "MAX_LONG_BYTES", 1000)
    clock = Clock()
    api = Api(KV(backend_of(database, clock)).services(), clock)
    assert api.call("KV/Range", ALL) == (
        "etcdserver: request is too large:"
        " the response would not fit the 4 GiB of a gRPC message"
    )
    assert not database.store.open_ranges


def test_new_keys_are_as_long_as_http_clients_can_use() -> None:
    server = Server()

    def call(path: str, body: Any) -> Reply:
        return server.ask("POST", f"/v3/{path}", json.dumps(body).encode())

    for length, status in ((4096, 200), (4097, 400)):
        put = {"key": base64.b64encode(b"/" * length).decode()}
        nested = {"failure": [{"request_put": put}]}
        for reply in (
            call("kv/put", put),
            call("kv/txn", {"success": [{"request_put": put}]}),
            call("kv/txn", {"success": [{"request_txn": nested}]}),
        ):
            assert reply.status == status, reply
    assert b"the key has 4097 bytes, the limit is 4096" in reply.body
    name = base64.b64encode(b"/" * 4096).decode()
    assert call("lock/lock", {"name": name}).status == 400
    assert call("election/campaign", {"name": name}).status == 400
    assert not server.database.store.leases.by_id
