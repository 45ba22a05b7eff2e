"""The largest allowed form of each command is carried by every format."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import get_args

import pytest
from twisted.internet.task import Clock

from kvdb.common.key_range import KeyRange, one_key
from kvdb.core.backup.file_format import BackupReader
from kvdb.core.peer.codec import decode_messages, encode_frames
from kvdb.core.peer.framing import FrameType, encode_frame
from kvdb.core.peer.snapshots import MAX_CHUNK_BYTES
from kvdb.core.raft.messages import Entry, Message, MessageType
from kvdb.core.store import limits
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.accounts import (
    MAX_ACCOUNTS,
    MAX_GRANTS,
    encode_role,
    encode_user,
)
from kvdb.core.store.access.accounts import UserRecord as User
from kvdb.core.store.alarms import MAX_ALARMS
from kvdb.core.store.codecs.command_codec import encode_command, join_commands
from kvdb.core.store.commands import (
    MAX_IDEMPOTENCY_KEY_BYTES,
    Add,
    AdvanceLeaseClock,
    AdvanceRevision,
    Command,
    Compact,
    Delete,
    EndLease,
    ForgetLeases,
    GrantLease,
    LeaseCommand,
    OutcomeStatus,
    Put,
    RecordVersion,
    RegisterInstance,
    RenewLease,
    RenewLeases,
    SetAlarm,
    SetMember,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.limits import (
    MAX_HASH_BYTES,
    MAX_KEY_BYTES,
    MAX_MEMBER_BYTES,
    MAX_NAME_BYTES,
    MAX_STORED_BYTES,
    excess_of,
)
from kvdb.core.store.snapshots.snapshot import MAX_PAIR_BYTES, SnapshotReader
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import (
    MAX_CHANGED_KEYS,
    DeleteKeys,
    PutKey,
    Transaction,
)
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.records import MAX_ENTRY_BYTES
from kvdb.tools.offline.backups.archive import verify
from kvdb.tools.offline.directory import real_disk
from kvdb.tools.offline.restore import NewCluster, restore
from simulation.filesystem import SimulatedFileSystem
from tests.support.entries import bootstrap
from tests.support.stopped import read_directory
from tests.tools.offline.member import backup_of, nothing

K = AccountChange
LEASE = 2**64 - 1
TOKEN = b"t" * MAX_IDEMPOTENCY_KEY_BYTES
HASH = b"h" * MAX_HASH_BYTES


def key(number: int, first: bytes = b"k") -> bytes:
    """One of the longest keys."""
    return (first + b"%05d" % number).ljust(MAX_KEY_BYTES, b"k")


def name(number: int) -> bytes:
    """One of the longest names."""
    return (b"%05d" % number).ljust(MAX_NAME_BYTES, b"n")


def grant(number: int) -> KeyGrant:
    return KeyGrant(KeyRange(key(number), key(number) + b"\0"), KeyRight.READ_WRITE)


def filled() -> Store:
    """A store that has room for one more role, and for one more range in another."""
    engines = MemoryEngines()
    roles = range(1, MAX_ACCOUNTS)
    engines.open().write(
        {
            b"u" + name(0): encode_user(User(HASH, tuple(map(name, roles[1:])))),
            b"o" + name(1): encode_role([grant(n) for n in range(1, MAX_GRANTS)]),
            **{b"o" + name(role): b"" for role in roles[1:]},
        }
    )
    store = Store.open(engines)
    bootstrap(store)
    return store


def fitted(first: bytes, second: bytes) -> Transaction:
    """A transaction whose entry has the greatest length, with two values."""
    long = PutKey(first, bytes(MAX_STORED_BYTES))
    token = b"f" * len(TOKEN)
    empty = Transaction(success=(long, PutKey(second, b"")), idempotency_key=token)
    left = MAX_ENTRY_BYTES - len(join_commands([encode_command(1, 1, 1, empty)]))
    steps = (long, PutKey(second, bytes(left)))
    return Transaction(success=steps, idempotency_key=token)


def largest() -> Iterator[Command]:
    """
    The largest forms of all commands, in an order in which all can be carried out.
    """
    yield GrantLease(LEASE, 2**63)
    yield Put(key(0), bytes(MAX_STORED_BYTES), idempotency_key=TOKEN, lease=LEASE)
    yield Delete(key(0), idempotency_key=b"d" * len(TOKEN))
    yield fitted(key(1), key(2))
    # As many keys as a transaction may set and delete; the history has them in a pair.
    many = range(MAX_CHANGED_KEYS)
    leased = [PutKey(key(n, b"l"), b"", LEASE) for n in many]
    yield Transaction(success=leased)
    yield Transaction(
        success=[
            *(PutKey(key(n, b"m"), b"") for n in many),
            DeleteKeys(KeyRange(b"l", b"m")),
        ]
    )
    yield Transaction(success=leased)
    yield RenewLease(LEASE)
    yield RenewLeases((LEASE,) * 1000)
    yield ForgetLeases((LEASE,) * 1000)
    yield RecordVersion(8)
    yield Add(b"n" * limits.MAX_KEY_BYTES, -(2**63 - 1), b"a" * 256, LEASE - 1, 60)
    yield AdvanceLeaseClock(1, 2**64 - 1)
    yield EndLease(LEASE)
    yield Compact(2)
    yield RegisterInstance(1, 2**64 - 1)
    for number in range(MAX_ALARMS):
        yield SetAlarm(2**64 - 1 - number, is_active=True)
    yield AdvanceRevision(2**52)
    urls = ("http://" + "c" * 1000,) * (MAX_MEMBER_BYTES // 1024)
    yield SetMember(1, "http://" + "a" * 63 + ":1", "é" * 255, urls[1:])
    for kind, command in {
        K.ADD_ROLE: ChangeAccounts(K.ADD_ROLE, name(MAX_ACCOUNTS)),
        K.GRANT_ROLE: ChangeAccounts(K.GRANT_ROLE, name(0), name(1)),
        K.GRANT_KEYS: ChangeAccounts(K.GRANT_KEYS, name(1), grant=grant(0)),
        K.SET_SECRET: ChangeAccounts(K.SET_SECRET, name(0), secret=HASH[1:]),
        K.ADD_USER: ChangeAccounts(K.ADD_USER, b"root", secret=HASH),
        K.ENABLE: None,
        K.SET_TOKEN_KEY: ChangeAccounts(K.SET_TOKEN_KEY, secret=HASH),
        K.REVOKE_KEYS: ChangeAccounts(K.REVOKE_KEYS, name(1), grant=grant(1)),
        K.REVOKE_ROLE: ChangeAccounts(K.REVOKE_ROLE, name(0), name(2)),
        K.DELETE_ROLE: ChangeAccounts(K.DELETE_ROLE, name(3)),
        K.DELETE_USER: ChangeAccounts(K.DELETE_USER, b"root"),
        K.DISABLE: ChangeAccounts(K.DISABLE),
    }.items():
        if kind is K.ENABLE:
            yield ChangeAccounts(K.GRANT_ROLE, b"root", b"root")
        yield command or ChangeAccounts(kind)
        if kind is K.SET_TOKEN_KEY:
            yield ChangeAccounts(K.DISABLE)


def kinds() -> set[type]:
    """The types of commands, and the kinds of those of accounts."""
    return {*get_args(Command), *get_args(LeaseCommand)} - {LeaseCommand}


class Carrier:
    """Carries entries as a cluster does: by a frame, a log and a store."""

    def __init__(self, store: Store) -> None:
        self.store = store
        clock = Clock()
        self.disk = SimulatedFileSystem(clock, Random(1))
        self.log = WriteAheadLog.open(self.disk, "/log", clock)

    def carry(self, command: Command) -> None:
        """Propose and apply a command."""
        index = self.store.applied_index + 1
        encoded = encode_command(1, index, 1, command)
        assert excess_of(command, encoded) is None
        entry = Entry(1, index, data=join_commands([encoded]))
        message = Message(MessageType.APP, 2, 1, 1, entries=[entry])
        [(body, _)] = encode_frames([message])
        encode_frame(FrameType.MESSAGES, body)
        [received] = decode_messages(body)
        self.log.append(received.entries, None)
        [logged] = self.log.entries(index, index + 1, 1 << 30)
        [(_, _, outcome)] = self.store.apply([logged])
        assert outcome.status is OutcomeStatus.DONE, (type(command), outcome.reason)


def copied(chunks: Sequence[bytes]) -> Store:
    """Another member's store, made of a snapshot."""
    store = Store.open(MemoryEngines())
    receiver = store.receive_snapshot()
    for chunk in chunks:
        assert len(chunk) <= MAX_CHUNK_BYTES
        receiver.write(chunk)
    receiver.finish()
    store.install(receiver)
    return store


