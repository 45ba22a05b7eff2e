"""Reads of many keys over HTTP, from a disk on which each record takes virtual time."""

from functools import partial

import pytest

from kvdb.common.lanes import time_limit
from kvdb.core.store.commands import Delete, Put
from kvdb.core.store.engine.memory import MemoryView
from tests.common.herds import COST, MOST, turn
from tests.support.local_database import Server

KEYS = 200


def filled_server():
    server = Server()
    server.database.store.count_keys()
    for number in range(KEYS):
        server.database.write(Put(b"/%d/%02d" % divmod(number, 70), bytes(5000)))
    return server


@pytest.mark.parametrize(
    "target",
    [
        "/_/kv?prefix=/1/",
        "/_/kv?prefix=/1/&keys_only=true&limit=50",
        "/_/kv?prefix=/1/&count_only=true",
        "/_/kv?prefix=/1/&reverse=true&limit=3",
        "/_/kv?prefix=/&delimiter=/",
        "/_/usage?prefix=/1/",
    ],
)
def test_a_read_of_many_keys_pauses_and_shows_one_revision(target, monkeypatch):
    """
    A list or a count that waits for the disk pauses for other requests, and still shows
    one revision.
    """
    expected = filled_server().ask("GET", target)
    server, scan = filled_server(), MemoryView.scan
    clock, database = server.clock, server.database
    database.store.time_limit = partial(time_limit, clock)

    def slow_scan(*args):
        for pair in scan(*args):
            clock.rightNow += COST
            yield pair

    monkeypatch.setattr(MemoryView, "scan", slow_scan)
    talk, began = server.connect(), clock.seconds()
    talk.say(b"GET %b HTTP/1.1\r\nHost: n\r\n\r\n" % target.encode())
    for number in range(2 * KEYS):
        assert clock.seconds() - began <= MOST * COST
        database.write(Delete(b"/1/%02d" % (number * 23 % 70)))
        began = clock.seconds()
        turn(clock)
    [reply] = talk.replies()
    assert (reply.status, reply.body) == (200, expected.body)
    assert not database.store.open_ranges
