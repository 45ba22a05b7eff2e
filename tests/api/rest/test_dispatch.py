"""Requests that wait in the dispatcher, and what they leave behind."""

import gc
from base64 import b64encode

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from kvdb.api.http.request import ApiRequest
from kvdb.api.rest.context import RestSettings
from kvdb.core.access.guard import Guard
from kvdb.core.store.commands import Put
from tests.support.accounts import enable_accounts
from tests.support.local_database import Server


def requests_in_memory():
    return sum(type(one) is ApiRequest for one in gc.get_objects())


@pytest.mark.parametrize("has_fast_path", [True, False])
def test_requests_are_freed_without_the_garbage_collector(has_fast_path):
    clock = Clock()
    guard = Guard(None, clock, maybeDeferred, bytes, revoked=lambda _: None)
    server = Server(RestSettings(has_fast_path=has_fast_path), clock, guard)
    gc.disable()
    try:
        before = requests_in_memory()
        assert server.ask("PUT", "/k", b"v").status == 204
        assert server.ask("GET", "/k").status == 200
        assert server.ask("GET", "/none").status == 404
        assert server.ask("GET", "/k", If_Match="x").status >= 400
        assert server.ask("POST", "/v3/kv/range", b'{"key": "YQ=="}').status == 200
        assert requests_in_memory() == before
    finally:
        gc.enable()


@pytest.mark.parametrize("target", [b"/k?", b"/_/kv?prefix=/&"])
def test_a_postponed_stale_read_is_prepared_when_it_reads(target):
    """Otherwise it could show a state that a restart would take back."""
    server = Server()
    talk, prepared = server.connect(), []
    server.database.begin_stale_read = lambda: prepared.append(True)
    turns = talk.protocol.site.turns
    turns.shorten(0)
    turns.reads.shorten(0)
    talk.say(b"GET %bconsistency=stale HTTP/1.1\r\nHost: n\r\n\r\n" % target)
    assert talk.replies() == []
    prepared.clear()
    server.clock.advance(0)
    assert len(talk.replies()) == 1
    assert prepared


def test_a_read_whose_body_is_late_sees_the_writes_before_the_body():
    """The barrier of the access check has preceded them, so another one is needed."""
    clock = Clock()
    guard = Guard(None, clock, maybeDeferred, bytes, revoked=lambda _: None)
    server = Server(clock=clock, guard=guard)
    enable_accounts(server.database, {})
    talk, body = server.connect(), b'{"then": [{"get": "/k"}]}'
    talk.say(
        b"POST /_/txn HTTP/1.1\r\nHost: n\r\nAuthorization: Basic %b\r\n"
        b"Expect: 100-continue\r\nContent-Length: %d\r\n\r\n"
        % (b64encode(b"root:root"), len(body))
    )
    clock.advance(0)
    assert server.database.barriers == 1
    assert talk.transport.value().startswith(b"HTTP/1.1 100")
    talk.transport.clear()
    server.database.hold = True  # this member has yet to apply the write below
    talk.say(body)
    clock.advance(0)
    assert talk.replies() == []
    server.database.hold = False
    server.database.write(Put(b"/k", b"committed"))
    server.database.held.pop().callback(None)
    clock.advance(0)
    [reply] = talk.replies()
    assert b"committed" in reply.body