@pytest.mark.slow
def test_every_command_in_its_largest_form(tmp_path: Path) -> None:
    store = filled()
    carrier = Carrier(store)
    carrier.log.reset(1, 1, carrier.log.hard_state)
    carried, changed = set(), set()
    for command in largest():
        carrier.carry(command)
        carried.add(type(command))
        if isinstance(command, ChangeAccounts):
            changed.add(command.kind)
    assert (carried, changed) == (kinds(), set(K))
    longest = max(len(k) + len(v) for k, v in store.engine.scan(b"", b"\xff"))
    assert 0.9 * MAX_ENTRY_BYTES < longest < MAX_PAIR_BYTES
    chunks = list(store.open_snapshot().chunks())
    assert {chunk[0] for chunk in chunks} == {1, 2, 3}  # which every release reads
    assert copied(chunks).digest() == store.digest()
    path = tmp_path / "backup"
    path.write_bytes(backup_of(store))
    contents = verify(str(path), nothing)
    cluster = NewCluster(members={1: "http://a:1"})
    restore(real_disk(), str(path), str(tmp_path / "1"), 1, cluster, nothing)
    with read_directory(str(tmp_path / "1")) as (_, restored):
        assert len(list(restored.engine.scan(b"k", b"l"))) == contents.keys
        assert restored.accounts.roles == store.accounts.roles


