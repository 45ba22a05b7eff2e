"""Users and roles, for the clients of all APIs."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from kvdb.api.etcd import backend, permissions
from kvdb.api.etcd.calls import Caller, call_unary
from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import (
    METHODS,
    AuthenticateRequest,
    AuthStatusRequest,
    AuthUserAddRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from kvdb.common.key_range import one_key, with_prefix
from kvdb.core.database import Unavailable
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyRight,
)
from kvdb.core.store.commands import GrantLease, Put
from tests.api.etcd.calling import Stream
from tests.api.etcd.guarded_member import Lagging, Member, basic, filled
from tests.support.access_files import access
from tests.support.accounts import Grants, account_changes, enable_accounts

CALLS = Path(__file__).with_name("auth_calls.jsonl")
"""
Requests to the JSON API of etcd 3.4.23, in order: path, body, user whose token is sent,
then the status and the body of the response.  `H` stands for any header, and `T` for
any token.
"""

BOTH = KeyRight.READ_WRITE
GRANTS: Grants = {
    "ann": [(BOTH, with_prefix(b"/a/")), (KeyRight.READ, one_key(b"/b"))],
    "bob": [],
}


pytestmark = pytest.mark.usefixtures("cheap_secrets")


@pytest.fixture
def member() -> Member:
    made = Member()
    enable_accounts(made.database, GRANTS)
    return made


def test_responses_equal_those_of_etcd() -> None:
    server = Member().server
    tokens: dict[str, str] = {}
    for number, line in enumerate(CALLS.read_text().splitlines(), 1):
        path, body, user, status, expected = json.loads(line)
        more = {"Authorization": tokens.get(user, user)} if user else {}
        server.clock.advance(7)  # forgets a wrong secret
        reply = server.ask("POST", f"/v3/{path}", json.dumps(body).encode(), **more)
        answer = json.loads(reply.body)
        if "token" in answer:
            tokens[body["name"]], answer["token"] = answer["token"], "T"
        if "header" in answer:
            answer["header"] = "H"
        answer.pop("error", None)  # the same as the message
        assert (reply.status, answer) == (status, expected), (number, line)


def test_tokens_and_rights(member: Member) -> None:
    ann = member.token("ann")
    for key, code in ((b"/a/1", None), (b"/b", Code.PERMISSION_DENIED)):
        made = member.call("KV/Put", PutRequest(key=key), token=ann)
        assert getattr(made, "code", None) is code
    made = member.call("KV/Range", RangeRequest(key=b"/b"), token=ann)
    assert made.count == 0
    made = member.call("KV/Range", RangeRequest(key=b"/b"))
    assert made.text == "etcdserver: user name is empty"
    assert member.call("KV/Range", RangeRequest(key=b"/b"), token="x").code == 16


def test_a_token_or_a_password_may_follow_bearer(member: Member) -> None:
    def code_with(text):
        request = PutRequest(key=b"/a/1")
        made = member.call("KV/Put", request, token=f"Bearer {text}")
        return getattr(made, "code", None)

    assert code_with(member.token("ann")) is code_with("ann.ann") is None
    for text in ("", "x", "ann.wrong", "a b"):
        assert code_with(text) is Code.UNAUTHENTICATED


def test_a_user_without_a_password_has_a_certificate(member: Member) -> None:
    name = "cy"
    request = AuthUserAddRequest(name=name, options={"no_password": True})  # type: ignore[arg-type]
    root = member.token("root")
    assert member.call("Auth/UserAdd", request, token=root).HasField("header")
    for secret in ("", "cy"):
        made = member.call(
            "Auth/Authenticate", AuthenticateRequest(name=name, password=secret)
        )
        assert made.text.endswith("authentication failed, invalid user ID or password")
    member.database.write(
        ChangeAccounts(AccountChange.GRANT_ROLE, name.encode(), b"ann")
    )
    read = RangeRequest(key=b"/b")
    assert member.call("KV/Range", read, certificate_name=name).count == 0
    # A token takes precedence.
    bob = member.token("bob")
    for more in (
        {"token": bob, "certificate_name": name},
        {"certificate_name": "bob"},
        {"certificate_name": "unknown"},
    ):
        assert member.call("KV/Range", read, **more).code is Code.PERMISSION_DENIED


@pytest.mark.parametrize(
    "credentials", [{"certificate_name": "unknown"}, {"token": "expired"}]
)
def test_invalid_credentials_do_not_keep_from_getting_a_token(
    member: Member, credentials: dict[str, str]
) -> None:
    request = AuthenticateRequest(name="bob", password="bob")
    assert member.call("Auth/Authenticate", request, **credentials).token


def test_attaching_a_key_requires_the_right_to_end_the_lease(member: Member) -> None:
    root, ann = member.token("root"), member.token("ann")
    grant = LeaseGrantRequest(ID=5, TTL=100)
    made = member.call("Lease/LeaseGrant", grant, token=ann)
    assert made.ID == 5
    put = PutRequest(key=b"/a/1", lease=5)
    assert member.call("KV/Put", put, token=ann).HasField("header")
    other = PutRequest(key=b"/c", lease=5)
    assert member.call("KV/Put", other, token=root).HasField("header")
    assert member.call("KV/Put", put, token=ann).code is Code.PERMISSION_DENIED


def test_invalid_requests(member: Member) -> None:
    """
    Fault in etcd (#15619, #13086): a role is granted an empty range, or no permission
    at all.
    """
    root = member.token("root")
    for request, text in (
        (AuthUserAddRequest(name="x" * 257), "the name has more than 256 bytes"),
        (
            AuthUserAddRequest(name="x", password="x" * 257),
            "the password has more than 256 bytes",
        ),
        (
            AuthUserAddRequest(name="x", hashedPassword="x"),
            "hashed passwords are not supported",
        ),
    ):
        made = member.call("Auth/UserAdd", request, token=root)
        assert made.text == f"etcdserver: {text}"
        assert made.code is Code.INVALID_ARGUMENT
    long = base64.b64encode(b"k" * 4098).decode()
    for perm, text in (
        ({}, "permission not given"),
        ({"perm": {"permType": "READ"}}, "invalid auth management"),
        ({"perm": {"key": "Yg==", "range_end": "YQ=="}}, "invalid auth management"),
        ({"perm": {"key": long}}, "the key has 4098 bytes, the limit is 4096"),
        (
            {"perm": {"key": "AA==", "range_end": long}},
            "the key has 4098 bytes, the limit is 4096",
        ),
    ):
        body = json.dumps({"name": "ann", **perm}).encode()
        reply = member.server.ask(
            "POST", "/v3/auth/role/grant", body, Authorization=root
        )
        assert json.loads(reply.body)["message"] == f"etcdserver: {text}"


def test_an_access_file_takes_precedence() -> None:
    member = Member(access())
    enable_accounts(member.database, GRANTS)
    made = member.call("Auth/UserAdd", AuthUserAddRequest(name="x"))
    assert made.code is Code.FAILED_PRECONDITION
    assert made.text == "etcdserver: users and roles are defined in the access file"
    reader = member.token("reader")
    assert member.call("KV/Range", RangeRequest(key=b"/app/k"), token=reader).count == 0
    assert member.call("KV/Range", RangeRequest(key=b"/b"), token=reader).code == 7
    wrong = AuthenticateRequest(name="ann", password="ann")
    assert member.call("Auth/Authenticate", wrong).code is Code.INVALID_ARGUMENT


def test_the_status(member: Member) -> None:
    made = member.call(
        "Auth/AuthStatus", AuthStatusRequest(), token=member.token("root")
    )
    assert (made.enabled, made.authRevision) == (True, 12)
    assert member.call("Auth/AuthStatus", AuthStatusRequest()) == made


# All APIs.


def test_keys_are_protected_from_http_clients(member: Member) -> None:
    ask = member.server.ask
    for method, target, user, status in (
        ("GET", "/a/1", None, 401),
        ("PUT", "/a/1", None, 401),
        ("GET", "/_/kv", None, 401),
        ("GET", "/_/status", None, 401),
        ("GET", "/_/live", None, 200),
        ("PUT", "/a/1", "ann", 204),
        ("GET", "/a/1", "ann", 200),
        ("GET", "/b", "ann", 404),
        ("GET", "/_/kv?prefix=/a/", "ann", 200),
        ("GET", "/_/kv?prefix=/b", "ann", 403),
        ("PUT", "/b", "ann", 403),
        ("GET", "/a/1", "bob", 403),
        ("GET", "/_/status", "bob", 200),
        ("GET", "/metrics", "bob", 404),  # there are none
        ("POST", "/_/leader", "ann", 403),
        ("GET", "/a/1", "root", 200),
        ("GET", "/_/kv", "root", 200),
    ):
        more = {} if user is None else basic(user)
        body = b"" if method in ("PUT", "POST") else None
        reply = ask(method, target, body, **more)
        assert reply.status == status, (method, target, user, reply)


def revoke(role: bytes) -> ChangeAccounts:
    return ChangeAccounts(AccountChange.REVOKE_ROLE, role, role)


@pytest.mark.parametrize("method", ["GET", "PUT"])
@pytest.mark.parametrize("odd", ["", "X-Odd: 1\r\n folded\r\n"], ids=["fast", "slow"])
def test_a_member_that_lags_does_not_grant_what_was_revoked(
    member: Member, method: str, odd: str
) -> None:
    talk = member.server.connect()
    head = f"{method} /a/1 HTTP/1.1\r\nHost: n\r\n{odd}"
    head += f"Authorization: {basic('ann')['Authorization']}\r\n"
    head += "Content-Length: 1\r\n\r\nx" if method == "PUT" else "\r\n"

    def ask() -> int:
        talk.say(head.encode())
        [reply] = talk.replies()
        return reply.status

    lagging = Lagging(member)
    for _ in range(3):
        assert ask() == (204 if method == "PUT" else 404)
    assert talk.protocol._plain_count == (0 if odd else 3)  # by the fast path
    lagging.missing = [revoke(b"ann")]
    before = member.database.store.revision
    assert ask() == 403
    assert not lagging.missing
    assert member.database.store.revision == before


def test_a_member_that_has_not_caught_up_learns_first_that_accounts_are_enabled() -> (
    None
):
    for method, body in (("GET", None), ("PUT", b"x"), ("DELETE", None)):
        member = Member()
        lagging = Lagging(member)
        lagging.missing = account_changes(GRANTS)
        reply = member.server.ask(method, "/a/1", body)
        assert reply.status in (401, 503), method
        assert member.database.store.get(b"/a/1") is None
        assert member.server.ask(method, "/a/1", body).status == 401
    member = Member()
    Lagging(member).missing = account_changes(GRANTS)
    assert member.call("KV/Put", PutRequest(key=b"k")).code == 3


def test_without_accounts_nothing_waits() -> None:
    member = Member()
    assert member.server.ask("PUT", "/a", b"1").status == 204  # it has caught up
    barriers = member.database.barriers
    assert member.guard.is_open
    talk = member.server.connect()
    member.guard.confirm = None  # a new site has not caught up
    talk.say(b"PUT /a HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\n\r\nx")
    assert [reply.status for reply in talk.replies()] == [204]
    assert member.database.barriers == barriers


def test_a_read_with_accounts_waits_for_one_barrier(member: Member) -> None:
    before = member.database.barriers
    for target in ("/a/1", "/_/kv?prefix=/a/"):
        assert member.server.ask("GET", target, **basic("root")).status in (200, 404)
    assert member.database.barriers == before + 2


def test_without_a_leader_rights_cannot_be_confirmed(member: Member) -> None:
    ask, root = member.server.ask, basic("root")
    assert ask("PUT", "/a/1", b"1", **root).status == 204
    member.database.failure = Unavailable("no leader")
    assert ask("PUT", "/a/1", b"1", **root).status == 503
    assert ask("GET", "/a/1?consistency=stale", **root).status == 200
    assert ask("GET", "/a/1?consistency=stale").status == 401
    assert ask("GET", "/_/status", **root).status == 200


def test_watches_end_when_rights_are_revoked(member: Member) -> None:
    told: list[str] = []
    member.guard.revoked = told.append
    write = member.database.write
    write(ChangeAccounts(AccountChange.ADD_USER, b"x"))
    write(ChangeAccounts(AccountChange.GRANT_ROLE, b"bob", b"ann"))
    assert told == []
    write(revoke(b"ann"))
    assert told == ["users or roles have changed"]
    write(ChangeAccounts(AccountChange.DISABLE))
    write(revoke(b"root"))
    assert len(told) == 1


def test_leases_require_a_user(member: Member) -> None:
    ann = member.token("ann")
    member.call("Lease/LeaseGrant", LeaseGrantRequest(ID=5, TTL=100), token=ann)
    renewed = member.database.store.leases.by_id[5].renewed_index
    for metadata in ({}, {"token": "x"}, {"token": ann}):
        assert member.database.store.leases.by_id[5].renewed_index == renewed
        stream = Stream()
        keep = member.services["etcdserverpb.Lease/LeaseKeepAlive"]
        keep(stream, Caller(metadata)).received(LeaseKeepAliveRequest(ID=5))
        member.server.clock.pump([0.01] * 5)
        assert bool(stream.error) != bool(stream.sent)
    assert LeaseKeepAliveResponse.FromString(stream.sent[0]).TTL == 100


def test_users_see_the_leases_of_keys_that_they_may_read(member: Member) -> None:
    for lease, key in ((5, b""), (6, b"/a/1"), (7, b"/c")):
        member.database.write(GrantLease(lease, 100))
        if key:
            member.database.write(Put(key, b"", lease=lease))
    for name, expected in (("root", [5, 6, 7]), ("ann", [5, 6]), ("bob", [5])):
        token = member.token(name)
        made = member.call("Lease/LeaseLeases", LeaseLeasesRequest(), token=token)
        leases = made.leases
        assert [one.ID for one in leases] == expected


def test_the_keys_of_a_lease_are_checked_in_slices(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backend, "LEASE_SLICE", 3)
    counts: list[int] = []
    monkeypatch.setattr(
        permissions, "check_all", lambda _, needs: counts.append(len(needs))
    )
    member.database.write(GrantLease(5, 100))
    for number in range(10):
        member.database.write(Put(b"/a/%d" % number, b"", lease=5))
    ann = member.token("ann")
    request = LeaseTimeToLiveRequest(ID=5, keys=True)
    assert member.call("Lease/LeaseTimeToLive", request, token=ann).HasField("header")
    assert sum(counts) >= 10 and max(counts) == 3


@pytest.mark.parametrize("name", sorted(Member().services.keys() & METHODS.keys()))
def test_each_method_refuses_clients_without_a_user(member: Member, name: str) -> None:
    if name.startswith("grpc.health") or name.endswith(
        ("/Authenticate", "/AuthStatus")
    ):
        return
    writes = len(member.database.outcomes)
    request, made = filled(METHODS[name].request), Stream()
    if name == "etcdserverpb.Watch/Watch":
        request = WatchRequest(create_request=request.create_request)
    if METHODS[name].server_streaming:
        member.services[name](made, Caller({})).received(request)
    else:
        done = call_unary(member.services[name], request, Caller({}))
        done.addBoth(made.sent.append)
    member.server.clock.pump([0.01] * 5)
    refusal = made.error or made.sent[0]
    text = getattr(refusal, "cancel_reason", "") or str(
        getattr(refusal, "value", refusal)
    )
    assert text.removeprefix("rpc error: code = InvalidArgument desc = ") == (
        "etcdserver: user name is empty"
    )
    assert len(member.database.outcomes) == writes and not member.database.asked


def test_a_watch_with_an_old_token_is_refused_as_go_clients_expect(
    member: Member,
) -> None:
    """They begin anew with another token if the reason is this text."""
    name = "etcdserverpb.Watch/Watch"
    for metadata, reason in (
        (
            {"token": "x.1"},
            "code = Unauthenticated desc = etcdserver: invalid auth token",
        ),
        (
            {"token": member.token("ann")},
            "code = PermissionDenied desc = etcdserver: permission denied",
        ),
    ):
        stream = Stream()
        request = WatchRequest(create_request=WatchCreateRequest(key=b"/c"))
        member.services[name](stream, Caller(metadata)).received(request)
        member.server.clock.pump([0.01] * 5)
        [refusal] = stream.sent
        assert refusal.cancel_reason == f"rpc error: {reason}"


@pytest.mark.parametrize("has_accounts", [True, False])
def test_an_invalid_update_is_refused_before_its_credentials(has_accounts):
    member = Member()
    if has_accounts:
        enable_accounts(member.database, GRANTS)
    request = TxnRequest(compare=[{"key": b"/k"}])
    request.success.add().request_put.key = b"/k"
    request.failure.add().request_range.MergeFrom(RangeRequest(key=b"/k", sort_order=9))
    assert member.call("KV/Txn", request, token="x").code is Code.INVALID_ARGUMENT
