"""A change of users or roles takes effect at once, and costs only what it concerns."""

import random
from collections import Counter

import pytest

from kvdb.api.rights import accounts
from kvdb.api.rights.accounts import Users
from kvdb.common.key_range import one_key, with_prefix
from kvdb.core.access import rules
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.accounts import AccountTable
from tests.api.etcd.guarded_member import Member
from tests.core.access.basic_header import basic
from tests.support.access_files import cheap
from tests.support.accounts import enable_accounts

NAMES = [f"user{number}" for number in range(8)]
GRANTS = [KeyGrant(with_prefix(b"/%d/" % n), KeyRight.READ) for n in range(20)]


@pytest.fixture
def member(cheap_secrets):
    """A member on which all `NAMES` have the role `shared`, and are logged in."""
    made = Member()
    enable_accounts(made.database, {"other": []})
    change(made, AccountChange.ADD_ROLE, b"shared")
    for grant in GRANTS:
        change(made, AccountChange.GRANT_KEYS, b"shared", grant=grant)
    for name in NAMES:
        secret = str(cheap(name.encode())).encode()
        change(made, AccountChange.ADD_USER, name.encode(), secret=secret)
        change(made, AccountChange.GRANT_ROLE, name.encode(), b"shared")
    for name in NAMES:
        made.guard.identify(basic(name, name), "192.0.2.1")
    assert readable(made) == [len(GRANTS)] * len(NAMES)
    return made


@pytest.fixture
def work(member, monkeypatch):
    """Counts the calls of the functions that turn accounts into permissions."""
    calls = Counter()

    def count(owner, name):
        original = getattr(owner, name)

        def counted(*arguments):
            calls[name] += 1
            return original(*arguments)

        monkeypatch.setattr(owner, name, counted)

    count(accounts.Ranges, "add")
    count(accounts, "parse_hashed")
    count(rules, "merged")
    return calls


def change(member, *arguments, **more):
    member.database.write(ChangeAccounts(*arguments, **more))


def readable(member):
    """How many ranges each of `NAMES` may read; None if it is not logged in."""
    known = [member.guard.known(basic(name, name)) for name in NAMES]
    return [one and len(one.readable) for one in known]


def test_a_change_costs_nothing_for_users_whom_it_does_not_concern(member, work):
    change(member, AccountChange.ADD_ROLE, b"new")
    change(member, AccountChange.GRANT_KEYS, b"other", grant=GRANTS[0])
    change(member, AccountChange.REVOKE_KEYS, b"other", grant=GRANTS[0])
    change(member, AccountChange.DELETE_USER, b"other")
    assert readable(member) == [len(GRANTS)] * len(NAMES)
    assert not work


def test_a_shared_role_is_evaluated_once_for_all_its_users(member, work):
    change(member, AccountChange.REVOKE_KEYS, b"shared", grant=GRANTS[0])
    assert not work
    assert readable(member) == [len(GRANTS) - 1] * len(NAMES)
    assert (work["add"], work["merged"]) == (len(GRANTS) - 1, 1)


def test_changes_of_users_apply_to_those_who_are_logged_in(member, work):
    secret = str(cheap(b"another")).encode()
    change(member, AccountChange.REVOKE_ROLE, b"user0", b"shared")
    change(member, AccountChange.SET_SECRET, b"user1", secret=secret)
    change(member, AccountChange.DELETE_USER, b"user2")
    change(member, AccountChange.DELETE_USER, b"user3")
    change(member, AccountChange.ADD_USER, b"user3", secret=secret)
    assert readable(member) == [0, None, None, None, *[len(GRANTS)] * 4]
    assert work["add"] == 0


def test_the_accounts_of_a_snapshot_replace_those_in_use(member):
    other = Member()
    enable_accounts(other.database, {"ann": []})
    store = member.database.store
    store.accounts = AccountTable.load(other.database.store.engine)
    store.accounts_changed()
    assert readable(member) == [None] * len(NAMES)


def test_deleted_users_do_not_accumulate(member, monkeypatch):
    monkeypatch.setattr(accounts, "MAX_ACCOUNTS", 3)
    users = Users(member.database.store.accounts)
    for name in NAMES:
        assert users[name].principal.name == name
        change(member, AccountChange.DELETE_USER, name.encode())
    assert len(users._decoded) == 3


@pytest.mark.parametrize("seed", range(5))
def test_cached_users_equal_those_decoded_afresh(member, seed):
    choose = random.Random(seed).choice
    names, roles = [b"a", b"b", b"c"], [b"r", b"s"]
    hashes = [str(cheap(secret)).encode() for secret in (b"x", b"y")]
    for _ in range(600):
        name, role, secret = choose(names), choose(roles), choose(hashes)
        grant = KeyGrant(one_key(choose(names)), choose(list(KeyRight)))
        given = choose([*roles, *roles, b"root"])
        commands = [
            ChangeAccounts(AccountChange.ADD_USER, name, secret=secret),
            ChangeAccounts(AccountChange.ADD_ROLE, role),
            ChangeAccounts(AccountChange.GRANT_ROLE, name, given),
            ChangeAccounts(AccountChange.GRANT_KEYS, role, grant=grant),
        ] * 3 + [
            ChangeAccounts(AccountChange.SET_SECRET, name, secret=secret),
            ChangeAccounts(AccountChange.DELETE_USER, name),
            ChangeAccounts(AccountChange.DELETE_ROLE, role),
            ChangeAccounts(AccountChange.REVOKE_ROLE, name, given),
            ChangeAccounts(AccountChange.REVOKE_KEYS, role, grant=grant),
        ]
        member.database.write(choose(commands))
        # One user at a time, so that the others miss some changes.
        asked = choose(names).decode()
        cached = member.guard.access.users.get(asked)
        fresh = Users(member.database.store.accounts).get(asked)
        assert cached == fresh
        if fresh is not None:
            assert cached.principal.readable == fresh.principal.readable
            assert cached.principal.writable == fresh.principal.writable
