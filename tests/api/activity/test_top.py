"""`GET /_/top`."""

from __future__ import annotations

import pytest

from kvdb.api.activity import traffic
from kvdb.api.activity.traffic import TOP_IDLE_SECONDS, Table, busiest, prefix_of
from kvdb.common.key_range import ALL_KEYS, KeyRange, one_key, with_prefix
from tests.api.activity.observed import APIS, Observed, basic


def counts(top, name="prefixes", by="prefix"):
    return {row[by]: (row["reads"], row["writes"]) for row in top[name]}


@pytest.mark.parametrize("api", APIS)
def test_every_api_is_counted_once_someone_has_asked(api):
    server = Observed(audit=False)
    server.put(api, "/early/1")
    first = server.top()
    assert (first["seconds"], first["prefixes"], first["clients"]) == (0, [], [])
    server.put(api, "/b/1")
    server.put(api, "/a/x/1", bytes(1000))
    server.get(api, "/a/x/1")
    server.get(api, "/a/missing")
    top = server.top()
    assert list(counts(top).items()) == [("/a/", (2, 1)), ("/b/", (0, 1))]
    assert 2000 <= top["prefixes"][0]["bytes"] < 3000
    assert sum(row["writes"] for row in top["clients"]) == 2
    assert not top["approximate"]
    assert list(counts(server.top("?limit=1"))) == ["/a/"]


def test_old_requests_leave_the_window():
    server = Observed()
    server.top()
    server.put("fast", "/a/1")
    server.clock.advance(15)
    server.put("fast", "/b/1")
    assert counts(server.top()).keys() == {"/a/", "/b/"}
    server.clock.advance(10)
    assert counts(server.top()).keys() == {"/b/"}
    server.clock.advance(30)
    top = server.top()
    assert top["prefixes"] == [] and 10 <= top["seconds"] <= 20


def test_counting_stops_when_nobody_asks():
    server = Observed(audit=False)
    activity = server.site.calls.ledger.actions.activity
    assert not activity.is_observed
    server.top()
    assert activity.is_observed
    server.clock.advance(TOP_IDLE_SECONDS + 1)
    server.put("fast", "/a/1")
    assert not activity.is_observed
    assert server.top()["seconds"] == 0


def test_a_user_sees_only_its_own_prefixes_clients_and_watchers():
    server = Observed(accounts=True)
    root, alice = basic("root"), basic("alice")
    server.top(login=root)
    for login, prefix in ((root, "/hidden/"), (alice, "/a/")):
        watch = server.send(f"GET /_/watch?prefix={prefix}", authorization=login)
        watch.protocol.pauseProducing()
        server.put("grpc", prefix + "1", login=login)
    server.put("slow", "/denied/1", login=alice)
    everything = server.top(login=root)
    assert counts(everything).keys() == {"/a/", "/hidden/"}
    assert counts(everything, "clients", "user").keys() == {"root", "alice"}
    assert [
        (one["user"], one["prefix"], one["behind"], one["paused"])
        for one in everything["watchers"]
    ] == [("root", "/hidden/", 2, True), ("alice", "/a/", 1, True)]
    own = server.top(login=alice)
    assert everything["all_clients"] and not own["all_clients"]
    assert counts(own).keys() == {"/a/"}
    assert {one["user"] for one in own["clients"] + own["watchers"]} == {"alice"}
    assert {one["user"] for one in everything["watch_holders"]} == {"root", "alice"}
    assert [(one["user"], one["watches"]) for one in own["watch_holders"]] == [
        ("alice", 1)
    ]
    assert server.send("GET /_/top").replies()[0].status == 401


@pytest.mark.parametrize("query", ["depth=0", "depth=5", "limit=101", "other=1"])
def test_invalid_parameters(query):
    assert Observed().send(f"GET /_/top?{query}").replies()[0].status == 400


def test_a_table_is_bounded_and_keeps_a_busy_row_that_came_late():
    table = Table()
    for number in range(20_000):
        table.add(number, False, 1)
        if number >= 10_000 and number % 100 == 0:
            table.add("busy", True, 1)
        assert len(table.rows) <= traffic.MAX_TOP_ROWS
    [(name, row), *_] = busiest([table])
    assert (name, row.writes, table.has_overflowed) == ("busy", 100, True)


@pytest.mark.parametrize(
    ("keys", "depth", "prefix"),
    [
        (b"/a/b/c", 1, b"/a/"),
        (b"/a/b/c", 4, b"/a/b/"),
        (b"a/b/c", 1, b"a/"),
        (b"/a", 1, b"/"),
        (b"a", 1, b""),
        (b"/" + b"x" * 300 + b"/1", 1, b"/"),
        (one_key(b"/a/b"), 2, b"/a/"),
        (with_prefix(b"/a/"), 2, b"/a/"),
        (KeyRange(b"/a/b/1", b"/a/c/1"), 2, b"/a/"),
        (KeyRange(b"/a/b", None), 2, b""),
        (ALL_KEYS, 1, b""),
    ],
)
def test_prefixes(keys, depth, prefix):
    assert prefix_of(keys, depth) == prefix
