"""Responses are compared with those that etcd 3.4.23 gave to the same requests."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from typing import Any, cast

import pytest
from attrs import define, field
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from kvdb.api.etcd import errors
from kvdb.api.etcd.calls import Caller, LongResponse, Responses
from kvdb.api.etcd.messages import (
    LeaseKeepAliveResponse,
    MemberListResponse,
    PutRequest,
    PutResponse,
    RangeResponse,
    TxnResponse,
    WatchResponse,
)
from kvdb.api.etcd.transports.gateway import (
    JSON_SLICE,
    PATHS,
    UNSENT_BYTES,
    WHOLE_JSON_BYTES,
    Gateway,
    encode,
    values_of,
)
from kvdb.api.etcd.transports.json_codec import json_of
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response
from kvdb.api.http.streaming import StreamingResponse
from kvdb.common.lanes import Turns
from kvdb.common.tasks import ready, start, wait_for
from tests.api.etcd.streams import Noted
from tests.support.local_database import Server

HEADER: Any = {
    "cluster_id": 8408852267305076612,
    "member_id": 2406315020369580117,
    "revision": 3,
    "raft_term": 2,
}
HEADER_JSON = (
    '"header":{"cluster_id":"8408852267305076612","member_id":"2406315020369580117",'
    '"revision":"3","raft_term":"2"}'
)


class Stream(Noted):
    """Notes each request."""

    def received(self, message: Any) -> None:
        self.seen.append(message)


@define(slots=True, eq=False)
class MemorySink:
    written: list[bytes] = field(factory=list)
    finished: bool = False
    aborted: bool = False

    def write(self, data: bytes) -> None:
        self.written.append(data)

    def begin_chunk(self, length: int) -> None:
        pass

    def finish(self) -> None:
        self.finished = True

    def abort(self) -> None:
        self.aborted = True


class Client:
    """
    @ivar answer: of all unary methods, or what they raise.
    @ivar requests: of these.
    """

    def __init__(self) -> None:
        self.clock = Clock()
        self.answer: Any = None
        self.requests: list[tuple[Any, Caller]] = []
        self.streams: list[Stream] = []
        services = {
            method.name: self._begin if method.server_streaming else self._call
            for path, method in PATHS.items()
            if path != "auth/status"
        }
        self.gateway = Gateway(services, self.clock, Turns(self.clock))

    def _call(self, request: Any, caller: Caller) -> Any:
        self.requests.append((request, caller))
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    def _begin(self, responses: Responses, caller: Caller) -> Stream:
        self.streams.append(Stream(responses, caller))
        return self.streams[-1]

    def post(self, path: str, body: str = "") -> Deferred[Any]:
        headers = {"authorization": "token"}
        read = lambda: ready(body.encode())  # noqa: E731
        request = ApiRequest(b"POST", path.encode(), {}, headers, read, "192.0.2.1")
        return start(self.gateway.post(request))

    def ask(self, path: str, body: str = "") -> tuple[int, str]:
        """The status and the body of a response that is complete."""
        found: list[Any] = []
        self.post(path, body).addCallback(found.append)
        [response] = found
        assert isinstance(response, Response)
        return response.status, response.body.decode()

    def open(self, path: str, body: str = "") -> list[StreamingResponse]:
        """The response of a stream, once it has begun."""
        found: list[Any] = []
        self.post(path, body).addCallback(found.append)
        return found


@pytest.fixture
def client() -> Client:
    return Client()


PAIR: Any = {
    "key": b"foo",
    "create_revision": 2,
    "mod_revision": 3,
    "version": 2,
    "value": b"baz",
}
PAIR_JSON = (
    '{"key":"Zm9v","create_revision":"2","mod_revision":"3","version":"2",'
    '"value":"YmF6"}'
)


@pytest.mark.parametrize(
    ("path", "answer", "expected"),
    [
        ("kv/put", PutResponse(header=HEADER), HEADER_JSON),
        (
            "kv/range",
            RangeResponse(header=HEADER, kvs=[PAIR], count=1),
            f'{HEADER_JSON},"kvs":[{PAIR_JSON}],"count":"1"',
        ),
        (
            "kv/txn",
            TxnResponse(
                header=HEADER,
                succeeded=True,
                responses=[
                    {"response_put": {"header": {"revision": 4}}},  # type: ignore[list-item]
                ],
            ),
            f'{HEADER_JSON},"succeeded":true,'
            '"responses":[{"response_put":{"header":{"revision":"4"}}}]',
        ),
        (
            "cluster/member/list",
            MemberListResponse(
                members=[
                    {"ID": 7, "name": "default", "peerURLs": ["http://127.0.0.1:1"]},  # type: ignore[list-item]
                ]
            ),
            '"members":[{"ID":"7","name":"default","peerURLs":["http://127.0.0.1:1"]}]',
        ),
    ],
)
def test_responses(client: Client, path: str, answer: Any, expected: str) -> None:
    client.answer = answer
    assert client.ask(f"/v3/{path}") == (200, f"{{{expected}}}")
    client.answer = answer.SerializeToString()
    assert client.ask(f"/v3beta/{path}") == (200, f"{{{expected}}}")
    client.answer = succeed(answer)
    assert client.ask(f"/v3alpha/{path}") == (200, f"{{{expected}}}")


def test_requests(client: Client) -> None:
    client.answer = PutResponse()
    assert client.ask("/v3/kv/put", '{"key":"Zm9v","prevKv":true}') == (200, "{}")
    [(request, caller)] = client.requests
    assert request == PutRequest(key=b"foo", prev_kv=True)
    assert caller.metadata["authorization"] == "token"
    assert caller.address == "192.0.2.1"


@pytest.mark.parametrize(
    ("error", "status", "expected"),
    [
        (errors.empty_key(), 400, '"etcdserver: key is not provided","code":3'),
        (
            errors.future_revision(),
            400,
            '"etcdserver: mvcc: required revision is a future revision","code":11',
        ),
        (
            errors.invalid_auth_token(),
            401,
            '"etcdserver: invalid auth token","code":16',
        ),
        (errors.lease_exists(), 400, '"etcdserver: lease already exists","code":9'),
        (
            errors.lease_not_found(),
            404,
            '"etcdserver: requested lease not found","code":5',
        ),
    ],
)
def test_errors(client: Client, error: Exception, status: int, expected: str) -> None:
    client.answer = error
    text = expected.partition(",")[0]
    body = f'{{"error":{text},"message":{expected}}}'
    assert client.ask("/v3/kv/range", "{}") == (status, body)


@pytest.mark.parametrize(
    "body",
    ["{", "[]", "x", '{"key":"fo!"}', "{} {}", "\x00", "[" * 100_000, "{}" * 10_001],
)
def test_invalid_requests(client: Client, body: str) -> None:
    status, answer = client.ask("/v3/kv/range", body)
    assert status == 400
    assert json.loads(answer)["code"] == 3
    assert not client.requests


def test_missing_addresses(client: Client) -> None:
    assert client.ask("/v3/auth/status")[0] == 501
    for path in ("/v3/", "/v3/nothing", "/v3/kv/range/", "/v3beta/v3/kv/range"):
        failures: list[Any] = []
        client.post(path).addErrback(failures.append)
        assert [one.type for one in failures] == [Problem]


def test_a_stream(client: Client) -> None:
    found = client.open("/v3/watch", '{"create_request":{"key":"Zm9v"}}\n{}')
    [stream] = client.streams
    assert [type(one).__name__ for one in stream.seen] == ["WatchRequest"] * 2 + ["str"]
    assert not found, "its status may still be that of an error"
    stream.responses.send(WatchResponse(header=HEADER, created=True))
    [response] = found
    sink: Any = MemorySink()
    source = response.begin(sink)
    event: Any = {"type": "DELETE", "kv": {"key": b"foo", "mod_revision": 5}}
    stream.responses.send(WatchResponse(events=[event]))
    assert b"".join(sink.written).decode() == (
        f'{{"result":{{{HEADER_JSON},"created":true}}}}\n'
        '{"result":{"events":[{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"5"}}]}}\n'
    )
    source.pause()
    assert stream.responses.is_full
    source.resume()
    source.stop()
    assert stream.seen[3:] == ["pause", "resume", "stopped"]


def test_streams_that_fail(client: Client) -> None:
    found: list[Any] = client.open("/v3/lease/keepalive", '{"ID":"7"}')
    client.streams[0].responses.fail(errors.no_leader())
    error = {
        "code": 14,
        "grpc_code": 14,
        "http_code": 503,
        "message": "etcdserver: no leader",
        "http_status": "Service Unavailable",
    }
    assert (found[0].status, json.loads(found[0].body)) == (503, {"error": error})
    assert client.streams[0].seen[-1] == "stopped"
    found = client.open("/v3/watch")
    client.streams[1].responses.send(WatchResponse())
    client.streams[1].responses.fail(errors.no_leader())
    sink: Any = MemorySink()
    found[0].begin(sink)
    first, last = b"".join(sink.written).splitlines()
    assert json.loads(first) == {"result": {}}
    assert json.loads(last) == {"error": error}
    assert sink.finished


@pytest.mark.parametrize("fails", [False, True])
def test_renewals_get_one_complete_response(client: Client, fails: bool) -> None:
    found: list[Any] = client.open("/v3/lease/keepalive", '{"ID":1}{"ID":2}')
    responses = client.streams[0].responses
    responses.send(LeaseKeepAliveResponse(ID=1, TTL=5))
    assert not found
    if fails:
        responses.fail(errors.no_leader())
    else:
        responses.finish()
    first, *rest = map(json.loads, found[0].body.splitlines())
    assert (found[0].status, first) == (200, {"result": {"ID": "1", "TTL": "5"}})
    assert [one["error"]["code"] for one in rest] == ([14] if fails else [])


def test_a_stream_whose_client_is_gone(client: Client) -> None:
    waiting = client.post("/v3/election/observe")
    waiting.addErrback(lambda failure: None)
    waiting.cancel()
    assert client.streams[0].seen[-1] == "stopped"


def test_a_stream_is_held_until_its_response_begins(client: Client) -> None:
    found = client.open("/v3/watch")
    stream = client.streams[0]
    while not stream.responses.is_full:
        stream.responses.send(WatchResponse(cancel_reason="x" * 1000))
    assert len(stream.seen) == 2
    sink: Any = MemorySink()
    found[0].begin(sink)
    assert stream.seen[1:] == ["pause", "resume"]
    assert len(b"".join(sink.written)) < UNSENT_BYTES + 2000


def test_a_long_response(client: Client) -> None:
    whole = RangeResponse(header=HEADER, kvs=[PAIR] * 5, count=9)
    parts = [
        RangeResponse(kvs=[PAIR] * 2),
        RangeResponse(kvs=[PAIR] * 3),
        RangeResponse(count=9, header=HEADER),
    ]
    for pieces in (parts, []):
        closed: list[bool] = []
        given: Iterator[bytes] = (one.SerializeToString() for one in pieces)
        client.answer = LongResponse(0, given, partial(closed.append, True))
        [response] = client.open("/v3/kv/range")
        sink: Any = MemorySink()
        source = response.begin(sink)
        source.pause()
        client.clock.advance(0)
        assert not sink.written
        source.resume()
        client.clock.advance(0)
        assert sink.finished
        found = json.loads(b"".join(sink.written))
        client.answer = whole
        expected = json.loads(client.ask("/v3/kv/range")[1]) if pieces else {}
        assert found == expected
        source.stop()
        assert closed == [True]


def test_values_follow_one_another() -> None:
    assert list(values_of(b' {"a": 1}{} \n\t[2] ')) == [{"a": 1}, {}, [2]]
    assert list(values_of(b" ")) == []
    assert list(values_of(b"{}" + b" " * 100_000 + b"[]")) == [{}, []]


def test_a_body_with_very_many_values_is_refused(client: Client) -> None:
    body = '{"create_request":{"filters":[%s0]}}' % ("0," * 200_000)
    status, answer = client.ask("/v3/watch", body)
    assert status == 400 and "more than 100000 values" in str(answer)


def test_addresses_of_the_http_server() -> None:
    server = Server()
    for prefix in ("/v3", "/v3beta", "/v3alpha"):
        assert server.ask("POST", f"{prefix}/nothing", b"{}").status == 404
        assert (
            server.ask("GET", f"{prefix}/kv/range").headers["allow"] == "options, post"
        )
        assert server.ask("PUT", f"{prefix}/kv/range", b"x").status == 409
    long = b'{"key":"%s"' % (b"A" * (2 << 20))
    assert json.loads(server.ask("POST", "/v3/kv/range", long).body)["code"]
    assert server.ask("POST", "/v3/kv/range", long * 2).status == 413


def test_many_elements_become_json_in_several_turns(client: Client) -> None:
    answer = RangeResponse(header=HEADER, kvs=[PAIR] * 3 * JSON_SLICE, count=9)
    assert answer.ByteSize() > WHOLE_JSON_BYTES
    client.answer = answer
    turns: list[Deferred[None]] = []

    class ManyTurns:
        large_reads = client.gateway.turns.large_reads

        def turn(self) -> Any:
            turns.append(Deferred())
            return wait_for(turns[-1])

    client.gateway.turns = cast(Turns, ManyTurns())
    found: list[Response] = []
    client.post("/v3/kv/range").addCallback(found.append)
    for turn in turns:
        assert not found
        turn.callback(None)
    assert len(turns) >= 3
    assert found[0].body == encode(json_of(answer))


def test_a_name_that_occurs_twice_is_refused():
    with pytest.raises(ValueError, match='"compare" occurs twice'):
        list(values_of(b'{} {"compare": [{}], "compare": []}'))
