"""The data of one cluster as the start of another."""

from __future__ import annotations

import pytest

from kvdb.common.key_range import with_prefix
from kvdb.core.raft.messages import ConfChangeType
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.first_enabling import RECORD_ENABLING, was_ever_enabled
from kvdb.core.store.commands import (
    AdvanceLeaseClock,
    Command,
    Delete,
    EndLease,
    GrantLease,
    Member,
    OutcomeStatus,
    Put,
    RenewLease,
    SetAlarm,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.pair_kinds import all_taken_over, pairs_taken_over
from kvdb.core.store.snapshots.etcd_accounts import role_pairs
from kvdb.core.store.store import Store
from tests.support.entries import Changer, bootstrap, do

K = AccountChange
NEW = [Member(4, "http://d:4"), Member(2, "http://b:2")]
ACCOUNTS = (
    ChangeAccounts(K.ADD_USER, b"root", secret=b"hashed"),
    ChangeAccounts(K.GRANT_ROLE, b"root", b"root"),
    ChangeAccounts(K.ADD_ROLE, b"app"),
    ChangeAccounts(
        K.GRANT_KEYS, b"app", grant=KeyGrant(with_prefix(b"/a"), KeyRight.READ)
    ),
    ChangeAccounts(K.ADD_USER, b"ann"),
    ChangeAccounts(K.GRANT_ROLE, b"ann", b"app"),
    ChangeAccounts(K.ENABLE),
    ChangeAccounts(K.SET_TOKEN_KEY, secret=b"signs tokens"),
)


def filled(*commands: Command) -> Store:
    store = Store.open(MemoryEngines())
    bootstrap(store)
    do(store, *commands)
    return store


def taken_over(old: Store) -> Store:
    """A store with what a new cluster takes over."""
    engines = MemoryEngines()
    engines.open().write(dict(pairs_taken_over(all_taken_over(old.engine))))
    return Store.open(engines)


def anew(old: Store, revision: int = 1000) -> Store:
    store = taken_over(old)
    store.begin_anew(99, NEW, revision)
    return store


def test_a_store_can_begin_a_new_cluster() -> None:
    old = filled(
        Put(b"/a", b"1", idempotency_key=b"t"), Put(b"/a", b"2"), Delete(b"/b")
    )
    changer = Changer(old)
    changer.change(ConfChangeType.ADD_LEARNER_NODE, 9, "http://i:9")
    changer.change(ConfChangeType.REMOVE_NODE, 9)
    assert old.removed == {9}
    store = anew(old)
    for again in (store, Store.open(store.engines)):
        assert again.cluster_id == 99
        assert (again.applied_index, again.applied_term) == (1, 1)
        assert (again.revision, again.compacted_revision) == (1000, 1000)
        assert [*again.members] == [2, 4]
        assert again.conf_state.voters == (2, 4)
        assert again.removed == set()
        for low, high in ((b"i", b"l"), (b"ml", b"mm")):
            assert [*again.engine.scan(low, high)] == [*old.engine.scan(low, high)]
        assert not list(again.engine.scan(b"h", b"i"))
        assert not list(again.engine.scan(b"v", b"w"))
    [outcome] = do(store, Put(b"/a", b"3"))
    assert outcome.revision == 1001
    [outcome] = do(store, Put(b"/a", b"1", idempotency_key=b"t"))
    assert outcome.revision == 2, "a retry gets the outcome from before"


def test_all_pairs_of_a_store_are_taken_over_alike() -> None:
    """In the order of a backup, which has also those that are left out."""
    old = filled(
        *ACCOUNTS, GrantLease(3, 9), Put(b"/a", b"", lease=3), SetAlarm(0, True)
    )
    everything = dict(pairs_taken_over(old.engine.scan(b"", b"\xff")))
    assert everything == dict(pairs_taken_over(all_taken_over(old.engine)))


def test_revisions_do_not_go_back() -> None:
    with pytest.raises(AssertionError, match="decreases"):
        anew(filled(Put(b"/a", b"1"), Put(b"/a", b"2")), 1)


def test_users_and_roles_are_kept() -> None:
    old = filled(*ACCOUNTS)
    store = anew(old)
    assert store.accounts.users == old.accounts.users
    assert store.accounts.roles == old.accounts.roles
    assert store.accounts.state.is_enabled
    assert store.accounts.state.revision == old.accounts.state.revision
    assert not store.accounts.state.token_key, "tokens of the old cluster are valid"


@pytest.mark.parametrize("keeps_history", [False, True])
def test_the_decision_to_disable_accounts_is_not_taken_over(keeps_history) -> None:
    old = filled(*ACCOUNTS, RECORD_ENABLING, ChangeAccounts(K.DISABLE))
    assert was_ever_enabled(old.accounts)
    store = taken_over(old)
    store.begin_anew(99, NEW, store.revision, keeps_history=keeps_history)
    for again in (store, Store.open(store.engines)):
        assert not was_ever_enabled(again.accounts)
        assert [*again.accounts.roles] == [b"app"]
    assert [name for name, _ in role_pairs(old.engine)] == [b"app"]


def test_without_root_users_and_roles_are_disabled() -> None:
    """An earlier release has restored this one without its users."""
    old = filled(*ACCOUNTS)
    old.engine.write({b"uroot": None, b"uann": None})
    store = taken_over(old)
    assert store.begin_anew(99, NEW, 1000)
    for again in (store, Store.open(store.engines)):
        assert not again.accounts.state.is_enabled
        assert [*again.accounts.roles] == [b"app"]
    assert not taken_over(filled(*ACCOUNTS)).begin_anew(99, NEW, 1000)
    assert not taken_over(filled()).begin_anew(99, NEW, 1000)


def test_keys_stay_attached_to_their_leases() -> None:
    old = filled(
        GrantLease(3, 60),
        Put(b"/a", b"", lease=3),
        Put(b"/b", b""),
        AdvanceLeaseClock(1, 3000),
        RenewLease(3),
        AdvanceLeaseClock(1, 3000),
        AdvanceLeaseClock(1, 3000),
    )
    store = anew(old)
    lease = store.leases.by_id[3]
    assert (lease.ttl, store.leases.ms_since_renewal(lease)) == (60, 0)
    outcomes = do(store, RenewLease(3), EndLease(3, lease.renewed_index), EndLease(3))
    assert [one.status for one in outcomes] == [
        OutcomeStatus.DONE,
        OutcomeStatus.CONDITION_FAILED,
        OutcomeStatus.DONE,
    ]
    assert store.get(b"/a") is None
    assert store.get(b"/b") is not None


def test_a_renewal_is_never_taken_for_one_of_the_old_cluster() -> None:
    """Whatever its index there was."""
    for before in range(5):
        puts = [Put(b"/a", b"")] * before
        store = anew(filled(*puts, GrantLease(3, 60)))
        granted = store.leases.by_id[3].renewed_index
        do(store, *puts, RenewLease(3))
        assert store.leases.by_id[3].renewed_index > granted


def test_keys_are_attached_again() -> None:
    """An earlier release has restored these without attaching them."""
    old = filled(GrantLease(3, 60), Put(b"/a", b"", lease=3), Put(b"/b", b"", lease=3))
    for name, _ in [*old.engine.scan(b"a", b"b")]:
        old.engine.write({name: None})
    assert [*anew(old).leases.keys_of(anew(old)._batch, 3)] == [b"/a", b"/b"]
    old.engine.write({b"l" + (3).to_bytes(8, "big"): None})
    store = anew(old)
    assert not [*store.engine.scan(b"a", b"b")], "attached to a lease that has ended"
    assert store.get(b"/a") is not None
