"""Every command and format has a row that says since when members know it."""

from __future__ import annotations

from enum import IntEnum
from typing import Final, get_args

from twisted.trial.unittest import SynchronousTestCase

from kvdb.common.key_range import one_key
from kvdb.core.backup import file_format as backup
from kvdb.core.node.unreplicated import apply_now
from kvdb.core.store import commands, leases, releases, store, store_state, transaction
from kvdb.core.store.access import account_change
from kvdb.core.store.codecs.command_codec import (
    CommandType,
    decode_command,
    encode_command,
)
from kvdb.core.store.commands import (
    Command,
    Compact,
    EndLease,
    GrantLease,
    Member,
    OutcomeStatus,
    Put,
    Reason,
    SetAlarm,
    SetMember,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.releases import (
    COMMAND_VERSIONS,
    KIND_VERSIONS,
    LOG_FORMATS,
    MAX_VERSION,
    OPERATIONS,
    STORE_FORMATS,
    since,
)
from kvdb.core.store.snapshots import snapshot
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import (
    Compare,
    Operation,
    PutKey,
    Relation,
    Target,
    Transaction,
)
from kvdb.core.wal import log
from tests.core.store.command_examples import EXAMPLES
from tests.core.store.suite import StoreTestCase
from tests.support.earlier_release import as_left_by_earlier_release
from tests.support.entries import bootstrap

NOT_IN_COMMANDS: Final = {OutcomeStatus, Reason}


def enumerations() -> set[type[IntEnum]]:
    """Those of which commands are made."""
    return {
        item
        for module in (account_change, commands, transaction)
        for item in vars(module).values()
        if isinstance(item, type) and issubclass(item, IntEnum) and item is not IntEnum
    } - NOT_IN_COMMANDS


class Rows(SynchronousTestCase):
    """What has no row could be sent to members that stop at it."""

    def test_each_command_has_one(self) -> None:
        self.assertEqual(set(COMMAND_VERSIONS), set(get_args(Command)))
        self.assertEqual(set(EXAMPLES), set(COMMAND_VERSIONS), "add an example")
        with_ttl = Put(b"k", b"v", lease=1, ttl=60)
        self.assertEqual(since(with_ttl), 8)
        self.assertEqual(decode_command(encode_command(0, 0, 0, with_ttl))[1], with_ttl)
        with_leases = Transaction(created_lease=1, ttl=60, ended_lease=2)
        self.assertEqual(since(with_leases), 10)
        decoded = decode_command(encode_command(0, 0, 0, with_leases))[1]
        self.assertEqual(decoded, with_leases)
        examples = [*EXAMPLES.values(), with_ttl, with_leases]
        encoded = {encode_command(0, 0, 0, one)[24] for one in examples}
        self.assertEqual(encoded, set(CommandType) - {CommandType.PERMIT})

    def test_each_part_of_a_command_has_one(self) -> None:
        self.assertEqual(set(OPERATIONS), set(get_args(Operation)))
        self.assertEqual(set(KIND_VERSIONS), enumerations())
        for kind, rows in KIND_VERSIONS.items():
            self.assertEqual(set(rows), set(kind), kind)

    def test_each_format_has_one(self) -> None:
        for formats, newest in (
            (STORE_FORMATS, store_state.STORE_FORMAT),
            (LOG_FORMATS, log.LOG_FORMAT),
        ):
            self.assertEqual(sorted(formats), list(range(1, newest + 1)))
        # A second one of these needs a table too, so that it waits for all members.
        self.assertEqual((snapshot.SNAPSHOT_FORMAT, backup.BACKUP_FORMAT), (1, 1))

    def test_the_newest_store_records_the_newest_version(self) -> None:
        """Otherwise a member that is down would block what it is known to have."""
        self.assertEqual(
            STORE_FORMATS[store_state.STORE_FORMAT], releases.NEWEST_STORED_VERSION
        )
        self.assertEqual(since(releases.NEWEST), releases.NEWEST_STORED_VERSION)
        self.assertLessEqual(max(COMMAND_VERSIONS.values()), MAX_VERSION)

    def test_a_command_is_as_new_as_its_newest_part(self) -> None:
        compare = Compare(one_key(b"k"), Target.LEASE, Relation.LESS, 1)
        inner = Transaction([compare], failure=[PutKey(b"k", b"")])
        rows = {**KIND_VERSIONS[Target], Target.LEASE: 9}
        self.patch(releases, "KIND_VERSIONS", {**KIND_VERSIONS, Target: rows})
        self.assertEqual(since(Transaction(success=[Transaction(success=[inner])])), 9)
        self.assertEqual(since(Put(b"k", b"")), 1)
        self.assertEqual(since(Put(b"k", b"", lease=1)), 4)


class Formats(StoreTestCase):
    """A store that an earlier release can read stays so for as long as possible."""

    def setUp(self) -> None:
        super().setUp()
        self.store = as_left_by_earlier_release(self.engines)

    def test_the_first_command_of_a_version_raises_the_format(self) -> None:
        for kind, command in EXAMPLES.items():
            with self.subTest(kind.__name__):
                self.setUp()
                self.do(command)
                self.reopen()
                self.assertEqual(self.store.known_version, COMMAND_VERSIONS[kind])

    def test_a_refused_command_raises_it_too(self) -> None:
        """As it is in the log, which earlier releases must read as well."""
        self.assertEqual(self.one(EndLease(1))[0], OutcomeStatus.NOT_FOUND)
        self.assertEqual(self.store.format_version, 2)

    def test_a_new_cluster_begins_with_the_newest(self) -> None:
        empty = store.Store.open(self.make_engines())
        bootstrap(empty)
        self.assertEqual(empty.format_version, store_state.STORE_FORMAT)

    def test_compactions_have_the_outcome_that_they_had(self) -> None:
        done = OutcomeStatus.DONE
        self.do(Put(b"k", b"1"), Put(b"k", b"2"), Put(b"k", b"3"))
        newest = self.store.revision
        self.assertEqual(self.one(Compact(newest - 1)), (done, newest - 1))
        self.assertEqual(self.one(Compact(newest - 2)), (done, newest - 1))
        self.assertEqual(self.one(Compact(newest + 5)), (done, newest))
        self.do(SetMember(1))
        self.assertEqual(self.one(Compact(newest + 5))[0], OutcomeStatus.REFUSED)


def test_a_member_that_starts_late_applies_as_the_others_did():
    """They may have begun the cluster with release 0.2.0."""
    store = Store.open(MemoryEngines())
    store.bootstrap(7, [Member(1, "http://a:1"), Member(2, "http://b:1")])
    assert store.known_version == 5
    commands = SetAlarm(0, True), GrantLease(1, 9), releases.NEWEST, GrantLease(2, 9)
    for command in commands:
        apply_now(store, command, 1, 0)
    assert list(store.leases.by_id) == [1]


def test_the_reserve_of_leases_begins_with_its_format(monkeypatch):
    monkeypatch.setattr(leases, "MAX_LEASES", 1)
    store = Store.open(MemoryEngines())
    store.bootstrap(7, [Member(1, "http://a:1"), Member(2, "http://b:1")])
    commands = GrantLease(1, 9), GrantLease(2, 9), releases.NEWEST, GrantLease(3, 9)
    for command in commands:
        apply_now(store, command, 1, 0)
    assert list(store.leases.by_id) == [1, 3]


def test_the_full_sweep_begins_with_its_format():
    store = Store.open(MemoryEngines())
    store.bootstrap(7, [Member(1, "http://a:1"), Member(2, "http://b:1")])
    for command in Put(b"k", b"1"), Put(b"k", b"2"), Compact(3):
        apply_now(store, command, 1, 0)
    assert not store.compact_slice(100)
    apply_now(store, releases.NEWEST, 1, 0)
    assert not store.is_swept
    assert not store.compact_slice(100)
