"""Each right holds wherever it is used: in every method, and in every API."""

import json
import re

import pytest
from google.protobuf.json_format import MessageToJson
from twisted.internet.defer import Deferred, fail, succeed

from kvdb.api.etcd.calls import Caller, call_unary
from kvdb.api.etcd.errors import error_of
from kvdb.api.etcd.messages import (
    METHODS,
    AuthenticateRequest,
    WatchRequest,
    WatchResponse,
)
from kvdb.common.key_range import one_key, with_prefix
from kvdb.common.lanes import Lane
from kvdb.core.database import MembershipRefused, Stopping
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.commands import GrantLease, Put
from tests.api.etcd.calling import Stream
from tests.api.etcd.guarded_member import Member, basic, filled
from tests.api.etcd.rights import BY_NAME, USERS
from tests.support.accounts import enable_accounts

OWN = with_prefix(b"/x")
GRANTS = {
    "nobody": [],
    "reader": [(KeyRight.READ, OWN)],
    "writer": [(KeyRight.WRITE, OWN)],
    "both": [(KeyRight.READ_WRITE, OWN), (KeyRight.READ_WRITE, one_key(b"/z"))],
    "single": [(KeyRight.READ_WRITE, one_key(b"/k"))],
}


@pytest.fixture
def member(cheap_secrets):
    made = Member()
    enable_accounts(made.database, GRANTS)
    return made


def call(member, user, name, *requests):
    """Returns a `Stream` with the responses or the error."""
    method, made = METHODS[BY_NAME[name]], Stream()
    service, caller = (
        member.services[method.name],
        Caller({"token": member.token(user)}),
    )
    requests = [method.request(**r) if isinstance(r, dict) else r for r in requests]
    if method.server_streaming:
        stream = service(made, caller)
        for request in requests:
            stream.received(request)
    else:
        done = call_unary(service, *requests, caller)
        done.addCallbacks(made.send, lambda failure: made.fail(error_of(failure)))
    member.server.clock.pump([0.01] * 5)
    parse = method.response.FromString
    made.sent[:] = [parse(x) if isinstance(x, bytes) else x for x in made.sent]
    return made


def is_denied(made):
    reasons = [getattr(one, "cancel_reason", "") for one in made.sent]
    return "etcdserver: permission denied" in f"{made.error} {reasons}"


@pytest.mark.parametrize("name", BY_NAME)
def test_who_may_call_each_method(member, name):
    assert (name in USERS) == (BY_NAME[name] in member.services), "see PERMISSIONS"
    if name not in USERS:
        return
    request = filled(METHODS[BY_NAME[name]].request)
    if name == "Watch":
        request = WatchRequest(create_request={"key": b"/x"})
    member.database.add_member = lambda *_, **__: fail(
        MembershipRefused("it is no cluster")
    )
    users = ["nobody", "reader", "writer", "both", "root"]
    allowed = [one for one in users if not is_denied(call(member, one, name, request))]
    assert allowed == [*USERS[name], "root"]


@pytest.mark.parametrize(
    ("key", "end", "is_granted"),
    [
        (b"/k", b"", True),
        (b"/k", b"/k\0", True),
        (b"/k", b"\0", False),
        (b"/k", b"/k\0\0", False),
        (b"/k", b"/l", False),
        (b"/k", b"\xff", False),
        (b"/j", b"/k\0", False),
        (b"\0", b"\0", False),
    ],
)
def test_one_key_grants_no_other(member, key, end, is_granted):
    keys = {"key": key, "range_end": end}
    read = {"success": [{"request_range": keys}]}
    assert is_denied(call(member, "single", "RangeStream", keys)) != is_granted
    for name, path, fields in (
        ("Watch", "watch", {"create_request": keys}),
        ("Range", "kv/range", keys),
        ("Range", "kv/range", {**keys, "serializable": True, "count_only": True}),
        ("DeleteRange", "kv/deleterange", keys),
        ("Txn", "kv/txn", {"compare": [keys]}),
        ("Txn", "kv/txn", read),
        ("Txn", "kv/txn", {"failure": [{"request_txn": read}]}),
        ("Txn", "kv/txn", {"failure": [{"request_delete_range": keys}]}),
    ):
        assert is_denied(call(member, "single", name, fields)) != is_granted, fields
        body = MessageToJson(METHODS[BY_NAME[name]].request(**fields))
        sent = over_http(member, "single", f"POST /v3/{path}", body).value()
        assert (b"permission denied" in sent) != is_granted, sent
        assert b"header" in sent or not is_granted


