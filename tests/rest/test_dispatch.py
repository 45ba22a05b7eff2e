"""What a request leaves behind once the dispatcher has served it."""

import gc

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from kvdb.access.guard import Guard
from kvdb.http.request import ApiRequest
from kvdb.rest.context import RestSettings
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
