"""A token that a member has verified once stops working as soon as it must."""

import pytest
from twisted.internet.defer import Deferred

from kvdb.api.etcd.calls import Caller, Pending
from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import PutRequest, RangeRequest
from kvdb.common.key_range import with_prefix
from kvdb.core.access import guard
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyRight,
)
from tests.api.etcd.guarded_member import Lagging, Member, basic
from tests.support.access_files import access, cheap
from tests.support.accounts import enable_accounts

pytestmark = pytest.mark.usefixtures("cheap_secrets")

CALLS = {"KV/Range": RangeRequest(key=b"/a/1"), "KV/Put": PutRequest(key=b"/a/1")}

SECRET = cheap(b"new").encode()
CHANGES = {
    "role": [ChangeAccounts(AccountChange.REVOKE_ROLE, b"ann", b"ann")],
    "deleted": [ChangeAccounts(AccountChange.DELETE_USER, b"ann")],
    "password": [ChangeAccounts(AccountChange.SET_SECRET, b"ann", secret=SECRET)],
    "key": [
        ChangeAccounts(AccountChange.DISABLE),
        ChangeAccounts(AccountChange.ENABLE),
        ChangeAccounts(AccountChange.SET_TOKEN_KEY, secret=b"k" * 32),
    ],
}


def with_accounts():
    member = Member()
    grants = {"ann": [(KeyRight.READ_WRITE, with_prefix(b"/a/"))]}
    enable_accounts(member.database, grants)
    return member


def refusal(member, token, name="KV/Range"):
    return getattr(member.call(name, CALLS[name], token=token), "code", None)


def apply(member, commands):
    for command in commands:
        member.database.write(command)


def apply_at_the_next_barrier(member, commands):
    Lagging(member).missing = commands


def apply_by_snapshot(member, commands):
    other = Member()
    copy(member.database.store, other.database.store)
    apply(other, commands)
    copy(other.database.store, member.database.store)


def copy(source, target):
    receiver = target.receive_snapshot()
    for chunk in source.open_snapshot().chunks():
        receiver.write(chunk)
    receiver.finish()
    target.install(receiver)


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("way", [apply, apply_at_the_next_barrier, apply_by_snapshot])
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_takes_effect_at_once(change, way, name):
    member = with_accounts()
    token = member.token("ann")
    assert refusal(member, token, name) is None
    assert token in member.guard._tokens
    way(member, CHANGES[change])
    expected = Code.PERMISSION_DENIED if change == "role" else Code.UNAUTHENTICATED
    assert refusal(member, token, name) is expected


def test_a_new_key_counts_with_an_access_file_too():
    member = Member(access())
    token = member.token("reader")
    assert member.guard.by_token(token)
    member.guard.token_key = b"k" * 32  # the rules of a file are not replaced with it
    assert member.guard.by_token(token) is None


def test_the_age_is_checked_at_each_use():
    member = with_accounts()
    clock = member.server.clock
    member.guard.token_ttl, member.guard.time_of_day = 60, clock.seconds
    token = member.token("ann")
    assert refusal(member, token) is None
    clock.advance(60)
    assert refusal(member, token) is Code.UNAUTHENTICATED


def test_only_valid_tokens_in_their_own_spelling_are_remembered(monkeypatch):
    member = with_accounts()
    ann, root = member.token("ann"), member.token("root")
    assert member.guard.by_token("!" * 1000 + ann)
    assert not member.guard.by_token(root[:8] + ann[8:])
    assert not member.guard._tokens
    monkeypatch.setattr(guard, "MAX_REMEMBERED", 1)
    assert member.guard.by_token(ann) and member.guard.by_token(root)
    assert list(member.guard._tokens) == [root]


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("login", ["token", "password", "certificate"])
def test_known_credentials_cost_no_deferred_and_no_task(login, name, monkeypatch):
    member = with_accounts()
    shown = {"token": member.token("ann"), "password": basic("ann")["Authorization"]}
    token = shown.get(login)
    assert refusal(member, token or shown["token"], name) is None
    caller = Caller({"token": token} if token else {}, certificate_name="ann")
    member.database.gives_permits = False
    at_barrier = member.services[f"etcdserverpb.{name}"](CALLS[name], caller)
    with monkeypatch.context() as patch:
        patch.setattr(Deferred, "__init__", None)
        assert isinstance(at_barrier.respond(None), bytes | Pending)
