"""What the audit log records for the requests of every API, and what it never does."""

from __future__ import annotations

import base64
import json
import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvdb.api.activity.action import PUT, Action, Kind, Result
from kvdb.api.activity.audit import AuditLog
from kvdb.api.etcd.actions import METHOD_OPERATIONS
from kvdb.api.etcd.messages import METHODS
from kvdb.api.etcd.transports.gateway import PATHS
from kvdb.api.rest.actions import ENDPOINT_OPERATIONS, operation_of
from kvdb.api.rest.endpoints import ENDPOINTS
from kvdb.common.key_range import KeyRange
from kvdb.core.database import NoLeader, OutcomeUnknown
from kvdb.core.store.commands import Outcome, OutcomeStatus
from tests.api.activity.observed import APIS, NOW, Observed, basic
from tests.api.etcd.streams import call
from tests.api.rest.addresses import address
from tests.support.access_files import cheap

ETCD_APIS = ("grpc", "gateway")
ROOT, ALICE = basic("root"), basic("alice")
SECRET = "hunter2secret"


def only(server, *fields):
    [record] = server.records()
    return tuple(record.get(name) for name in fields)


@pytest.fixture
def secured():
    """A server on which both users have logged in, so that no secret is checked."""
    server = Observed(accounts=True)
    for login in (ROOT, ALICE):
        server.send("GET /_/whoami", authorization=login)
    assert server.records() == []
    return server


# Nothing is forgotten.


def test_the_tables_name_every_method_and_every_endpoint_that_writes():
    assert METHOD_OPERATIONS.keys() == METHODS.keys()
    rows = {(row.method, row.path) for row in ENDPOINTS}
    writes = {row for row in rows if row[0] != "GET"}
    assert writes <= ENDPOINT_OPERATIONS.keys() <= rows


@pytest.mark.parametrize("row", ENDPOINTS, ids=lambda row: f"{row.method} {row.path}")
def test_a_refusal_at_every_endpoint_is_recorded(row):
    server = Observed()
    server.send(f"{row.method} {address(row)}", expect="nonsense")
    is_probe = operation_of(row).kind is Kind.PROBE
    assert [one["outcome"] for one in server.records()] == ["refused"] * (not is_probe)


@pytest.mark.parametrize("name", METHODS)
def test_a_refusal_of_every_grpc_method_is_recorded(name):
    server, method = Observed(accounts=True), METHODS[name]
    fields = {"key": b"k"} if "key" in method.request.DESCRIPTOR.fields_by_name else {}
    if name == "etcdserverpb.Watch/Watch":
        fields = {"create_request": {"key": b"k"}}
    request = method.request(**fields)
    made = call(server.site.calls.begin, name, token="invalid").say(request)
    server.run()
    is_served = name.startswith("grpc.health") or name.endswith("AuthStatus")
    assert is_served or not made.stream.ended or made.stream.status
    expected = [] if is_served else [METHOD_OPERATIONS[name].name]
    if name.endswith("/Alarm"):
        expected = ["alarms"]
    if name.endswith("/Downgrade"):  # which is not implemented
        expected = ["unknown"]
    assert [one["operation"] for one in server.records()] == expected


@pytest.mark.parametrize("path", PATHS)
def test_a_refusal_at_every_path_of_the_gateway_is_recorded(path):
    server = Observed()
    server.send(f"POST /v3/{path}", b"{")
    operation = METHOD_OPERATIONS[PATHS[path].name].name
    assert only(server, "api", "operation", "outcome") == (
        "gateway",
        operation,
        "refused",
    )


# Outcomes.


