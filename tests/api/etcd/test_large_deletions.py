"""Deletions of thousands of keys take one revision, and can return what they delete."""

from __future__ import annotations

import json
from base64 import b64encode

import pytest

from kvdb.api.etcd.calls import LongResponse
from kvdb.api.etcd.messages import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    TxnRequest,
    TxnResponse,
)
from kvdb.api.etcd.transports import gateway
from kvdb.api.etcd.transports.json_codec import json_of
from kvdb.api.queries import range_query
from tests.api.etcd.busy_member import QUEUE, Member
from tests.support.deletion_limits import limit_deletions
from tests.support.local_database import Server

COUNT = 1100
KEYS = [b"lock/%05d" % number for number in range(COUNT)]
WITH_PREVIOUS = {**QUEUE, "prev_kv": True}


@pytest.fixture
def member():
    member = Member()
    member.fill(COUNT, b"v")
    return member


@pytest.mark.parametrize("is_long", [False, True])
def test_a_deletion_returns_all_records(member, monkeypatch, is_long):
    if is_long:
        monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 1000)
        member.add_slow_readers()
    before, readers = member.store.revision, len(member.store.open_ranges)
    result = member.begin(member.kv.delete_range, DeleteRangeRequest(**WITH_PREVIOUS))
    member.discard_history()
    member.finish()
    [data] = result
    assert isinstance(data, LongResponse) == is_long
    if is_long:
        assert DeleteRangeResponse.FromString(data.head).deleted == COUNT
        data = b"".join(data.pieces)
        assert len(data) == result[0].length
    response = DeleteRangeResponse.FromString(data)
    assert (response.header.revision, response.deleted) == (before + 1, COUNT)
    assert [(one.key, one.value) for one in response.prev_kvs] == [
        (key, b"v") for key in KEYS
    ]
    assert len(member.store.open_ranges) == readers


def test_a_transaction_returns_all_records(member):
    before = member.store.revision
    request = TxnRequest(
        success=[{"request_delete_range": WITH_PREVIOUS}, {"request_range": QUEUE}]
    )
    response = TxnResponse.FromString(member.call(member.txn, request))
    deleted, read = response.responses
    assert [one.key for one in deleted.response_delete_range.prev_kvs] == KEYS
    assert (read.response_range.count, member.store.revision) == (0, before + 1)


def test_a_deletion_in_parts_cannot_return_its_records(member, monkeypatch):
    limit_deletions(monkeypatch.setattr, COUNT - 1)
    before = member.store.revision
    error = member.call(member.kv.delete_range, DeleteRangeRequest(**WITH_PREVIOUS))
    assert error.text.startswith("etcdserver: request is too large")
    assert member.store.revision == before


@pytest.mark.parametrize("is_long", [False, True])
def test_a_deletion_over_json_returns_all_records(member, monkeypatch, is_long):
    if is_long:
        monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 1000)
    server = Server(store=member.store)
    fields = {name: b64encode(key).decode() for name, key in QUEUE.items()}
    body = json.dumps({**fields, "prev_kv": True}).encode()
    talk = server.connect()
    talk.say(
        b"POST /v3/kv/deleterange HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s"
        % (len(body), body)
    )
    server.clock.advance(0)
    response = json.loads(talk.transport.value().partition(b"\r\n\r\n")[2])
    assert int(response["deleted"]) == len(response["prev_kvs"]) == COUNT


def test_the_records_in_a_transaction_become_json_in_short_pieces():
    records = [{"key": key} for key in KEYS]
    deleted = {"response_delete_range": {"deleted": COUNT, "prev_kvs": records}}
    nested = [{"header": {}, "responses": some} for some in ([deleted], [])]
    response = TxnResponse(
        header={"revision": 5},
        succeeded=True,
        responses=[{"response_put": {}}, *({"response_txn": one} for one in nested)],
    )
    pieces = list(gateway._json_pieces(response))
    assert b"".join(pieces) == gateway.encode(json_of(response))
    assert max(piece.count(b'"key"') for piece in pieces) == gateway.JSON_SLICE