TOO_LONG: dict[str, Command] = {
    "the key has 8193 bytes": Put(key(0) + b"k", b""),
    "the value has 15728641 bytes": Put(b"k", bytes(MAX_STORED_BYTES + 1)),
    "the idempotency key has 257": Put(b"k", b"", idempotency_key=TOKEN + b"t"),
    "idempotency key has 257 bytes": Delete(b"k", idempotency_key=TOKEN + b"t"),
    "a key has 8193 bytes": Transaction(
        failure=[Transaction(success=[PutKey(key(0) + b"k", None)])]
    ),
    "a value has 15728641 bytes": Transaction(
        success=[PutKey(b"k", bytes(MAX_STORED_BYTES + 1))]
    ),
    "the request takes": Transaction(
        success=[*fitted(b"a", b"b").success, DeleteKeys(one_key(b"c"))],
        idempotency_key=TOKEN,
    ),
    "the name has 257 bytes": ChangeAccounts(K.ADD_USER, name(0) + b"n"),
    "name has 257 bytes": ChangeAccounts(K.ADD_ROLE, name(0) + b"n"),
    "the hashed secret has 1025": ChangeAccounts(K.SET_SECRET, b"a", b"", HASH + b"h"),
    "the key has 8193 bytes, the limit is 8192": ChangeAccounts(
        K.GRANT_KEYS, b"r", grant=KeyGrant(one_key(key(0) + b"k"), KeyRight.READ)
    ),
    "the end of the range has 8193 bytes": ChangeAccounts(
        K.GRANT_KEYS, b"r", grant=KeyGrant(KeyRange(b"k", key(0) + b"k"), KeyRight.READ)
    ),
    "the member's record has": SetMember(1, name="n" * MAX_MEMBER_BYTES),
}


@pytest.mark.parametrize("why", TOO_LONG)
def test_a_byte_more_is_refused(why: str) -> None:
    command = TOO_LONG[why]
    excess = excess_of(command, encode_command(1, 1, 1, command))
    assert excess is not None
    assert why in excess


def test_what_is_not_stored_has_no_limit_of_its_own() -> None:
    """What earlier releases stored can be removed."""
    long = bytes(1 << 20)
    for command in (
        Delete(long),
        Transaction(success=[DeleteKeys(KeyRange(long, long + b"\1"))]),
        ChangeAccounts(
            K.REVOKE_KEYS, b"r", grant=KeyGrant(one_key(long), KeyRight.READ)
        ),
        ChangeAccounts(K.DELETE_ROLE, long),
    ):
        assert excess_of(command, encode_command(1, 1, 1, command)) is None


def test_short_commands_need_no_look() -> None:
    everything = vars(limits).items()
    bounds = [value for known, value in everything if known.startswith("MAX_")]
    assert min(bounds) >= limits.NEVER_TOO_LONG


LONG = bytes(range(256)) * (36 << 10)  # 9 MiB, and the range has it twice


def with_long_pairs() -> Store:
    """As an earlier release stored them: a role with long ranges."""
    engines = MemoryEngines()
    role = encode_role([KeyGrant(one_key(LONG), KeyRight.READ)])
    assert len(role) > MAX_PAIR_BYTES
    engines.open().write({b"oa": b"", b"ob": role, b"oc": b""})
    store = Store.open(engines)
    bootstrap(store)
    return store


@pytest.mark.slow
def test_longer_pairs_of_earlier_releases_are_sent_and_saved(tmp_path: Path) -> None:
    store = with_long_pairs()
    assert copied(list(store.open_snapshot().chunks())).digest() == store.digest()
    path = tmp_path / "backup"
    path.write_bytes(backup_of(store))
    cluster = NewCluster(members={1: "http://a:1"})
    restore(real_disk(), str(path), str(tmp_path / "1"), 1, cluster, nothing)
    with read_directory(str(tmp_path / "1")) as (_, restored):
        assert restored.accounts.roles == store.accounts.roles


def test_their_backups_can_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    store = with_long_pairs()
    monkeypatch.setattr("kvdb.core.store.snapshots.snapshot.MAX_PAIR_BYTES", 1 << 30)
    reader, snapshot, pairs = BackupReader(), SnapshotReader(), 0
    for chunk in reader.feed(backup_of(store)):
        pairs += len(snapshot.decode(chunk))
    reader.finish()
    assert snapshot.whole
    assert pairs == len(list(store.engine.scan(b"", b"\xff")))
