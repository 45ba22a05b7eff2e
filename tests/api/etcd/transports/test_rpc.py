from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.api.etcd.calls import LongResponse
from kvdb.api.etcd.errors import Code, EtcdError, key_not_found
from kvdb.api.etcd.messages import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    SnapshotRequest,
    SnapshotResponse,
)
from kvdb.api.etcd.transports.framing import PREFIX, frame
from kvdb.api.etcd.transports.rpc import DEADLINE_POLL_SECONDS, GrpcService
from kvdb.api.http2.stream import CANCEL
from kvdb.common.lanes import Turns
from kvdb.core.database import (
    CompactedRevision,
    NoLeader,
    NoSpace,
    OutcomeUnknown,
    Stopping,
    TimedOut,
    TooLong,
    Unavailable,
)
from kvdb.core.telemetry.limits import Limit
from tests.api.etcd.streams import call
from tests.api.etcd.transports.rpc_server import KEEP, PUT, RANGE, SNAPSHOT, Server


@pytest.fixture
def server() -> Server:
    return Server()


def test_a_unary_call(server: Server) -> None:
    server.answer = PutResponse(header={"revision": 7})  # type: ignore[arg-type]
    made = server.call(PUT, token="abc", grpc_timeout="2S").say(PutRequest(key=b"k"))
    head, body, trailers = made.stream.frames
    assert head == {
        b":status": b"200",
        b"content-type": b"application/grpc",
        b"grpc-accept-encoding": b"identity,gzip",
    }
    assert body == frame(server.answer.SerializeToString())
    assert trailers == {b"grpc-status": b"0"}
    [caller] = server.callers
    assert caller.metadata["token"] == "abc"
    assert caller.metadata.get("hasleader") is None
    assert (caller.address, caller.deadline) == ("192.0.2.1", 2)
    assert server.grpc.ledger.counts == {(PUT, 0): 1}


def test_a_serialized_response(server: Server) -> None:
    server.answer = b"\x0a\x00"
    made = server.call(PUT).say(PutRequest())
    assert made.stream.messages() == [b"\x0a\x00"]


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (key_not_found(), 3, b"etcdserver: key not found"),
        (EtcdError(9, "50% \xe9"), 9, b"50%25 %C3%A9"),
        (
            CompactedRevision("x"),
            11,
            b"etcdserver: mvcc: required revision has been compacted",
        ),
        (NoSpace("x"), 8, b"etcdserver: mvcc: database space exceeded"),
        (TooLong("x"), 3, b"etcdserver: request is too large"),
        (OutcomeUnknown("x"), 14, b"etcdserver: request timed out"),
        (TimedOut("the leader did not respond"), 14, b"etcdserver: request timed out"),
        (Unavailable("9 writes are waiting"), 14, b"etcdserver: 9 writes are waiting"),
        (NoLeader("..."), 14, b"etcdserver: no leader"),
        (Stopping(), 14, b"etcdserver: server stopped"),
    ],
)
def test_errors_are_one_block(
    server: Server, error: Exception, code: int, text: bytes
) -> None:
    for later in (False, True):
        server.answer = Deferred() if later else error
        made = server.call(PUT).say(PutRequest())
        if later:
            server.answer.errback(error)
        [block] = made.stream.frames
        assert (made.stream.status, made.stream.text) == (code, text)
        assert block[b":status"] == b"200"
    assert server.grpc.ledger.counts == {(PUT, code): 2}


def test_refused_requests(server: Server) -> None:
    assert server.call("etcdserverpb.KV/Txn").stream.status == Code.UNIMPLEMENTED
    assert server.call("a/b").stream.status == Code.UNIMPLEMENTED
    assert server.call(PUT, grpc_encoding="br").stream.status == Code.UNIMPLEMENTED
    assert server.call(PUT, grpc_timeout="x").stream.status == Code.INVALID_ARGUMENT
    for kind in ("text/html", "application/grpc-web", ""):
        refused = server.call(PUT, content_type=kind)
        assert refused.stream.frames == [{b":status": b"415"}]
    for kind in ("application/grpc+proto", "application/grpc; charset=utf-8"):
        assert not server.call(PUT, content_type=kind).stream.frames


