"""The options that move the limits on the size of a request to etcd's API."""

import json
from base64 import b64encode

import pytest

from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import PutRequest, TxnRequest
from kvdb.api.etcd.transactions import txn_plan
from kvdb.api.etcd.transports.framing import PREFIX, max_message_bytes
from kvdb.api.rest.context import RestSettings
from kvdb.core.store.limits import MAX_STORED_BYTES
from kvdb.core.telemetry.limits import Limit
from tests.api.etcd.streams import call
from tests.support.local_database import Server

SIZES = [20_000, MAX_STORED_BYTES]
PUT = "etcdserverpb.KV/Put"


def status_of(server, site, method, request):
    made = call(site.calls.begin, method).say(request)
    made.handler.half_closed()
    server.clock.advance(0)
    return made.stream.status


@pytest.mark.parametrize("size", SIZES)
def test_a_put_over_grpc(size):
    server = Server(RestSettings(max_request_bytes=size))
    site, value = server.site(), bytes(size - 1)
    assert status_of(server, site, PUT, PutRequest(key=b"k", value=value)) == Code.OK
    assert server.database.store.get(b"k").value == value
    longer = PutRequest(key=b"kk", value=value)
    assert status_of(server, site, PUT, longer) == Code.INVALID_ARGUMENT
    made = call(site.calls.begin, PUT)
    made.handler.received(PREFIX.pack(0, max_message_bytes(size) + 1))
    assert made.stream.status == Code.RESOURCE_EXHAUSTED
    assert site.limit_hits.counts == {Limit.REQUEST_SIZE: 2}


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_a_put_in_json(size):
    server = Server(RestSettings(max_request_bytes=size))
    for length, status in ((size - 1, 200), (size, 400)):
        body = {"key": "aw==", "value": b64encode(bytes(length)).decode()}
        reply = server.ask("POST", "/v3/kv/put", json.dumps(body).encode())
        assert reply.status == status


def test_the_largest_transaction_fits_an_entry():
    server = Server(RestSettings(max_request_bytes=MAX_STORED_BYTES))
    compares = [{"key": b"c%d" % n} for n in range(64)]
    nested = [{"request_txn": {"compare": compares}}] * 61
    request = TxnRequest(success=[*nested, {"request_put": {"key": b"k"}}])
    put = request.success[-1].request_put
    put.value = bytes(MAX_STORED_BYTES - 100_000)
    put.value += bytes(MAX_STORED_BYTES - request.ByteSize())
    assert request.ByteSize() == MAX_STORED_BYTES
    assert status_of(server, server.site(), "etcdserverpb.KV/Txn", request) == Code.OK
    assert server.database.store.get(b"k").value == put.value


@pytest.mark.parametrize("limit", [2, 5000])
def test_the_number_of_operations_in_a_transaction(limit):
    server = Server(RestSettings(max_txn_ops=limit))
    site, method = server.site(), "etcdserverpb.KV/Txn"
    puts = [{"request_put": {"key": b"%d" % n}} for n in range(limit + 1)]
    too_many, most = TxnRequest(success=puts), TxnRequest(success=puts[1:])
    assert status_of(server, site, method, too_many) == Code.INVALID_ARGUMENT
    assert status_of(server, site, method, most) == Code.OK
    assert server.database.store.get(b"%d" % limit) is not None


@pytest.mark.parametrize(
    "read",
    [
        {"request_range": {"key": b"k"}},
        {"request_delete_range": {"key": b"k", "prev_kv": True}},
        {"request_txn": {"failure": [{"request_range": {"key": b"k"}}]}},
    ],
)
def test_a_large_transaction_has_few_reads(read, monkeypatch):
    monkeypatch.setattr(txn_plan, "SMALL_OPERATIONS", 10)
    monkeypatch.setattr(txn_plan, "MAX_READS_IN_LARGE", 2)
    server = Server()
    site, method = server.site(), "etcdserverpb.KV/Txn"
    puts = [{"request_put": {"key": b"%d" % n}} for n in range(10)]
    for success, status in [
        ([read] * 5, Code.OK),
        (puts + [read] * 2, Code.OK),
        (puts + [read] * 3, Code.INVALID_ARGUMENT),
    ]:
        assert status_of(server, site, method, TxnRequest(success=success)) == status


def test_the_limit_on_all_operations_holds_without_nesting():
    server = Server(RestSettings(max_txn_ops=16384))
    site, reads = server.site(), [{"request_range": {"key": b"k"}}] * 8193
    request = TxnRequest(success=reads, failure=reads)
    status = status_of(server, site, "etcdserverpb.KV/Txn", request)
    assert status == Code.INVALID_ARGUMENT
    assert site.limit_hits.counts == {Limit.TRANSACTION_OPERATIONS: 1}


@pytest.mark.slow
def test_the_real_limit_on_the_reads_of_a_large_transaction():
    server = Server(RestSettings(max_txn_ops=2 * txn_plan.SMALL_OPERATIONS))
    site, method = server.site(), "etcdserverpb.KV/Txn"
    puts = [
        {"request_put": {"key": b"%d" % n}} for n in range(txn_plan.SMALL_OPERATIONS)
    ]
    for more, status in (0, Code.OK), (1, Code.INVALID_ARGUMENT):
        ranges = [{"request_range": {"key": b"k"}}] * (
            txn_plan.MAX_READS_IN_LARGE + more
        )
        request = TxnRequest(success=puts + ranges)
        assert status_of(server, site, method, request) == status