@pytest.mark.parametrize(
    ("name", "fields"),
    [("Range", {"key": b"/x"}), ("Txn", {"compare": [{"key": b"/x"}]})],
)
def test_a_postponed_read_loses_a_revoked_right(member, monkeypatch, name, fields):
    assert not is_denied(call(member, "reader", name, fields))
    turn = Deferred()
    with monkeypatch.context() as patch:
        patch.setattr(Lane, "is_over", lambda _: True)
        patch.setattr(Lane, "turn", lambda _: turn)
        made = call(member, "reader", name, fields)
    assert not made.sent and made.error is None
    member.database.write(
        ChangeAccounts(AccountChange.REVOKE_ROLE, b"reader", b"reader")
    )
    turn.callback(None)
    assert is_denied(made)


def over_http(member, user, line, body=""):
    """Returns the transport, which gathers the response."""
    talk = member.server.connect()
    talk.say(
        f"{line} HTTP/1.1\r\nHost: n\r\nContent-Length: {len(body)}\r\n"
        f"Authorization: {basic(user)['Authorization']}\r\n\r\n{body}".encode()
    )
    member.server.clock.pump([0.01] * 5)
    return talk.transport


# Leases.

PUT = {"request_put": {"key": b"/x", "lease": 5}}
PUT_IN_JSON = [{"put": "/x", "value": "", "lease": "5"}]
USES = [
    ("Put", PUT["request_put"]),
    ("Txn", {"success": [PUT]}),
    ("Txn", {"failure": [PUT]}),
    ("Txn", {"success": [{"request_txn": {"failure": [PUT]}}]}),
    ("Lock", {"name": b"/x", "lease": 5}),
    ("Campaign", {"name": b"/x", "lease": 5}),
    ("Proclaim", {"leader": {"key": b"/x", "lease": 5}}),
    ("LeaseKeepAlive", {"ID": 5}),
    ("LeaseRevoke", {"ID": 5}),
    ("PUT /x?lease=5", None),
    ("POST /_/txn", {"then": PUT_IN_JSON}),
    ("POST /_/txn", {"else": PUT_IN_JSON}),
    ("POST /_/leases/5", None),
    ("DELETE /_/leases/5", None),
]


def attach(member, *keys):
    member.database.write(GrantLease(5, 100))
    for key in keys:
        member.database.write(Put(key, b"", lease=5))


@pytest.mark.parametrize("foreign", [None, b"/a", b"/y", b"/z\0"])
@pytest.mark.parametrize(("name", "fields"), USES)
def test_a_lease_is_for_those_who_may_write_its_keys(member, name, fields, foreign):
    attach(member, b"/x1", b"/x2", b"/z", foreign or b"/x3")
    member.token("both")
    writes = len(member.database.outcomes)
    if name in BY_NAME:
        assert is_denied(call(member, "both", name, fields)) == bool(foreign)
    else:
        sent = over_http(member, "both", name, json.dumps(fields) if fields else "")
        assert sent.value().startswith(b"HTTP/1.1 403" if foreign else b"HTTP/1.1 20")
    assert (len(member.database.outcomes) == writes) == bool(foreign)