def test_invalid_messages(server: Server) -> None:
    made = server.call(PUT)
    made.handler.received(frame(b"\xff"))
    assert made.stream.status == Code.INTERNAL
    made = server.call(PUT)
    made.handler.received(b"\0\0")
    made.handler.half_closed()
    assert made.stream.status == Code.INTERNAL
    made = server.call(PUT)
    made.handler.received(PREFIX.pack(0, (2 << 20) + 1))
    assert made.stream.status == Code.RESOURCE_EXHAUSTED
    assert made.stream.text == b"etcdserver: request is too large"
    assert not server.callers


def test_a_message_in_parts_is_announced_once(server: Server) -> None:
    data = frame(PutRequest(value=bytes(100)).SerializeToString())
    made = server.call(PUT)
    for at in range(len(data)):
        made.handler.received(data[at : at + 1])
    assert made.stream.expected == [len(data) - 5]
    assert made.stream.status == 0
    made = server.call(KEEP)
    data = frame(LeaseKeepAliveRequest(ID=9).SerializeToString())
    made.handler.received(data[:6])
    made.handler.received(data[6:] + data[:6])
    made.handler.received(data[6:])
    assert made.stream.expected == [1, 1, 0]
    assert len(made.stream.messages()) == 2


def test_a_client_that_cancels(server: Server) -> None:
    given: list[Any] = []
    server.answer = Deferred(given.append)
    made = server.call(PUT).say(PutRequest())
    made.handler.gone()
    assert given == [server.answer]
    assert server.grpc.ledger.counts == {(PUT, Code.CANCELLED): 1}


def test_deadlines(server: Server) -> None:
    given: list[Any] = []
    server.answer = Deferred(given.append)
    made = server.call(PUT, grpc_timeout="1S").say(PutRequest())
    stream = server.call(KEEP, grpc_timeout="2S")
    server.clock.pump([0.1] * 9)
    assert not given
    server.clock.pump([0.1] * 2)
    assert made.stream.status == Code.DEADLINE_EXCEEDED
    assert given == [server.answer]
    server.clock.pump([0.1] * 10)
    assert stream.stream.status == Code.DEADLINE_EXCEEDED
    assert server.streams[0].seen == ["stopped"]
    server.clock.advance(1)
    assert not server.clock.getDelayedCalls()


def test_streams_end_when_the_server_stops(server: Server) -> None:
    stream = server.call(KEEP).say(LeaseKeepAliveRequest(ID=1))
    server.answer = Deferred()
    unary = server.call(PUT).say(PutRequest())
    for one in (stream, unary):
        one.handler.stopping()
    assert stream.stream.status == Code.UNAVAILABLE
    assert server.streams[0].seen == ["received", "stopped"]
    server.answer.callback(PutResponse())
    assert unary.stream.status == Code.OK


def test_a_finite_stream_goes_on_when_the_server_stops(server: Server) -> None:
    made = server.call(SNAPSHOT).say(SnapshotRequest())
    made.handler.stopping()
    server.streams[0].responses.finish()
    assert made.stream.status == Code.OK


@pytest.mark.logs_errors
def test_an_unexpected_exception_is_not_shown(server: Server) -> None:
    server.answer = RuntimeError("secret")
    made = server.call(PUT).say(PutRequest())
    assert made.stream.status == Code.INTERNAL
    assert b"secret" not in made.stream.text


def long_response(count: int, closed: list[bool]) -> LongResponse:
    one = RangeResponse(kvs=[{"key": b"k"}]).SerializeToString()  # type: ignore[list-item]

    def pieces() -> Iterator[bytes]:
        for _ in range(count):
            yield one

    return LongResponse(count * len(one), pieces(), lambda: closed.append(True))


def test_a_long_response_waits_for_its_client(server: Server) -> None:
    closed: list[bool] = []
    server.answer = long_response(5, closed)
    made = server.call(RANGE).say(RangeRequest())
    made.stream.is_full = True
    server.clock.pump([0] * 5)
    assert len(made.stream.frames) == 2, "the headers and the length"
    made.stream.is_full = False
    made.handler.writable()
    server.clock.pump([0] * 10)
    [message] = made.stream.messages()
    assert len(RangeResponse.FromString(message).kvs) == 5
    assert made.stream.status == 0
    assert closed == [True]
    server.clock.advance(DEADLINE_POLL_SECONDS)
    assert not server.clock.getDelayedCalls()


