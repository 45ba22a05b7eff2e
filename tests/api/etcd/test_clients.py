"""grpcio as a client, over a real socket."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from kvdb.api.etcd.calls import Caller, Responses
from kvdb.api.etcd.errors import key_not_found
from kvdb.api.etcd.messages import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    SnapshotRequest,
    SnapshotResponse,
)
from kvdb.api.etcd.transports.rpc import GrpcService
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.common.lanes import Turns
from tests.support.grpc_methods import method
from tests.support.local_database import LocalDatabase
from tests.support.processes import PATIENCE
from tests.support.timeouts import timed

CLOCK: Any = reactor
PUT, RANGE = "etcdserverpb.KV/Put", "etcdserverpb.KV/Range"
KEEP, SNAPSHOT = (
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.Maintenance/Snapshot",
)

PIECES = 100


def put(request: PutRequest, caller: Caller) -> Deferred[PutResponse]:
    """Answers later, with what was sent."""
    done: Deferred[PutResponse] = Deferred()
    answer = PutResponse(prev_kv={"key": request.key, "value": request.value})  # type: ignore[arg-type]
    CLOCK.callLater(0, done.callback, answer)
    return done


def fail(request: RangeRequest, caller: Caller) -> Any:
    raise key_not_found()


class Stream:
    """Answers each request; a snapshot has many pieces, as its client reads them."""

    def __init__(self, responses: Responses, caller: Caller) -> None:
        self.responses = responses
        self.left = 0

    def received(self, message: Any) -> None:
        if isinstance(message, SnapshotRequest):
            self.left = PIECES
            self.resume()
        else:
            self.responses.send(LeaseKeepAliveResponse(ID=message.ID, TTL=9))

    def half_closed(self) -> None:
        if not self.left:
            self.responses.finish()

    def pause(self) -> None: ...

    def resume(self) -> None:
        while self.left and not self.responses.is_full:
            self.left -= 1
            self.responses.send(SnapshotResponse(blob=bytes(50_000)))
        if not self.left:
            self.responses.finish()

    def stopped(self) -> None: ...


def converse(port: int) -> None:
    """Calls of all kinds; runs in a thread."""
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        call = method(channel, PUT)
        for value in (b"v", bytes(1_000_000)):
            answer = call(PutRequest(key=b"k", value=value), timeout=PATIENCE)
            assert answer.prev_kv.value == value
        waiting = [
            call.future(PutRequest(key=b"%d" % n), timeout=PATIENCE) for n in range(99)
        ]
        found = [one.result().prev_kv.key for one in waiting]
        assert found == [b"%d" % n for n in range(99)]
        packed = call(
            PutRequest(value=bytes(9999)),
            compression=grpc.Compression.Gzip,
            timeout=PATIENCE,
        )
        assert len(packed.prev_kv.value) == 9999
        with pytest.raises(grpc.RpcError) as caught:
            method(channel, RANGE)(RangeRequest(), timeout=PATIENCE)
        error: Any = caught.value
        assert error.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert error.details() == "etcdserver: key not found"
        with pytest.raises(grpc.RpcError) as caught:
            call(PutRequest(value=bytes(3 << 20)), timeout=PATIENCE)
        error = caught.value
        assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        keep: Iterator[Any] = method(channel, KEEP)(
            (LeaseKeepAliveRequest(ID=n) for n in range(1, 50)), timeout=PATIENCE
        )
        assert [one.ID for one in keep] == list(range(1, 50))
        pieces = method(channel, SNAPSHOT)(SnapshotRequest(), timeout=PATIENCE)
        assert sum(len(one.blob) for one in pieces) == PIECES * 50_000


@timed
async def test_grpcio_as_a_client() -> None:
    services: Any = {PUT: put, RANGE: fail, KEEP: Stream, SNAPSHOT: Stream}
    served = GrpcService(services, CLOCK, Turns(CLOCK))
    site = make_site(LocalDatabase(), CLOCK, RestSettings(), streams=served.begin)
    port = CLOCK.listenTCP(0, site, interface="127.0.0.1")
    try:
        await deferToThread(converse, port.getHost().port)
        await site.finish(CLOCK)
        while served._expiring is not None:
            await deferLater(CLOCK, 0.01)
        await deferLater(CLOCK, 0)  # `Turns` measures a turn until the next one begins
    finally:
        await port.stopListening()
    assert served.ledger.counts[PUT, 0] == 102  # type: ignore[index]
