"""Reading from a server of etcd's API whose responses are scripted."""

from __future__ import annotations

import json
from base64 import b64encode
from typing import Any

import pytest
from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.client.errors import (
    ClientError,
    Compacted,
    NotTrusted,
    Refused,
    Unavailable,
    UnexpectedResponse,
)
from kvdb.client.network.transport import HTTPRequest, HTTPResponse, NoResponse, TooLong
from kvdb.tools.transfer.etcd_source import ATTEMPTS, EtcdSource
from kvdb.tools.transfer.key_source import SourceKey, SourcePage

URL = "http://etcd.test:2379"
KEY, VALUE = b64encode(b"k").decode(), b64encode(b"v").decode()
PAGE = {"header": {"revision": "7"}, "kvs": [{"key": KEY, "value": VALUE}]}
READ = [SourcePage(7, 0, [SourceKey(b"k", b"v", False)])]


@define
class Script:
    """A transport that gives these responses, and keeps the requests."""

    answers: list[Any]
    requests: list[HTTPRequest] = field(factory=list)

    async def ask(self, endpoint: str, request: HTTPRequest, _: float) -> HTTPResponse:
        assert endpoint == URL
        self.requests.append(request)
        found = self.answers.pop(0)
        if isinstance(found, Exception):
            raise found
        status, content = found
        return HTTPResponse(URL, status, {}, json.dumps(content).encode())

    def fields(self, name: str) -> list[Any]:
        """A field of each request."""
        return [json.loads(one.body)[name] for one in self.requests]


def read(script: Script, prefix: bytes = b"", **more: Any) -> list[SourcePage]:
    clock = Clock()
    transport: Any = script
    source = EtcdSource(clock, URL, transport, **more)

    async def pages() -> list[SourcePage]:
        return [page async for page in source.pages(prefix)]

    results: list[Any] = []
    Deferred.fromCoroutine(pages()).addBoth(results.append)
    while not results:
        [call] = clock.getDelayedCalls()
        clock.advance(call.getTime() - clock.seconds())
    [result] = results
    if not isinstance(result, list):
        result.raiseException()
    assert not script.answers
    found: list[SourcePage] = result
    return found


@pytest.mark.parametrize("before", [0, 1, 2])
def test_the_gateway_of_each_release(before: int) -> None:
    script = Script([(404, "Not Found")] * before + [(200, {**PAGE, "more": True})])
    script.answers.append((200, {"header": {"revision": "9"}}))
    assert read(script) == [*READ, SourcePage(7, 0, [])]
    last, after = script.requests[-2:]
    address = ("/v3", "/v3beta", "/v3alpha")[before]
    assert last.target == after.target == address + "/kv/range"
    assert script.fields("revision")[-2:] == [0, 7]
    assert script.fields("key")[-1] == b64encode(b"k\0").decode()


def test_ranges_of_prefixes() -> None:
    for prefix, low, high in ((b"", b"\0", b"\0"), (b"a", b"a", b"b")):
        script = Script([(200, PAGE)])
        read(script, prefix)
        assert script.fields("key") == [b64encode(low).decode()]
        assert script.fields("range_end") == [b64encode(high).decode()]


def test_a_page_that_is_too_long_is_read_in_parts() -> None:
    too_long = (429, {"code": 8, "message": "received message larger than max"})
    script = Script([TooLong("too long", True), too_long, (200, PAGE)])
    assert read(script) == READ
    assert script.fields("limit") == [100, 10, 1]
    with pytest.raises(UnexpectedResponse, match="larger than max"):
        read(Script([too_long] * 3))


def test_requests_without_a_response_are_repeated() -> None:
    lost = NoResponse("connection lost", True)
    assert read(Script([lost, (503, {}), (200, PAGE)])) == READ
    with pytest.raises(Unavailable, match="connection lost"):
        read(Script([lost] * ATTEMPTS))
    with pytest.raises(NotTrusted):
        read(Script([NoResponse("its certificate is not trusted", False, True)]))


def test_a_token_is_renewed() -> None:
    first, second = ((200, {"token": token}) for token in ("one", "two"))
    expired = 401, {"code": 16, "message": "etcdserver: invalid auth token"}
    script = Script([first, expired, second, (200, PAGE)])
    assert read(script, user="ann", password="apple") == READ
    shown = [request.headers.get("Authorization") for request in script.requests]
    assert shown == [None, "one", None, "two"]


def test_a_password_where_none_is_required() -> None:
    off = 400, {"code": 9, "message": "etcdserver: authentication is not enabled"}
    assert read(Script([off, (200, PAGE)]), user="ann", password="apple") == READ


@pytest.mark.parametrize(
    ("status", "content", "kind", "text"),
    [
        (400, {"code": 11, "error": "mvcc: compacted"}, Compacted, "mvcc: compacted"),
        (403, {"code": 7, "message": "permission denied"}, Refused, "permission"),
        (400, {"code": 3, "message": "user name is empty"}, Refused, "user name"),
        (418, ["x"], Refused, "status 418"),
        (200, ["x"], UnexpectedResponse, "not one of etcd"),
        (200, {"kvs": []}, UnexpectedResponse, "not one of etcd"),
        (200, {**PAGE, "kvs": [{"key": "?"}]}, UnexpectedResponse, "not one of etcd"),
        (200, {**PAGE, "kvs": [], "more": True}, UnexpectedResponse, "before this"),
    ],
)
def test_errors(status: int, content: Any, kind: type[ClientError], text: str) -> None:
    with pytest.raises(kind, match=text):
        read(Script([(status, content)]))


def test_a_server_without_a_gateway() -> None:
    with pytest.raises(UnexpectedResponse, match="there is no JSON gateway"):
        read(Script([(404, {})] * 3))