def test_a_long_response_that_is_cancelled(server: Server) -> None:
    closed: list[bool] = []
    server.answer = long_response(5, closed)
    made = server.call(RANGE).say(RangeRequest())
    made.stream.is_full = True
    server.clock.pump([0] * 2)
    assert not closed
    made.handler.gone()
    assert closed == [True]
    assert server.grpc.ledger.counts == {(RANGE, Code.CANCELLED): 1}


def test_a_bidirectional_stream(server: Server) -> None:
    made = server.call(KEEP).say(*(LeaseKeepAliveRequest(ID=n) for n in (1, 2)))
    made.stream.is_full = True
    made.say(LeaseKeepAliveRequest(ID=3))
    made.stream.is_full = False
    made.handler.writable()
    made.handler.half_closed()
    found = [
        LeaseKeepAliveResponse.FromString(one).ID for one in made.stream.messages()
    ]
    assert found == [1, 2, 3]
    assert made.stream.status == 0
    assert server.streams[0].seen == [
        *["received"] * 3,
        "pause",
        "resume",
        "half-closed",
        "stopped",
    ]


def test_a_stream_that_fails(server: Server) -> None:
    made = server.call(KEEP).say(
        LeaseKeepAliveRequest(ID=1), LeaseKeepAliveRequest(ID=-1)
    )
    assert len(made.stream.frames) == 3
    assert made.stream.frames[-1].keys() == {b"grpc-status", b"grpc-message"}
    assert server.streams[0].seen == ["received", "received", "stopped"]


def test_a_server_stream_takes_one_request(server: Server) -> None:
    made = server.call(SNAPSHOT).say(SnapshotRequest())
    made.handler.half_closed()
    assert [SnapshotResponse.FromString(x).blob for x in made.stream.messages()] == [
        b"all"
    ]
    made = server.call(SNAPSHOT).say(SnapshotRequest(), SnapshotRequest())
    assert made.stream.status == Code.INTERNAL
    made = server.call(SNAPSHOT)
    made.handler.half_closed()
    assert made.stream.status == Code.INTERNAL


def test_a_long_response_whose_client_reads_nothing(server: Server) -> None:
    closed: list[bool] = []
    made = server.call(RANGE)

    def pieces() -> Iterator[bytes]:
        while True:
            made.stream.is_full = True
            yield b"x"

    server.answer = LongResponse(9, pieces(), lambda: closed.append(True))
    made.say(RangeRequest())
    for _ in range(3):
        made.stream.is_full = False
        made.handler.writable()
        server.clock.pump([1] * 50)
    assert not closed
    server.clock.pump([1] * 15)
    assert closed == [True]
    assert made.stream.frames[-1] == CANCEL
    assert server.grpc.ledger.counts == {(RANGE, Code.DEADLINE_EXCEEDED): 1}
    assert not server.clock.getDelayedCalls()


def test_a_stream_that_asked_whether_it_is_full_is_resumed(server: Server) -> None:
    made = server.call(KEEP)
    made.stream.is_full = True  # by others on the connection
    assert server.streams[0].responses.is_full
    made.stream.is_full = False
    made.handler.writable()
    assert server.streams[0].seen == ["resume"]


def test_waits_for_locks_and_elections_have_no_durations() -> None:
    clock = Clock()
    names = [PUT, "v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign"]
    services: Any = dict.fromkeys(names, lambda request, caller: b"")
    grpc = GrpcService(services, clock, Turns(clock))
    for name in names:
        made = call(grpc.begin, name)
        clock.advance(1)
        assert made.say(PutRequest()).stream.status == 0
    assert list(dict(grpc.ledger.durations())) == [PUT]


def test_a_limit_that_ends_a_call_is_counted(server: Server) -> None:
    server.answer = Unavailable("too many writes", limit=Limit.WAITING_WRITES)
    server.call(PUT).say(PutRequest())
    assert server.grpc.ledger.limit_hits.counts == {Limit.WAITING_WRITES: 1}
