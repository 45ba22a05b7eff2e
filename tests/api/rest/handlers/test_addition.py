"""`POST /_/add`, and the leases of keys in reads, writes and the history."""

import json

import pytest

from kvdb.core.store import leases
from kvdb.core.store.applying.removal import PREPARED_FROM_KEYS
from kvdb.core.store.commands import Compact, EndLease, GrantLease, Put, SetAlarm
from kvdb.core.store.releases import NEWEST
from kvdb.core.store.transaction import MAX_CHANGED_KEYS
from tests.support.local_database import Server

MOST = 2**63 - 1


@pytest.fixture
def server():
    server = Server()
    server.database.write(NEWEST)
    return server


def add(server, query="", **more):
    reply = server.ask("POST", "/_/add?key=/n" + query, **more)
    return int(reply.body) if reply.status == 200 else reply.status


def record(server):
    return server.database.store.get(b"/n")


def test_a_missing_key_counts_as_zero(server):
    assert [add(server), add(server, "&amount=-5"), add(server, "&amount=0")] == [
        1,
        -4,
        -4,
    ]
    assert (record(server).value, record(server).version) == (b"-4", 3)


@pytest.mark.parametrize(
    ("value", "amount", "wanted"),
    [
        (b" +007\r\n", 1, 8),
        (b"9" * 19, -MOST, 10**19 - 1 - MOST),
        (b"%d" % (MOST - 1), 1, MOST),
        (b"%d" % (1 - MOST), -1, -MOST),
        (b"%d" % MOST, 1, None),
        (b"%d" % -MOST, -1, None),
        *((text, 1, None) for text in (b"", b"-", b"1.0", b"1_0", b"- 1", b"0" * 20)),
        ("\N{ARABIC-INDIC DIGIT ONE}".encode(), 1, None),
    ],
)
def test_values_and_sums(server, value, amount, wanted):
    server.database.write(Put(b"/n", value))
    reply = server.ask("POST", f"/_/add?key=/n&amount={amount}")
    stored = value if wanted is None else b"%d" % wanted
    assert (reply.status, record(server).value) == (
        422 if wanted is None else 200,
        stored,
    )
    assert wanted is None or reply.body == stored


@pytest.mark.parametrize(
    "query",
    ["&amount=", "&amount=x", f"&amount={MOST + 1}", "&ttl=0", "&key=/m", "&by=1"],
)
def test_an_invalid_request_changes_nothing(server, query):
    assert add(server, query) == 400 and record(server) is None


def test_a_body_is_not_taken_for_nothing(server):
    assert add(server, body=b"5") == 400


def test_a_ttl_applies_only_to_a_new_key(server):
    assert add(server, "&ttl=60") == 1
    lease = record(server).lease
    assert [add(server, "&ttl=5"), add(server)] == [2, 3]
    assert record(server).lease == lease
    assert [one.ttl for one in server.database.store.leases.by_id.values()] == [60]
    server.database.write(Put(b"/n", b"9"))
    assert (add(server, "&ttl=5"), record(server).lease) == (10, 0)


def test_a_retry_gets_the_first_sum_also_after_a_compaction(server):
    assert add(server, "&amount=-3&ttl=9", Idempotency_Key="once") == -3
    assert add(server, "&amount=10") == 7
    server.database.write(Compact(server.database.store.revision))
    assert add(server, "&amount=-3&ttl=9", Idempotency_Key="once") == -3
    assert add(server, "&amount=4&ttl=9", Idempotency_Key="once") == 422
    assert record(server).value == b"7"


def test_an_alarm_refuses_an_addition(server):
    server.database.write(SetAlarm(0, True))
    assert add(server) == 507