@pytest.mark.parametrize("api", APIS)
def test_a_write_is_recorded_and_a_read_is_not(secured, api):
    secured.put(api, "/a/1", login=ALICE)
    secured.get(api, "/a/1", ALICE)
    secured.get(api, "/a/missing", ALICE)
    is_http = api in ("fast", "slow")
    assert secured.records() == [
        {
            "time": "2026-09-21T14:13:20.250Z",
            "user": "alice",
            "address": "192.0.2.1" if api == "grpc" else "192.168.1.1",
            "api": "http" if is_http else api,
            "operation": "put",
            "keys": [{"key": "/a/1"}],
            "revision": secured.database.store.get(b"/a/1").mod_revision,
            "outcome": "ok",
            "status": 204 if is_http else "OK",
        }
    ]


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("operation", ["put", "get"])
def test_denials(secured, api, operation):
    for login, user, claimed in [
        (ALICE, "alice", None),
        (None, None, None),
        (basic("alice", "wrong"), None, "alice"),
    ]:
        getattr(secured, operation)(api, "/b/1", login=login)
        fields = ("operation", "keys", "outcome", "user", "claimed_user", "revision")
        expected = (operation, [{"key": "/b/1"}], "denied", user, claimed, None)
        assert only(secured, *fields) == expected


@pytest.mark.parametrize("api", APIS)
def test_refusals_and_unknown_outcomes(api):
    server = Observed(max_value_bytes=10, max_request_bytes=10)
    server.put(api, "/k", bytes(11))
    assert only(server, "operation", "outcome") == ("put", "refused")
    server.database.failure = NoLeader("no leader")
    server.put(api, "/k")
    server.get(api, "/k")
    assert [one["outcome"] for one in server.records()] == ["refused", "refused"]
    server.database.failure = OutcomeUnknown("no answer")
    server.put(api, "/k")
    assert only(server, "outcome", "revision") == ("unknown", None)


@pytest.mark.parametrize("api", APIS)
def test_a_client_that_hangs_up(api):
    server = Observed()
    server.database.hold = True
    server.put(api, "/k")()
    [held] = server.database.held
    if not held.called:
        held.callback(Outcome(OutcomeStatus.DONE, 2))
    # Only the HTTP API goes on waiting for the outcome.
    outcome = "ok" if api in ("fast", "slow") else "unknown"
    fields = ("keys", "outcome", "hung_up", "status")
    assert only(server, *fields) == ([{"key": "/k"}], outcome, True, None)


def test_the_changes_of_the_http_api():
    server, lease, url = Observed(), "00000000000000ab", "http://h:2"
    put = {"put": "/a/1", "value": "v"}
    absent = [{"key": "/a/1", "version": 0}]
    steps = [
        ("POST /_/leases", {"ttl": 9, "id": "ab"}, "lease.grant", {"lease": lease}),
        ("POST /_/txn", {"if": absent, "then": [put]}, "txn", {"revision": 2}),
        ("POST /_/txn", {"if": absent, "then": [put]}, "txn", {"outcome": "unchanged"}),
        ("DELETE /_/kv?prefix=/a/", b"", "delete", {"deleted": 1, "revision": 3}),
        ("DELETE /_/kv?prefix=/a/", b"", "delete", {"outcome": "unchanged"}),
        ("DELETE /a/1", b"", "delete", {"outcome": "unchanged"}),
        ("DELETE /_/leases/ab", b"", "lease.revoke", {"lease": lease}),
        ("POST /_/compact", {"revision": 2}, "compact", {"compact_revision": 2}),
        ("POST /_/members", {"id": 2, "url": url}, "member.add", {"member": 2}),
        ("POST /3", url.encode(), "member.add", {"member": 3}),
        ("POST /_/members/1/promote", b"", "member.promote", {"member": 1}),
        ("PUT /_/members/2", {"url": url}, "member.update", {"url": url}),
        ("DELETE /_/members/2", b"", "member.remove", {"member": 2}),
        ("POST /_/leader", b"", "leader.transfer", {"member": 2}),
        ("GET /_/snapshot", b"", "snapshot", {}),
        ("GET /_/nothing", b"", "unknown", {"outcome": "refused"}),
    ]
    for target, body, operation, fields in steps:
        server.send(target, body).hang_up()
        [record] = server.records()
        expected = {"operation": operation, "outcome": "ok", **fields}
        assert {name: record.get(name) for name in expected} == expected, target


