"""Transactions that create a lease, end one, or list keys."""

import json

import pytest
from twisted.internet.defer import fail

from kvdb.api.rest.handlers import transactions
from kvdb.core.database import NoSpace, OutcomeUnknown
from kvdb.core.store import leases, store_reads
from kvdb.core.store.applying.removal import PREPARED_FROM_KEYS
from kvdb.core.store.commands import Compact, EndLease, GrantLease, Put, SetAlarm
from kvdb.core.store.releases import NEWEST
from kvdb.core.store.transaction import MAX_ENDED_BYTES, MAX_ENDED_KEYS
from tests.support.local_database import Server

TAKE = {
    "if": [{"prefix": "/l/", "exists": False}],
    "create_lease": {"id": "7", "ttl": 60},
    "then": [{"put": "/l/7", "value": "", "lease": "7"}, {"list": "/l/"}],
}


@pytest.fixture
def server():
    server = Server()
    server.database.write(NEWEST)
    return server


def txn(server, body, **more):
    reply = server.ask("POST", "/_/txn", json.dumps(body).encode(), **more)
    return json.loads(reply.body) if reply.status == 200 else reply.status


def state(server):
    """The ids of the leases, and the keys."""
    page = json.loads(server.ask("GET", "/_/kv?keys_only=true&limit=1000").body)
    return set(server.database.store.leases.by_id), [one["key"] for one in page["keys"]]


def fill(server, prefix, count, value=b"", lease=0):
    for number in range(count):
        server.database.write(Put(b"%b%04d" % (prefix, number), value, lease=lease))


def test_a_retry_creates_no_second_lease(server):
    first = txn(server, TAKE, Idempotency_Key="once")
    [key] = first["results"][1]["keys"]
    assert (key["lease"], key["seconds_left"]) == ("0000000000000007", 60)
    assert txn(server, TAKE, Idempotency_Key="once") == first
    assert state(server) == ({7}, ["/l/7"])
    server.ask("DELETE", "/_/leases/7")
    assert txn(server, TAKE, Idempotency_Key="once")["revision"] == first["revision"]
    assert state(server) == (set(), [])
    other = TAKE | {"create_lease": {"id": "7", "ttl": 61}}
    assert txn(server, other, Idempotency_Key="once") == 422


def test_a_failed_condition_creates_no_lease(server):
    server.database.write(Put(b"/l/1", b""))
    assert not txn(server, TAKE)["succeeded"]
    assert txn(server, TAKE | {"else": TAKE["then"]}) == 404
    assert state(server) == (set(), ["/l/1"])


def test_a_refused_operation_creates_no_lease(server):
    assert txn(server, TAKE | {"then": TAKE["then"] * 2}) == 422
    assert state(server) == (set(), [])


def test_a_refused_creation_refuses_everything(server, monkeypatch):
    server.database.write(GrantLease(7, 60))
    server.database.write(GrantLease(8, 60))
    assert txn(server, TAKE | {"end_lease": "8"}) == 409
    monkeypatch.setattr(leases, "MAX_LEASES", 1)
    monkeypatch.setattr(leases, "RESERVED_LEASES", 2)
    assert txn(server, {"create_lease": {"id": "9", "ttl": 1}})["succeeded"]
    beyond = {"create_lease": {"id": "a", "ttl": 1}, "end_lease": "8"}
    assert txn(server, beyond) == server.ask("POST", "/_/leases", b'{"ttl": 1}').status
    assert state(server) == ({7, 8, 9}, [])


def test_an_alarm_stops_a_creation_but_no_end(server):
    txn(server, TAKE)
    server.database.write(SetAlarm(1, True))
    assert txn(server, {"create_lease": {"id": "8", "ttl": 1}}) == 507
    assert txn(server, {"end_lease": "7"})["succeeded"]
    assert state(server) == (set(), [])


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("deleted", [1, PREPARED_FROM_KEYS])
@pytest.mark.parametrize(
    ("count", "value", "revisions"),
    [
        (0, b"", 1),
        (MAX_ENDED_KEYS - 1, b"", 1),
        (MAX_ENDED_KEYS, b"", 2),
        (1, b"v" * MAX_ENDED_BYTES, 2),
    ],
    ids=["none", "most", "many", "long"],
)
def test_a_lease_ends_in_either_branch(
    server, exists, deleted, count, value, revisions
):
    txn(server, TAKE)
    fill(server, b"/a/", count, value, lease=7)
    fill(server, b"/l/", deleted - 1)
    before = server.database.store.revision
    branch = [{"delete_prefix": "/l/"}, {"list": "/a/", "limit": 1000}]
    condition = {"key": "/l/7", "exists": exists}
    body = {"if": [condition], "then": branch, "else": branch, "end_lease": "7"}
    removed, listed = txn(server, body)["results"]
    assert (removed, len(listed["keys"])) == ({"deleted": deleted}, count)
    assert state(server) == (set(), [])
    assert server.database.store.revision == before + revisions
    assert txn(server, body)["revision"] == before + revisions  # the lease is gone