def test_an_idempotency_key_leads_to_no_lease_of_others(member):
    for user, key, status in (("single", "/k", 204), ("both", "/x", 422)):
        headers = {**basic(user), "Idempotency-Key": "the same"}
        reply = member.server.ask("PUT", f"{key}?ttl=60", b"", **headers)
        assert reply.status == status


def test_one_key_of_a_lease_is_read_for_each_grant(member, monkeypatch):
    attach(member, *(b"/x%d" % number for number in range(50)), b"/z")
    read, real = [], member.database.store.keys_of_lease
    monkeypatch.setattr(
        type(member.database.store),
        "keys_of_lease",
        lambda _, *a: read.extend(real(*a)) or real(*a),
    )
    for user in ("root", "both"):
        assert call(member, user, "LeaseKeepAlive", {"ID": 5}).sent[0].TTL == 100
    assert read == [b"/x0", b"/z"]


# Watches.

LOSS = ChangeAccounts(
    AccountChange.REVOKE_KEYS, b"both", grant=KeyGrant(OWN, KeyRight.READ)
)


def change(member, command):
    """Change the accounts, then the watched keys."""
    member.guard.revoked = member.database.watches.end_refused
    for one in (command, Put(b"/x", b"news"), Put(b"/z", b"news")):
        member.database.write(one)
    member.server.clock.pump([0.01] * 5)


def watch(member, user, *keys):
    made = call(member, user, "Watch", *({"create_request": {"key": k}} for k in keys))
    made.sent.clear()
    return made


def test_only_watches_that_lost_their_right_end(member):
    both, reader = watch(member, "both", b"/x", b"/z"), watch(member, "reader", b"/x")
    change(member, LOSS)
    assert both.error is None and reader.error is None
    ended, event = both.sent
    assert (ended.watch_id, ended.canceled) == (0, True) and is_denied(both)
    assert b"/z" in event and b"news" in reader.sent[0]


def test_the_same_over_http(member):
    lost, kept = (over_http(member, "both", f"GET /_/watch?key=/{k}") for k in "xz")
    change(member, LOSS)
    assert b'"status": 403' in lost.value() and b"news" not in lost.value()
    assert b"news" in kept.value() and b"event: end" not in kept.value()


@pytest.mark.parametrize("held", range(1, 4))
@pytest.mark.parametrize("is_ended", [False, True])
def test_a_watch_over_http_misses_nothing_while_it_starts(member, held, is_ended):
    """Accounts and keys change during each of the first `held` read barriers."""
    database = member.database
    since = database.store.revision
    database.write(Put(b"/x", b"change 0"))
    over_http(member, "both", "GET /x")  # so that the password is known
    barriers = [Deferred() for _ in range(held)]
    waiting = iter(barriers)
    database.read_barrier = lambda: next(waiting, None) or succeed(None)
    sent = over_http(member, "both", f"GET /_/watch?key=/x&since={since}")
    for number, barrier in enumerate(barriers, 1):
        member.server.clock.pump([0.01] * 5)
        database.write(ChangeAccounts(AccountChange.ADD_ROLE, b"%d" % number))
        database.write(Put(b"/x", b"change %d" % number))
        if is_ended:
            database.watches.end_all(Stopping())
        barrier.callback(None)
    if is_ended:
        database.watches.end_all(Stopping())
    member.server.clock.pump([0.01] * 5)
    changes = [int(one) for one in re.findall(rb"change (\d)", sent.value())]
    assert changes == list(range(len(changes) if is_ended else held + 1))
    assert (b"event: end" in sent.value()) == is_ended


def test_a_watch_that_waits_for_an_earlier_one_loses_a_revoked_right(member):
    made, first = Stream(), Deferred()
    caller = Caller({"token": member.token("both")})
    stream = member.services[BY_NAME["Watch"]](made, caller)
    barriers = [succeed(None), first]
    member.database.read_barrier = barriers.pop
    for key in (b"/z", b"/x"):
        stream.received(WatchRequest(create_request={"key": key}))
    change(member, LOSS)
    first.callback(None)
    created, refused = made.sent
    assert not WatchResponse.FromString(created).canceled
    assert refused.canceled and "permission denied" in refused.cancel_reason