@pytest.mark.parametrize("api", ETCD_APIS)
def test_the_changes_of_etcds_api(secured, api):
    def put(key):
        return {"request_put": {"key": key}}

    nested = {"request_txn": {"success": [put(b"in")], "failure": [put(b"no")]}}
    perm = {"key": b"/p/", "range_end": b"/p0", "permType": 1}
    steps = [
        ("LeaseGrant", {"ID": 10, "TTL": 60}, {"lease": "000000000000000a"}),
        (
            "Txn",
            {"success": [put(b"yes"), nested], "failure": [put(b"no")]},
            {"keys": [{"key": "yes"}, {"key": "in"}], "succeeded": True},
        ),
        ("Txn", {"failure": [put(b"no")]}, {"outcome": "unchanged"}),
        (
            "DeleteRange",
            {"key": b"a", "range_end": b"z"},
            {"keys": [{"start": "a", "end": "z"}], "deleted": 2},
        ),
        ("Lock", {"name": b"l", "lease": 10}, {"keys": [{"key": "l/a"}]}),
        ("Unlock", {"key": b"l/a"}, {"keys": [{"key": "l/a"}]}),
        ("Campaign", {"name": b"e", "lease": 10}, {"keys": [{"key": "e/a"}]}),
        ("LeaseRevoke", {"ID": 10}, {"lease": "000000000000000a"}),
        ("Compact", {"revision": 2}, {"compact_revision": 2}),
        ("RoleAdd", {"name": "r"}, {"role": "r"}),
        (
            "RoleGrantPermission",
            {"name": "r", "perm": perm},
            {"keys": [{"prefix": "/p/"}], "permission": "write"},
        ),
        ("UserGrantRole", {"user": "alice", "role": "r"}, {"target_user": "alice"}),
        ("UserDelete", {"name": "alice"}, {"target_user": "alice"}),
        ("AuthDisable", {}, {"operation": "auth.disable"}),
    ]
    for name, request, fields in steps:
        secured.etcd(api, name, ROOT, **request)
        [record] = secured.records()
        expected = {"user": "root", "outcome": "ok", **fields}
        assert {one: record.get(one) for one in expected} == expected, name


@pytest.mark.parametrize("api", ETCD_APIS)
def test_a_lock_has_the_revision_of_its_own_write(api):
    server = Observed()
    for lease in (10, 11):
        server.etcd(api, "LeaseGrant", ID=lease, TTL=60)
        server.etcd(api, "Lock", name=b"l", lease=lease)
    server.put(api, "/other")
    for _ in range(2):
        server.etcd(api, "Unlock", key=b"l/a")
    found = [
        (one["operation"], one["keys"][0]["key"], one["revision"], one["outcome"])
        for one in server.records()
        if one["operation"] in ("lock", "unlock")
    ]
    assert set(found) == {
        ("lock", "l/a", 2, "ok"),
        ("lock", "l/b", 3, "ok"),
        ("unlock", "l/a", 5, "ok"),
        ("unlock", "l/a", None, "unchanged"),
    }


def test_a_put_names_its_lease():
    server = Observed()
    server.etcd("grpc", "LeaseGrant", ID=10, TTL=60)
    server.records()
    server.send("PUT /a?lease=A", b"v")
    assert only(server, "outcome", "lease") == ("ok", "000000000000000a")


@pytest.mark.parametrize("api", ETCD_APIS)
def test_renewals_logins_and_watches_are_recorded_only_if_refused(secured, api):
    secured.etcd(api, "LeaseGrant", ROOT, ID=10, TTL=60)
    secured.records()
    secured.etcd(api, "LeaseKeepAlive", ALICE, ID=10)()
    secured.send("POST /_/leases/a", authorization=ALICE)
    secured.etcd(api, "Authenticate", name="alice", password="alice")
    secured.etcd(api, "Watch", ALICE, create_request={"key": b"/a/1"})()
    assert secured.records() == []
    secured.etcd(api, "LeaseKeepAlive", ID=10)()
    assert only(secured, "operation", "outcome") == ("lease.renew", "denied")
    secured.etcd(api, "Authenticate", ROOT, name="alice", password="wrong")
    assert only(secured, "user", "claimed_user", "outcome") == (None, "alice", "denied")
    secured.etcd(api, "Watch", ALICE, create_request={"key": b"/b"})()
    assert only(secured, "user", "keys") == ("alice", [{"key": "/b"}])


# Secrets and hostile text.