def test_keys_with_a_ttl_leave_a_reserve_of_leases(server, monkeypatch):
    monkeypatch.setattr(leases, "MAX_LEASES", 1)
    monkeypatch.setattr(leases, "RESERVED_LEASES", 1)
    assert server.ask("PUT", "/a?ttl=9").status == 204
    assert (server.ask("PUT", "/b?ttl=9").status, add(server, "&ttl=9")) == (422, 422)
    assert record(server) is None
    grants = [server.ask("POST", "/_/leases", b'{"ttl": 9}').status for _ in range(2)]
    assert grants == [201, 422]


def test_a_put_keeps_the_lease_and_reads_show_it(server):
    assert server.ask("PUT", "/n?keep_lease=true").status == 404
    lease = server.ask("PUT", "/n?ttl=60", b"a").headers["x-kvdb-lease"]
    tag = server.ask("PUT", "/n?keep_lease=true", b"b").headers["etag"]
    for wanted, status in (
        ('"1"', 412),
        ('"0"', 412),
        ('"x"', 412),
        (tag, 204),
        ("*", 204),
    ):
        reply = server.ask("PUT", "/n?keep_lease=true", b"c", If_Match=wanted)
        assert reply.status == status and (
            status == 204 or reply.headers["etag"] == tag
        )
    steps = [{"put": "/n", "value": "d", "keep_lease": True}, {"get": "/n"}]
    done = json.loads(
        server.ask("POST", "/_/txn", json.dumps({"then": steps}).encode()).body
    )
    [listed] = json.loads(server.ask("GET", "/_/kv?prefix=/n").body)["keys"]
    assert listed == done["results"][1]
    assert (listed["value"], listed["lease"], listed["seconds_left"]) == (
        "d",
        lease,
        60,
    )
    headers = server.ask("GET", "/n").headers
    assert (headers["x-kvdb-lease"], headers["x-kvdb-seconds-left"]) == (
        lease,
        "60.000",
    )
    again = server.ask("GET", "/n", If_None_Match=headers["etag"])
    assert again.status == 304
    for name in ("x-kvdb-lease", "x-kvdb-seconds-left", "cache-control"):
        assert again.headers[name] == headers[name]
    server.ask("PUT", "/n", b"e")
    assert not any("kvdb" in name for name in server.ask("GET", "/n").headers)


def marks(server, keys):
    pages = (server.ask("GET", f"/_/history?key={key.decode()}").body for key in keys)
    return {json.loads(page)["changes"][0].get("expired", False) for page in pages}


@pytest.mark.parametrize("count", [1, PREPARED_FROM_KEYS, MAX_CHANGED_KEYS + 1])
@pytest.mark.parametrize("has_expired", [True, False])
def test_the_mark_follows_how_the_end_of_a_lease_began(server, count, has_expired):
    database = server.database
    database.write(GrantLease(7, 60))
    keys = [b"/%04d" % number for number in range(count)]
    for key in keys:
        database.write(Put(key, b"", lease=7))
    index, start = database.store.leases.by_id[7].renewed_index, database.store.revision
    database.write(EndLease(7, index if has_expired else 0, is_short_of_space=True))
    # The leader continues a revocation, or a client revokes what is expiring.
    database.store.leases = database.store._keys.leases = leases.LeaseTable.load(
        database.store.engine
    )
    database.write(EndLease(7, 0 if has_expired else index))
    assert marks(server, [keys[0], keys[-1]]) == {has_expired}
    watch = server.connect()
    watch.say(b"GET /_/watch?prefix=/&since=%d HTTP/1.1\r\nHost: h\r\n\r\n" % start)
    for _ in range(200):
        server.clock.advance(0.001)
    events = watch.transport.value()
    watch.hang_up()
    assert events.count(b"event: delete") == count
    assert events.count(b'"expired": true') == (count if has_expired else 0)


def test_there_is_no_mark_until_all_members_know_it():
    server = Server()
    database = server.database
    database.store.format_version = 6
    database.write(Put(b"/k", b"", lease=7, ttl=60))
    database.write(EndLease(7, database.store.leases.by_id[7].renewed_index))
    assert marks(server, [b"/k"]) == {False}
