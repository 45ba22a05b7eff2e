"""How the store encodes and tests permits."""

from random import Random

import pytest

from kvdb.common.key_range import KeyRange, merged, with_prefix
from kvdb.core.node.writes.forwarded_proposals import is_acceptable
from kvdb.core.raft.messages import Entry
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.permit import VOID, Permit
from kvdb.core.store.applying import dry_run, preparation
from kvdb.core.store.codecs.command_codec import (
    UnknownCommand,
    encode_command,
    join_commands,
    split_permit,
    with_permit,
)
from kvdb.core.store.commands import (
    Add,
    Compact,
    Delete,
    EndLease,
    GrantLease,
    OutcomeStatus,
    Put,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from kvdb.tools.offline.files import real_filesystem
from tests.core.backup.shipped import state_of
from tests.support.accounts import account_changes
from tests.support.entries import Permitted, bootstrap, do, entry, together

LEASE = 7
GRANT = KeyGrant(with_prefix(b"/a/"), KeyRight.READ_WRITE)
K = AccountChange

COMMANDS = [
    Put(b"/a/1", b"new"),
    Put(b"/a/1", b"new", lease=LEASE, idempotency_key=b"token"),
    Put(b"/a/1", b"new", lease=8, ttl=60),
    Delete(b"/a/1"),
    Add(b"/a/sum", 1),
    GrantLease(8, 60),
    EndLease(LEASE),
    Transaction([], [PutKey(b"/a/2", b""), DeleteKeys(with_prefix(b"/a/1"))]),
    Transaction(ended_lease=LEASE),
]


def new_store(engines=None):
    store = Store.open(engines or MemoryEngines())
    bootstrap(store)
    do(store, *account_changes({"ann": [(GRANT.right, GRANT.keys)]}))
    do(store, GrantLease(LEASE, 60), Put(b"/a/1", b"old", lease=LEASE))
    return store


def permit_of(store, *more):
    return Permit(store.accounts.state.revision, *more)


def test_the_bytes_of_a_permit():
    plain = encode_command(1, 2, 3, Delete(b"k"))
    permit = Permit(4, 5, [KeyRange(b"a", b"b"), KeyRange(b"c", None)])
    data = with_permit(plain, permit)
    assert (
        data
        == (
            plain[:24]  # backups read an entry's time at a fixed offset
            + bytes.fromhex("14 0000000000000004 0000000000000005 02")
            + bytes.fromhex("00000001 61 00000001 62 00000001 63 ffffffff")
            + plain[24:]
        )
    )
    assert split_permit(data) == (permit, plain)
    assert split_permit(plain) == (None, plain)


@pytest.mark.parametrize("command", COMMANDS, ids=repr)
def test_a_valid_permit_changes_no_result(command):
    store, control = new_store(), new_store()
    permit = permit_of(store, LEASE, [GRANT.keys])
    assert do(store, Permitted(permit, command)) == do(control, command)
    assert state_of(store) == state_of(control)


@pytest.mark.parametrize("command", COMMANDS, ids=repr)
def test_a_command_with_a_void_permit_changes_nothing(command):
    store = new_store()
    before = state_of(store)
    revision = store.accounts.state.revision
    for permit in Permit(revision - 1), Permit(revision + 1), Permit(revision, LEASE):
        assert do(store, Permitted(permit, command)) == [VOID]
    assert state_of(store) == before


def test_a_void_command_does_not_learn_the_outcome_of_its_idempotency_key():
    store, put = new_store(), Put(b"/a/1", b"new", idempotency_key=b"token")
    first = do(store, Permitted(permit_of(store), put))
    assert do(store, Permitted(Permit(1), put)) == [VOID]
    assert do(store, put) == first


def test_a_permit_is_tested_at_its_own_command():
    store = new_store()
    put = Permitted(permit_of(store), Put(b"/a/1", b"new"))
    leased = Permitted(permit_of(store, LEASE, [GRANT.keys]), Put(b"/a/2", b""))
    foreign, change = Put(b"/b", b"", lease=LEASE), ChangeAccounts(K.ADD_ROLE, b"r")
    made = together(store.applied_index + 1, leased, foreign, leased, put, change, put)
    voids = [outcome == VOID for _, _, outcome in store.apply([made])]
    assert voids == [False, False, True, False, False, True]


def test_a_void_command_enters_the_hash_that_members_compare(monkeypatch):
    store, folded = new_store(), []
    monkeypatch.setattr(type(store.rolling_hash), "fold", lambda _, b: folded.append(b))
    do(store, Permitted(Permit(1), Put(b"/a/1", b"")))
    assert folded == [bytes([OutcomeStatus.REFUSED]) + bytes(8)]


def test_a_long_command_with_a_void_permit_is_not_planned(monkeypatch):
    store = new_store()
    monkeypatch.setattr(preparation, "plan_end_of_lease", None)
    assert do(store, Permitted(Permit(1), EndLease(LEASE))) == [VOID]


def test_the_changes_that_advance_the_revision_of_the_accounts():
    """They are part of the store's format, since they decide which permits are void."""
    store = Store.open(MemoryEngines())
    bootstrap(store)
    assert store.accounts.state.revision == 1
    changes = [
        (ChangeAccounts(K.ADD_USER, b"root", secret=b"x"), 1),
        (ChangeAccounts(K.ADD_USER, b"root"), 0),
        (ChangeAccounts(K.GRANT_ROLE, b"root", b"root"), 1),
        (ChangeAccounts(K.GRANT_ROLE, b"root", b"root"), 0),
        (ChangeAccounts(K.DISABLE), 0),
        (ChangeAccounts(K.ENABLE), 0),
        (ChangeAccounts(K.SET_TOKEN_KEY, secret=b"key"), 0),
        (ChangeAccounts(K.ADD_USER, b"ann"), 1),
        (ChangeAccounts(K.SET_SECRET, b"ann", secret=b"y"), 1),
        (ChangeAccounts(K.ADD_ROLE, b"r"), 1),
        (ChangeAccounts(K.GRANT_KEYS, b"r", grant=GRANT), 1),
        (ChangeAccounts(K.GRANT_KEYS, b"r", grant=GRANT), 1),
        (ChangeAccounts(K.REVOKE_KEYS, b"r", grant=GRANT), 1),
        (ChangeAccounts(K.GRANT_ROLE, b"ann", b"r"), 1),
        (ChangeAccounts(K.REVOKE_ROLE, b"ann", b"r"), 1),
        (ChangeAccounts(K.DELETE_ROLE, b"r"), 1),
        (ChangeAccounts(K.DELETE_USER, b"ann"), 1),
        (ChangeAccounts(K.DISABLE), 1),
    ]
    assert {change.kind for change, _ in changes} == {*AccountChange}
    for change, step in changes:
        before = store.accounts.state.revision
        do(store, change)
        assert store.accounts.state.revision == before + step, change


def test_a_rotation_of_the_key_of_tokens_voids_permits():
    store = new_store()
    do(store, ChangeAccounts(K.REVOKE_ROLE, b"ann", b"ann"))
    permit = permit_of(store)
    do(store, ChangeAccounts(K.DISABLE), ChangeAccounts(K.ENABLE))
    assert not store.honors(permit)


@pytest.mark.parametrize("seed", range(20))
def test_a_lease_must_have_no_key_outside_of_the_ranges(seed):
    random, store = Random(seed), new_store()
    words = [b"\0", b"a", b"a\0", b"ab", b"b", b"c", b"\xff", b"\xff\xff"]
    lease = random.choice([1, 255, 2**64 - 1])
    keys = random.sample(words, random.randrange(3))
    do(store, GrantLease(lease, 60), *(Put(key, b"", lease=lease) for key in keys))
    for _ in range(30):
        ends = [sorted(random.sample([b"", *words], 2)) for _ in range(3)]
        ranges = merged([KeyRange(a, random.choice([b, b, None])) for a, b in ends])
        is_within = all(any(key in one for one in ranges) for key in keys)
        permit = permit_of(store, lease, ranges)
        assert store.honors(permit) == store.honors_quickly(permit) == is_within
        assert (do(store, Permitted(permit, Delete(b"none"))) != [VOID]) == is_within


def test_many_deleted_keys_count_only_outside_of_the_ranges(tmp_path, monkeypatch):
    monkeypatch.setattr(dry_run, "MAX_SKIPPED_RECORDS", 10)
    store = new_store(RocksEngines(real_filesystem(), str(tmp_path)))
    keys = [b"/b/%d" % number for number in range(30)]
    do(store, *(Put(key, b"", lease=LEASE) for key in keys))
    do(store, *map(Delete, keys))
    narrow = permit_of(store, LEASE, [GRANT.keys])
    assert store.honors(narrow)
    assert not store.honors_quickly(narrow)
    assert store.honors_quickly(permit_of(store, LEASE, [KeyRange(b"/a", b"/c")]))
    store.close()


def malformed():
    plain = encode_command(1, 2, 3, Put(b"k", b"v"))
    whole = with_permit(plain, Permit(1, 2, [GRANT.keys]))
    yield from (whole[:end] for end in range(25, len(whole) - len(plain) + 25))
    yield with_permit(whole, Permit(1))
    yield with_permit(encode_command(1, 2, 3, Compact(1)), Permit(1))
    for first in KeyRange(b"a", None), KeyRange(b"a", b"c"), KeyRange(b"c", b"d"):
        yield with_permit(plain, Permit(1, 2, [first, KeyRange(b"b", b"bb")]))


def test_a_malformed_permit_is_neither_applied_nor_accepted_by_the_leader():
    store = new_store()
    index = store.applied_index + 1
    assert is_acceptable(entry(index, Permitted(Permit(1), Put(b"k", b"v"))))
    for data in malformed():
        made = Entry(1, index, data=join_commands([data]))
        assert not is_acceptable(made)
        with pytest.raises(UnknownCommand):
            store.apply([made])


@pytest.mark.slow
def test_the_real_limit_on_skipped_records(tmp_path):
    store = new_store(RocksEngines(real_filesystem(), str(tmp_path)))
    for group in range(dry_run.MAX_SKIPPED_RECORDS // 500 + 1):
        do(
            store,
            *(Put(b"/b/%d/%d" % (group, n), b"", lease=LEASE) for n in range(500)),
        )
    do(store, Transaction(success=[DeleteKeys(KeyRange(b"/b", None))]))
    narrow = permit_of(store, LEASE, [GRANT.keys])
    assert store.honors(narrow) and not store.honors_quickly(narrow)
    store.close()