def test_no_planted_secret_is_recorded(secured):
    """
    The audit log contains no values or secrets.  Requests never wait for it, so a crash
    or a failing disk can lose lines.
    """
    raw, hashed = SECRET.encode(), cheap(SECRET.encode())
    token = base64.urlsafe_b64encode(bytes(32) + raw).decode()
    logins = [basic(SECRET, "x"), basic("alice", SECRET), f"Bearer {SECRET}.x", token]
    for api in APIS:
        secured.put(api, "/a/1", raw, ALICE)
        for login in (*logins, SECRET, f"Bearer {SECRET}", f"{SECRET} x"):
            secured.put(api, "/a/1", raw, login)
    for target, body in [
        (f"PUT /a/1?token={SECRET}", b""),
        (f"PUT /a/1?{SECRET}", b""),
        (f"PUT /a/1?lease={SECRET}", b""),
        (f"PUT http://u:{SECRET}@node/a/1", b""),
        (f"{SECRET.upper()} /a/1", b""),
        (f"GET /_/{SECRET}", b""),
        (f"POST /v3/{SECRET}", b""),
        (f"DELETE /_/leases/{SECRET}", b""),
        (f"DELETE /_/members/{SECRET}", b""),
        ("POST /_/members", {"id": 2, "url": f"http://u:{SECRET}@h:2"}),
        ("POST /_/txn", {"then": [{"put": "/a/1", "value": SECRET}]}),
        ("POST /_/txn", {SECRET: 1}),
        ("POST /v3/kv/put", {"key": "YQ==", "lease": SECRET}),
    ]:
        before = len(secured.lines)
        secured.send(target, body, authorization=ROOT, idempotency_key=SECRET)
        assert len(secured.lines) == before + 1, target
    call(secured.site.calls.begin, f"etcdserverpb.KV/{SECRET}")
    for api in ETCD_APIS:
        txn = {
            "compare": [{"key": b"k", "target": "VALUE", "value": raw}],
            "failure": [{"request_put": {"key": b"k", "value": raw}}],
        }
        for name, fields in [
            ("Authenticate", {"name": SECRET, "password": "alice"}),
            ("Authenticate", {"name": "alice", "password": SECRET}),
            ("UserAdd", {"name": api, "hashedPassword": hashed}),
            ("UserChangePassword", {"name": api, "password": SECRET}),
            ("UserChangePassword", {"name": SECRET, "password": api}),
            ("UserGrantRole", {"user": api, "role": SECRET}),
            ("MemberAdd", {"peerURLs": [f"http://u:{SECRET}@h:2"]}),
            ("Txn", txn),
            ("Proclaim", {"leader": {"key": b"e/1"}, "value": raw}),
        ]:
            before = len(secured.lines)
            secured.etcd(api, name, ROOT, **fields)
            assert len(secured.lines) == before + 1, name
    text = "".join(secured.lines)
    encoded = [login.split()[-1] for login in (*logins, ROOT, ALICE)]
    for secret in (SECRET, base64.b64encode(raw).decode(), hashed[-20:], *encoded):
        assert secret.lower() not in text.lower()


def line_for(keys, user):
    lines = []
    log = AuditLog(lines.append, lambda: NOW)
    action = Action(log.record, "http", PUT, "", keys, user)
    action.details = {"target_user": user, "role": user, "url": user}
    action.finish(Result.OK, 204)
    [line] = lines
    assert re.fullmatch(r"[ -~]*\n", line) and len(line) <= 64 << 10
    return json.loads(line)


@settings(derandomize=True, deadline=None)
@given(st.binary(max_size=40), st.text(max_size=40))
def test_any_key_and_name_can_be_read_back(key, name):
    record = line_for([key, KeyRange(key, None)], name)
    shown = record["keys"][0]
    found = shown["key"].encode() if "key" in shown else shown["key_base64"]
    assert found in (key, base64.b64encode(key).decode())
    assert record["user"] == record["role"] == name


def test_a_line_is_bounded_and_says_what_it_leaves_out():
    long = b"\x01" * 16_000
    keys = [long, KeyRange(long, long + b"z"), *([long] * 100)]
    record = line_for(keys, "\U0001f600" * 5000)
    assert all(key["truncated"] for key in record["keys"])
    assert len(record["keys"]) + record["keys_omitted"] == len(keys)