@pytest.mark.parametrize(
    ("put", "left"),
    [
        ({"put": "/l/7"}, ["/l/7"]),
        ({"put": "/l/7", "keep_lease": True}, []),
        ({"put": "/new", "lease": "7"}, []),
    ],
)
def test_a_written_key_ends_with_the_lease_that_it_has_then(server, put, left):
    txn(server, TAKE)
    assert txn(server, {"then": [put | {"value": ""}], "end_lease": "7"})["succeeded"]
    assert state(server) == (set(), left)


@pytest.mark.parametrize("error", [NoSpace, OutcomeUnknown])
def test_a_committed_transaction_succeeds_if_its_lease_ends_later(
    server, monkeypatch, error
):
    txn(server, TAKE)
    fill(server, b"/a/", MAX_ENDED_KEYS, lease=7)
    write = type(server.database).write

    def refuse_parts(self, command):
        is_part = isinstance(command, EndLease)
        return fail(error("not now")) if is_part else write(self, command)

    with monkeypatch.context() as full:
        full.setattr(type(server.database), "write", refuse_parts)
        done = txn(server, {"then": [{"delete": "/l/7"}], "end_lease": "7"})
    assert done["results"] == [{"deleted": 1}]
    assert server.database.store.leases.by_id[7].is_ending


def listed(server, *before, **fields):
    result = txn(server, {"then": [*before, {"list": "/l/", **fields}]})["results"][-1]
    return [one["key"][3:] for one in result["keys"]], result["complete"]


@pytest.mark.parametrize("count", [3, 700])
def test_a_list_says_whether_it_is_complete(server, count):
    fill(server, b"/l/", count)
    names = [f"{number:04}" for number in range(count)]
    assert listed(server, limit=count) == (names, True)
    assert listed(server, limit=count - 1) == (names[:-1], False)
    changes = {"delete": "/l/0000"}, {"put": "/l/z", "value": ""}
    assert listed(server, *changes, limit=count) == ([*names[1:], "z"], True)
    assert not server.database.store.open_ranges


@pytest.mark.parametrize("nested", [2, 700])
def test_children_are_selected_before_the_limit(server, nested, monkeypatch):
    revisions = {}
    for name in "cadb":
        put = {"then": [{"put": f"/l/{name}", "value": ""}]}
        revisions[name] = txn(server, put)["revision"]
        fill(server, f"/l/{name}/".encode(), nested)
    assert listed(server, children="oldest", limit=2) == (["c", "a"], False)
    assert listed(server, children="newest", limit=4) == (list("bdac"), True)
    ahead = {"children": "newest", "limit": 2, "max_create_revision": revisions["d"]}
    assert listed(server, **ahead) == (["d", "a"], False)
    assert listed(server, {"delete": "/l/a"}, **ahead) == (["d", "c"], True)
    monkeypatch.setattr(transactions, "MAX_READ_BYTES", 1)
    assert listed(server, **ahead) == (["d"], False)


def test_a_list_that_cannot_be_read_refuses_nothing(server, monkeypatch):
    first = txn(server, TAKE, Idempotency_Key="once")
    fill(server, b"/l/", 700, b"value")
    monkeypatch.setattr(transactions, "MAX_READ_BYTES", 1)
    assert listed(server) == (["0000"], False)
    monkeypatch.setattr(store_reads, "MAX_OPEN_RANGES", 0)
    assert listed(server, {"put": "/k", "value": ""}) == ([], False)
    server.database.write(Compact(server.database.store.revision))
    first["results"][1] = {"keys": [], "complete": False}
    assert txn(server, TAKE, Idempotency_Key="once") == first


@pytest.mark.parametrize(
    "body",
    [
        {"then": [{"list": "/l/", "children": ["oldest"]}]},
        {"then": [{"list": "/l/", "max_create_revision": 5}]},
        {"then": [{"list": "/l/", "children": "newest", "max_create_revision": "5"}]},
        {"create_lease": {"ttl": 1}},
        {"create_lease": {"id": "0", "ttl": 1}},
        {"create_lease": {"id": "7", "ttl": 0}},
        {"create_lease": {"id": "7", "ttl": True}},
        {"create_lease": None},
        {"end_lease": 7},
        {"end_lease": "0"},
        TAKE | {"end_lease": "07"},
        {"then": [{"list": "/", "limit": 0}]},
        {"then": [{"list": "/", "keys_only": 1}]},
        {"then": [{"list": None}]},
    ],
)
def test_bad_input_changes_nothing(server, body):
    assert (txn(server, body), state(server)) == (400, (set(), []))
