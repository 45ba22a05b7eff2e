"""The body of a refused request is freed with its response."""

import gc
import json
import tracemalloc

import pytest
from twisted.internet.defer import Deferred

from kvdb.core.database import NoSpace
from tests.support.local_database import Conversation, Server

VALUE = b"a" * (256 << 10)
TEXT = VALUE.decode()
REQUESTS = {
    "plain": (b"PUT /k", b"", VALUE),
    "condition": (b"PUT /k", b'If-Match: "9"\r\n', VALUE),
    "lease": (b"PUT /k?lease=1", b"", VALUE),
    "continued": (b"PUT /k?lease=1", b"Expect: 100-continue\r\n", VALUE),
    "no JSON": (b"POST /_/txn", b"", VALUE),
    "transaction": (
        b"POST /_/txn",
        b"",
        json.dumps({"then": [{"put": "/k", "value": TEXT, "lease": "1"}]}).encode(),
    ),
    "etcd": (
        b"POST /v3/kv/put",
        b"",
        json.dumps({"key": "aw==", "value": TEXT, "lease": 1}).encode(),
    ),
    "no JSON for etcd": (b"POST /v3/kv/put", b"", VALUE),
}


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize("name", REQUESTS)
def test_without_the_garbage_collector(name, is_full):
    line, header, body = REQUESTS[name]
    head = b"%s HTTP/1.1\r\nHost: n\r\n%sContent-Length: %d\r\n\r\n"
    server = Server()
    site = server.site()

    def refuse(command, caller, deadline=None):
        try:
            raise NoSpace("full")
        except NoSpace as error:
            caller.errback(error)

    def write(command):
        done = Deferred()
        refuse(command, done)
        return done

    if is_full or name == "plain":
        server.database.write_for, server.database.write = refuse, write
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(10):
            talk = Conversation(site)
            talk.say(head % (line, header, len(body)))
            talk.transport.clear()
            talk.say(body)
            server.clock.advance(0)
            assert talk.replies()[-1].status >= 400
            talk.hang_up()
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert held < 5 * len(VALUE)
