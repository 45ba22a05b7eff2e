"""Users and roles in the store."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.common.key_range import KeyRange, one_key, with_prefix
from kvdb.core.store.access import accounts
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.accounts import UserRecord
from kvdb.core.store.codecs.command_codec import (
    UnknownCommand,
    decode_command,
    encode_command,
)
from kvdb.core.store.commands import OutcomeStatus, Reason
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.store import Store
from tests.support.entries import bootstrap, do

K = AccountChange
names = st.sampled_from([b"root", b"ann", b"bob", "é".encode(), b""])
ranges = st.one_of(
    names.map(one_key),
    names.map(with_prefix),
    st.builds(KeyRange, names, st.one_of(st.none(), names)),
)
grants = st.builds(KeyGrant, ranges, st.sampled_from(KeyRight))
changes = st.one_of(
    st.builds(
        ChangeAccounts,
        st.sampled_from(
            [kind for kind in K if kind not in (K.GRANT_KEYS, K.REVOKE_KEYS)]
        ),
        names,
        names,
        st.sampled_from([b"", b"secret"]),
    ),
    st.builds(
        ChangeAccounts,
        st.sampled_from([K.GRANT_KEYS, K.REVOKE_KEYS]),
        names,
        grant=grants,
    ),
)


class Accounts:
    def __init__(self) -> None:
        self.store = Store.open(MemoryEngines())
        bootstrap(self.store)
        self.told = 0
        self.store.accounts_changed = self.tell

    def tell(self) -> None:
        self.told += 1

    def reason(
        self, kind: AccountChange, *more: bytes, **others: object
    ) -> Reason | None:
        """Why a change is refused; None if it is carried out."""
        [outcome] = do(self.store, ChangeAccounts(kind, *more, **others))  # type: ignore[arg-type]
        return outcome.reason if outcome.status is OutcomeStatus.REFUSED else None


@pytest.fixture
def made() -> Accounts:
    return Accounts()


@given(changes)
def test_commands_round_trip(command: ChangeAccounts) -> None:
    data = encode_command(1, 2, 3, command)
    assert decode_command(data)[1] == command
    assert "secret" not in repr(command).replace("secret=", "")


def test_damaged_commands_are_unknown() -> None:
    grant = KeyGrant(KeyRange(b"a", b"b"), KeyRight.READ)
    data = encode_command(1, 2, 3, ChangeAccounts(K.GRANT_KEYS, b"ann", grant=grant))
    for wrong in (data[:-1], data + b"x", data[:25] + b"\x63" + data[26:]):
        with pytest.raises(UnknownCommand):
            decode_command(wrong)


@given(st.lists(changes, max_size=40))
def test_a_restarted_store_has_the_same_accounts(
    commands: Sequence[ChangeAccounts],
) -> None:
    made = Accounts()
    for command in commands:
        before, told = made.store.accounts.state, made.told
        [outcome] = do(made.store, command)
        has_changed = made.store.accounts.state is not before
        assert made.told == told + has_changed
        if outcome.status is OutcomeStatus.REFUSED:
            assert not has_changed
    now = made.store.accounts
    again = type(now).load(made.store.engine)
    assert (again.users, again.roles, again.state) == (now.users, now.roles, now.state)
    if now.state.is_enabled:
        assert b"root" in now.users[b"root"].roles
    for user in now.users.values():
        assert list(user.roles) == sorted(set(user.roles))
        assert now.roles.keys() | {b"root"} >= set(user.roles)


def test_users(made: Accounts) -> None:
    assert made.reason(K.ADD_USER, b"ann", secret=b"1") is None
    assert made.reason(K.ADD_USER, b"ann") is Reason.USER_EXISTS
    assert made.reason(K.SET_SECRET, b"bob", secret=b"2") is Reason.NO_USER
    assert made.reason(K.SET_SECRET, b"ann", secret=b"2") is None
    assert made.store.accounts.users == {b"ann": UserRecord(b"2")}
    assert made.reason(K.GRANT_ROLE, b"ann", b"r") is Reason.NO_ROLE
    assert made.reason(K.GRANT_ROLE, b"bob", b"root") is Reason.NO_USER
    for role in (b"s", b"r"):
        assert made.reason(K.ADD_ROLE, role) is None
        assert made.reason(K.GRANT_ROLE, b"ann", role) is None
    assert made.store.accounts.users[b"ann"].roles == (b"r", b"s")
    assert made.reason(K.REVOKE_ROLE, b"ann", b"x") is Reason.ROLE_NOT_GRANTED
    assert made.reason(K.REVOKE_ROLE, b"ann", b"r") is None
    assert made.reason(K.DELETE_ROLE, b"s") is None
    assert made.store.accounts.users == {b"ann": UserRecord(b"2")}
    assert made.reason(K.DELETE_USER, b"ann") is None
    assert made.reason(K.DELETE_USER, b"ann") is Reason.NO_USER


def test_a_user_without_a_secret_gets_none(made: Accounts) -> None:
    made.reason(K.ADD_USER, b"ann")
    assert made.reason(K.SET_SECRET, b"ann", secret=b"1") is None
    assert made.store.accounts.users == {b"ann": UserRecord(b"")}


def test_roles(made: Accounts) -> None:
    a, ab = one_key(b"a"), KeyRange(b"a", b"b")
    read, write = KeyRight.READ, KeyRight.WRITE
    assert made.reason(K.GRANT_KEYS, b"r", grant=KeyGrant(a, read)) is Reason.NO_ROLE
    assert made.reason(K.ADD_ROLE, b"r") is None
    assert made.reason(K.ADD_ROLE, b"r") is Reason.ROLE_EXISTS
    for keys, right in ((with_prefix(b"b"), read), (ab, read), (a, read), (ab, write)):
        assert made.reason(K.GRANT_KEYS, b"r", grant=KeyGrant(keys, right)) is None
    assert made.store.accounts.roles[b"r"] == (
        KeyGrant(a, read),
        KeyGrant(ab, write),
        KeyGrant(with_prefix(b"b"), read),
    )
    other = KeyGrant(KeyRange(b"a", b"c"), read)
    assert made.reason(K.REVOKE_KEYS, b"r", grant=other) is Reason.KEYS_NOT_GRANTED
    assert made.reason(K.REVOKE_KEYS, b"r", grant=KeyGrant(ab, read)) is None
    assert len(made.store.accounts.roles[b"r"]) == 2
    assert made.reason(K.DELETE_ROLE, b"x") is Reason.NO_ROLE


def test_enabled_accounts_have_a_root(made: Accounts) -> None:
    assert made.reason(K.ENABLE) is Reason.NO_ROOT_USER
    made.reason(K.ADD_USER, b"root", secret=b"1")
    assert made.reason(K.ENABLE) is Reason.NO_ROOT_ROLE
    made.reason(K.GRANT_ROLE, b"root", b"root")
    made.reason(K.ADD_ROLE, b"root")
    assert made.reason(K.ENABLE) is None
    for change in (
        (K.DELETE_USER, b"root"),
        (K.DELETE_ROLE, b"root"),
        (K.REVOKE_ROLE, b"root", b"root"),
    ):
        assert made.reason(*change) is Reason.ROOT_IS_REQUIRED
    assert made.reason(K.DISABLE) is None
    assert made.reason(K.DELETE_USER, b"root") is None


def test_the_state_tells_whether_rights_were_lost(made: Accounts) -> None:
    read, both = KeyRight.READ, KeyRight.READ_WRITE
    keys = one_key(b"k")
    for revokes, *command in (
        (False, K.ADD_USER, b"ann", b"", b"1"),
        (False, K.ADD_ROLE, b"r"),
        (False, K.GRANT_ROLE, b"ann", b"r"),
        (False, K.GRANT_KEYS, b"r", b"", b"", KeyGrant(keys, both)),
        (True, K.GRANT_KEYS, b"r", b"", b"", KeyGrant(keys, read)),
        (True, K.SET_SECRET, b"ann", b"", b"2"),
        (True, K.REVOKE_KEYS, b"r", b"", b"", KeyGrant(keys, read)),
        (True, K.REVOKE_ROLE, b"ann", b"r"),
        (True, K.DELETE_ROLE, b"r"),
        (True, K.DELETE_USER, b"ann"),
    ):
        before = made.store.accounts.state
        assert made.reason(*command) is None  # type: ignore[arg-type]
        after = made.store.accounts.state
        assert after.revision == before.revision + 1
        assert (after.revoked == after.revision) is revokes, command


def test_the_key_for_tokens_is_set_once(made: Accounts) -> None:
    for key in (b"one", b"two"):
        made.reason(K.SET_TOKEN_KEY, secret=key)
        assert made.store.accounts.state.token_key == b"one"
    made.reason(K.ADD_USER, b"root", secret=b"1")
    made.reason(K.GRANT_ROLE, b"root", b"root")
    made.reason(K.ENABLE)
    made.reason(K.DISABLE)
    assert made.store.accounts.state.token_key == b""


def test_limits(made: Accounts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts, "MAX_ACCOUNTS", 1)
    monkeypatch.setattr(accounts, "MAX_GRANTS", 1)
    for kind in (K.ADD_USER, K.ADD_ROLE):
        assert made.reason(kind, b"a") is None
        assert made.reason(kind, b"b") is Reason.TOO_MANY_ACCOUNTS
    for key, refused in ((b"k", None), (b"k", None), (b"l", Reason.TOO_MANY_ACCOUNTS)):
        grant = KeyGrant(one_key(key), KeyRight.READ)
        assert made.reason(K.GRANT_KEYS, b"a", grant=grant) is refused


def test_a_snapshot_brings_the_accounts(made: Accounts) -> None:
    made.reason(K.ADD_USER, b"ann", secret=b"1")
    other = Accounts()
    view = made.store.open_snapshot()
    receiver = other.store.receive_snapshot()
    for chunk in view.chunks():
        receiver.write(chunk)
    receiver.finish()
    other.store.install(receiver)
    assert other.store.accounts.users == made.store.accounts.users
    assert other.told == 1