@pytest.mark.parametrize("name", ["Lock", "Campaign", "Observe"])
def test_the_same_for_calls_that_wait(member, name):
    call(member, "root", "Lock", {"name": b"/x"})
    lost, kept = (call(member, one, name, {"name": b"/x"}) for one in ("both", "root"))
    assert lost.error is None
    change(member, LOSS)
    assert is_denied(lost) and kept.error is None


def test_an_observer_outlasts_its_token_as_a_watch_does(member):
    member.guard.token_ttl = 60
    observed = call(member, "reader", "Observe", {"name": b"/x"})
    member.guard.time_of_day = lambda: 61.0
    call(member, "root", "Campaign", {"name": b"/x", "value": b"ann"})
    assert observed.error is None
    assert [one.kv.value for one in observed.sent] == [b"ann"]


@pytest.mark.parametrize("kind", [AccountChange.DELETE_USER, AccountChange.SET_SECRET])
def test_watches_end_with_their_credentials(member, kind):
    lost, kept = watch(member, "both", b"/x"), watch(member, "reader", b"/x")
    plain = over_http(member, "both", "GET /_/watch?key=/x")
    secret = member.database.store.accounts.users[b"root"].secret
    change(member, ChangeAccounts(kind, b"both", secret=secret))
    assert "credentials" in lost.error.text and not lost.sent
    assert b"credentials" in plain.value() and b"news" not in plain.value()
    assert kept.sent and kept.error is None


def test_watches_without_a_user_end_when_accounts_are_enabled(member):
    member.database.write(ChangeAccounts(AccountChange.DISABLE))
    made = Stream()
    stream = member.services[BY_NAME["Watch"]](made, Caller({}))
    stream.received(WatchRequest(create_request={"key": b"/x"}))
    plain = over_http(member, "unknown", "GET /_/watch?key=/x")
    change(member, ChangeAccounts(AccountChange.ENABLE))
    assert "credentials" in made.error.text and len(made.sent) == 1
    assert b"credentials" in plain.value() and b"news" not in plain.value()


# Passwords are checked in a thread, while accounts may change.


def log_in_during(member, command):
    """The response to a user's first request, during whose check `command` applies."""
    member.beside.at_once = False
    sent = over_http(member, "reader", "GET /x")
    member.database.write(command)
    member.beside.work()
    member.server.clock.pump([0.01] * 5)
    return int(sent.value().split()[1])


def test_a_password_is_accepted_although_other_accounts_change(member):
    assert log_in_during(member, ChangeAccounts(AccountChange.ADD_ROLE, b"new")) == 404
    assert member.beside.done == 1


def test_a_password_earns_the_permissions_that_hold_after_its_check(member):
    loss = ChangeAccounts(AccountChange.REVOKE_ROLE, b"reader", b"reader")
    assert log_in_during(member, loss) == 403


@pytest.mark.parametrize("kind", [AccountChange.DELETE_USER, AccountChange.SET_SECRET])
def test_a_password_that_ends_during_its_check_is_not_accepted(member, kind):
    secret = member.database.store.accounts.users[b"root"].secret
    assert log_in_during(member, ChangeAccounts(kind, b"reader", secret=secret)) == 503
    member.beside.at_once = True
    assert b" 401 " in over_http(member, "reader", "GET /x").value()


def test_a_password_that_changes_while_the_key_is_created_earns_no_token(member):
    database, write = member.database, member.database.write
    secret = database.store.accounts.users[b"root"].secret

    def change_first(command):
        write(ChangeAccounts(AccountChange.SET_SECRET, b"reader", secret=secret))
        return write(command)

    database.write = change_first
    request = AuthenticateRequest(name="reader", password="reader")
    assert "authentication failed" in member.call("Auth/Authenticate", request).text
