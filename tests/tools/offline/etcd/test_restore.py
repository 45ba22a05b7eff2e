"""Restores from files in etcd's format that the tests write themselves."""

from __future__ import annotations

import hashlib
import json
import os
import random
import struct
import subprocess
import sys
from contextlib import closing
from io import BytesIO

import bcrypt
import click
import pytest
from google_crc32c import extend as extend_crc32c

from kvdb.api.etcd.messages import DeleteRangeRequest, PutRequest, TxnRequest
from kvdb.common.key_range import one_key
from kvdb.core.access.secrets import parse_hashed
from kvdb.core.bolt import records
from kvdb.core.bolt.pages import PAGE_BYTES
from kvdb.core.bolt.reader import BoltReader
from kvdb.core.bolt.records import EtcdUser, KeyValue, Permission, revision_key
from kvdb.core.bolt.writer import BoltWriter, Bucket
from kvdb.core.node.storage.history_age import revision_at
from kvdb.core.node.unreplicated import apply_now
from kvdb.core.store.access.account_change import KeyGrant, KeyRight
from kvdb.core.store.commands import Compact, Put
from kvdb.core.store.engine import rocks
from kvdb.core.store.engine.rocks import RocksEngine
from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import DiskFull
from kvdb.tools.cli.files import etcd_notes
from kvdb.tools.offline.directory import real_disk
from kvdb.tools.offline.etcd import keys as etcd_keys
from tests.support.offline_commands import CLUSTER, run, status
from tests.support.stopped import read_directory

U64 = struct.Struct(">Q")


def changes(*revisions, first=2):
    """The bucket `key` for revisions that are lists of (key, value or None, lease)."""
    pairs, known = [], {}
    for revision, steps in enumerate(revisions, first):
        for number, (key, value, *lease) in enumerate(steps):
            name = revision_key(revision, number)
            if value is None:
                known.pop(key, None)
                pairs.append((name + b"t", records.encode_key_value(KeyValue(key))))
                continue
            create, version = known.get(key, (revision, 0))
            known[key] = create, version + 1
            entry = KeyValue(key, create, revision, version + 1, value, *lease)
            pairs.append((name, records.encode_key_value(entry)))
    return pairs


def database(**buckets):
    writer = BoltWriter(
        [Bucket.of(one, *buckets.get(one.decode(), ())) for one in records.BUCKETS]
    )
    list(writer.plan())
    return b"".join(writer.pages())


def snapshot(**buckets):
    data = database(**buckets)
    return data + hashlib.sha256(data).digest()


def compacted(revision, name=b"finishedCompactRev"):
    return [(name, revision_key(revision))]


def lease(number, ttl, remaining=b""):
    return U64.pack(number), records.encode_lease(number, ttl) + remaining


SOME = changes(*([(b"k%d" % (n % 70), b"v" * (n % 300))] for n in range(400)))


@pytest.fixture
def restore(tmp_path):
    def restore(data, *options, node=1, step=("--revision-step=0",)):
        source = tmp_path / "source"
        if data is not None:
            source.write_bytes(data)
        target = [
            "--data-dir",
            tmp_path / str(node),
            "--id",
            node,
            "--cluster",
            CLUSTER,
        ]
        return run("snapshot", "restore", source, *target, *step, *options)

    return restore


@pytest.fixture
def restored(restore, tmp_path):
    """Restore a file, check the result with fsck, and open the store."""

    def restored(data, *options):
        result = restore(data, *options)
        assert status(result) == 0, result.stderr
        assert status(run("fsck", tmp_path / "1")) == 0
        opened.append(read_directory(str(tmp_path / "1")))
        return opened[0].__enter__()[1], result.stderr

    opened = []
    yield restored
    for one in opened:
        one.__exit__(None, None, None)


def events_of(store):
    return [
        (revision, [(one.operation.name, one.key, one.previous) for one in events])
        for revision, events in store.events(store.history_start)
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("buckets", "revision", "compacted_revision"),
    [
        ({}, 1, 0),
        ({"key": SOME}, 401, 0),
        ({"key": SOME[:3], "meta": compacted(9)}, 9, 9),
        ({"key": SOME, "meta": compacted(99, b"scheduledCompactRev")}, 401, 99),
        ({"key": [*SOME, (revision_key(900), b"")], "meta": compacted(900)}, 900, 900),
    ],
    ids=["empty", "plain", "deletions compacted", "only scheduled", "bumped"],
)
def test_the_revision_continues(restored, buckets, revision, compacted_revision):
    store, _ = restored(snapshot(**buckets))
    assert (store.revision, store.compacted_revision) == (revision, compacted_revision)
    assert store.get(b"") is None
    assert apply_now(store, Put(b"new", b""), 1, 5).revision == revision + 1


def test_the_step_must_be_chosen(restore, tmp_path):
    choices = r"--revision-step 0,.*--revision-step 1000000,"
    with pytest.raises(click.UsageError, match=choices):
        status(restore(snapshot(key=SOME), step=()))
    assert os.listdir(tmp_path) == ["source"]


@pytest.mark.parametrize("step", [0, 1])
def test_only_a_move_keeps_the_leader_from_advancing(restored, tmp_path, step):
    _, notes = restored(snapshot(key=SOME), f"--revision-step={step}")
    assert ("revision will jump" in notes) == bool(step)
    assert (tmp_path / "1/log/RESTORED_FROM").exists() == bool(step)


def test_a_step_discards_the_history(restored):
    store, _ = restored(snapshot(key=SOME), "--revision-step=1000")
    assert store.revision == store.compacted_revision == 1401
    assert store.get(b"k0").version == 6
    assert not list(store.engine.scan(b"v", b"w"))


def test_members_agree_whatever_the_layout(restore, tmp_path, monkeypatch):
    """One etcd has finished its compaction, and the other has only begun it."""
    first = restore(snapshot(key=SOME[29:], meta=compacted(100)), "--json")
    monkeypatch.setattr(etcd_keys, "REPLAYED_CHANGES", 7)
    meta = compacted(100, b"scheduledCompactRev")
    second = restore(snapshot(key=SOME, meta=meta), "--json", node=2)
    other = restore(snapshot(key=SOME), "--json", "--data-dir", tmp_path / "other")
    ids = [json.loads(one.stdout)["cluster_id"] for one in (first, second, other)]
    assert ids[0] == ids[1] != ids[2]
    with (
        read_directory(str(tmp_path / "1")) as (_, one),
        read_directory(str(tmp_path / "2")) as (_, two),
    ):
        assert one.digest() == two.digest()


def test_a_key_that_changes_twice_in_one_revision(restored):
    store, _ = restored(
        snapshot(
            key=changes(
                [(b"a", b"1"), (b"b", b"1")],
                [(b"a", None), (b"b", None), (b"a", b"2")],
                [(b"c", b"1"), (b"c", None)],
                [(b"a", b"3")],
                [(b"a", b"4"), (b"a", None)],
            )
        )
    )
    assert events_of(store) == [
        (2, [("PUT", b"a", 0), ("PUT", b"b", 0)]),
        (3, [("DELETE", b"b", 2), ("PUT", b"a", 2)]),
        (5, [("PUT", b"a", 3)]),
        (6, [("DELETE", b"a", 5)]),
    ]
    apply_now(store, Compact(4), 1, 5)
    store.compact_slice(100)
    assert [store.get(b"a", at).value for at in (4, 5)] == [b"2", b"3"]


def test_a_key_that_changes_twice_at_the_compacted_revision(restored):
    keys = changes(
        [(b"a", b"1")],
        [(b"a", None), (b"a", b"2"), (b"b", b"1"), (b"b", None)],
        [(b"c", b"")],
        [(b"c", b"")],
        [(b"a", b"3")],
    )
    store, _ = restored(snapshot(key=keys, meta=compacted(3)))
    events = events_of(store)
    apply_now(store, Compact(5), 1, 5)
    while store.compact_slice(100):
        pass
    assert store.get(b"a", 5).value == b"2"
    assert events[0] == (3, [("PUT", b"a", 0), ("DELETE", b"b", 0)])


def test_the_schema_of_etcd_3_6(restored):
    """Release 3.6 adds `storageVersion` to the records of 3.5."""
    meta = [
        (b"confState", b'{"voters":[1],"auto_leave":false}'),
        (b"consistent_index", U64.pack(10)),
        *compacted(50),
        *compacted(50, b"scheduledCompactRev"),
        (b"storageVersion", b"3.6.0"),
        (b"term", U64.pack(2)),
    ]
    cluster = [(b"clusterVersion", b"3.6.0"), (b"downgrade", b'{"enabled":false}')]
    members = [(b"1", b'{"id":1,"peerURLs":["http://localhost:2380"]}')]
    store, _ = restored(snapshot(key=SOME, meta=meta, cluster=cluster, members=members))
    assert (store.revision, store.compacted_revision) == (401, 50)


def test_a_very_large_revision_is_named(restored, monkeypatch):
    monkeypatch.setattr(etcd_notes, "LARGE_REVISION_KEYS", 69)
    names = [b"%d" % number for number in range(70)]
    keys = changes(*([(one, b"")] for one in names), [(one, None) for one in names])
    assert "revision 72 changes 70 keys" in restored(snapshot(key=keys))[1]


def test_a_negative_lease_id(restored):
    negative = 2**64 - 5
    keys = changes([(b"a", b"", negative)])
    store, _ = restored(snapshot(key=keys, lease=[lease(negative, 100)]))
    assert store.keys_of_lease(negative, b"", 9) == [b"a"]


def test_a_restore_uses_a_small_cache(restore, monkeypatch):
    sizes, cache = [], rocks.Cache
    monkeypatch.setattr(rocks, "Cache", lambda size: sizes.append(size) or cache(size))
    assert status(restore(snapshot(key=SOME))) == 0
    assert set(sizes) == {rocks.BULK_CACHE_BYTES}


def test_an_export_does_not_seek_single_records(restore, tmp_path, monkeypatch):
    """A seek is slow, and steps over all deleted records that follow a missing one."""
    names = [b"%03d" % number for number in range(300)]
    keys = changes(
        *([(name, b"1")] for name in names),
        [(name, b"2") for name in names[100:]],
        [(name, None) for name in names[:200]],
    )
    assert status(restore(snapshot(key=keys, meta=compacted(150)))) == 0
    store = Store.open(real_disk().engines(f"{tmp_path}/1/store"))
    sought, scan = [], rocks.RocksView.scan

    def counting(view, low, high):
        if high == low + b"\0":
            sought.append(low)
        return scan(view, low, high)

    monkeypatch.setattr(rocks.RocksView, "scan", counting)
    with closing(store), closing(store.open_etcd_snapshot(lambda: 1 << 30)) as export:
        # Changes after the snapshot was opened must not show in it.
        apply_now(store, Put(names[-1], b"later"), 1, 5)
        apply_now(store, Compact(store.revision), 1, 5)
        while store.compact_slice(100):
            pass
        data = b"".join(export.pieces())
    assert list(BoltReader.open(BytesIO(data)).pairs(records.KEYS)) == keys
    assert not sought


def test_the_marks_of_a_restored_history_suffice_for_an_export(restored, monkeypatch):
    """The export reserves its pages by them, and fails if they count too little."""
    monkeypatch.setattr("kvdb.core.store.history.MARK_BYTES", 1)
    monkeypatch.setattr(etcd_keys, "EVENT_RECORD_BYTES", 1)
    long = bytes(50_000)
    revisions = [
        [(b"a", long), (b"b", long)],
        [(b"a", None), (b"b", None), (b"a", long)],
        [(b"c", long), (b"c", None)],
        [(b"a", b""), (b"a", None)],
    ]
    store, _ = restored(snapshot(key=changes(*revisions * 5), meta=compacted(3)))
    with closing(store.open_etcd_snapshot(lambda: 1 << 30)) as export:
        data = b"".join(export.pieces())
    assert data.count(long) == 13


def test_compaction_removes_all_of_the_history(restored):
    store, _ = restored(snapshot(key=SOME, meta=compacted(50)))
    apply_now(store, Put(b"new", b""), 1, 5)
    apply_now(store, Compact(store.revision), 1, 5)
    while store.compact_slice(100):
        pass
    assert not list(store.engine.scan(b"v", b"w"))


def test_the_history_is_as_old_as_the_first_new_change(restored):
    store, _ = restored(snapshot(key=SOME))
    assert revision_at(store, 5000) == 0
    apply_now(store, Put(b"new", b""), 1, 6000)
    assert (revision_at(store, 5000), revision_at(store, 6000)) == (0, 402)


def test_leases(restored):
    keys = changes([(b"a", b"", 5), (b"b", b"", 5), (b"c", b"", 7)], [(b"a", b"", 6)])
    leases = [lease(5, 100), lease(6, 100, remaining=b"\x18\x1e")]
    store, notes = restored(snapshot(key=keys, lease=leases))
    table = store.leases
    assert [table.ms_since_renewal(table.by_id[one]) for one in (5, 6)] == [0, 70_000]
    attached = [store.keys_of_lease(one, b"", 9) for one in (5, 6, 7)]
    assert attached == [[b"b"], [b"a"], []]
    assert store.get(b"c").lease == 7
    assert "1 keys name a lease that does not exist" in notes


def test_what_exceeds_the_defaults_is_kept_and_named(restored):
    keys = changes([(b"k" * 5000, b""), (b"long", bytes(2_000_000))])
    store, notes = restored(snapshot(key=keys, alarm=[(b"\x08\x01\x10\x01", b"")]))
    assert len(store.get(b"long").value) == 2_000_000
    assert store.get(b"k" * 5000).version == 1
    assert (
        "--max-key-bytes=5000 --max-value-bytes=2000000 --max-request-bytes=" in notes
    )
    assert "alarms are not restored: NOSPACE" in notes
    assert not store.alarms.active


def accounts():
    cheap = bcrypt.hashpw(b"secret", bcrypt.gensalt(4))
    users = {
        b"costly": EtcdUser(cheap.replace(b"$04$", b"$31$"), [b"gone", b"r"], True),
        b"empty": EtcdUser(b"", [], True),
        b"machine": EtcdUser(cheap, [], False),
        b"root": EtcdUser(cheap, [b"root"], True),
    }
    twice = [Permission(right, b"a", b"") for right in (0, 1)]
    role = records.encode_etcd_role(b"r", [*twice, Permission(2, b"z", b"a")])
    return {
        "auth": [(b"authEnabled", b"\1")],
        "authRoles": [(b"r", role)],
        "authUsers": [(n, records.encode_etcd_user(n, u)) for n, u in users.items()],
    }


def test_accounts(restored):
    store, notes = restored(snapshot(**accounts()))
    users = store.accounts.users
    assert store.accounts.state.is_enabled
    assert store.accounts.roles[b"r"] == (KeyGrant(one_key(b"a"), KeyRight.READ_WRITE),)
    assert (users[b"costly"].roles, users[b"machine"].secret) == ((b"r",), b"")
    assert [
        parse_hashed(users[name].secret.decode()).matches(b"secret")
        for name in (b"root", b"costly", b"empty")
    ] == [True, False, False]
    assert "need a new password" in notes
    assert ": costly, empty\n" in notes and "are as in the backup" in notes


def test_without_accounts(restored):
    store, _ = restored(snapshot(**accounts()), "--without-accounts")
    assert not store.accounts.state.is_enabled
    assert not store.accounts.users


# Damage.


@pytest.mark.slow
def test_damaged_snapshots_leave_nothing(restore, tmp_path):
    whole, chance = snapshot(key=SOME), random.Random(0)
    damaged = [whole[:size] for size in (40, PAGE_BYTES, 5 * PAGE_BYTES + 32, -32, -1)]
    for bit in chance.sample(range(8 * len(whole)), 30):
        data = bytearray(whole)
        data[bit // 8] ^= 1 << bit % 8
        damaged.append(data)
    for data in (*damaged, whole + b"\n"):
        result = restore(data)
        assert status(result) == 1
        assert "What to do" in result.stderr
        assert os.listdir(tmp_path) == ["source"]
    assert status(restore(whole[:-32], "--skip-hash-check")) == 0


@pytest.mark.slow
def test_damaged_pages_without_a_checksum(tmp_path, monkeypatch):
    """A flipped bit in a page's header or first elements is refused, or harmless."""

    def verify(data):
        (tmp_path / "db").write_bytes(data)
        return run("snapshot", "verify", tmp_path / "db", "--skip-hash-check")

    def tree_pages(data):
        """The leaves and branches, without free pages and the root bucket."""
        pages = range(2, len(data) // PAGE_BYTES - 1)
        return [one for one in pages if data[one * PAGE_BYTES] == one]

    monkeypatch.setattr(
        "kvdb.core.bolt.writer.LEAF_BYTES", 3500
    )  # one page, as in etcd
    whole, chance = database(key=SOME), random.Random(0)
    assert status(verify(whole)) == 0
    expected, refused = verify(whole).stdout, 0
    for _ in range(60):
        data = bytearray(whole)
        page = chance.choice(tree_pages(whole))
        data[page * PAGE_BYTES + chance.randrange(48)] ^= 1 << chance.randrange(8)
        result = verify(data)
        refused += status(result)
        assert status(result) == 1 or result.stdout == expected
    assert refused > 40
    # The root of the bucket `key` comes before the one page of the bucket `meta`.
    data = bytearray(database(key=SOME, meta=compacted(1)))
    root = tree_pages(data)[-2]
    struct.pack_into("<Q", data, root * PAGE_BYTES + 24, root)
    assert f"page {root}, at byte" in verify(data).stderr
    assert (
        "revision 12 is missing" in verify(database(key=SOME[:10] + SOME[11:])).stderr
    )


@pytest.mark.parametrize("error", [DiskFull("no space"), KeyboardInterrupt()])
def test_an_interrupted_restore_leaves_nothing(restore, tmp_path, monkeypatch, error):
    def fail(self, batch):
        raise error

    monkeypatch.setattr(RocksEngine, "write", fail)
    result = restore(snapshot(key=SOME))
    assert result.exception is not None or status(result) == 2
    assert os.listdir(tmp_path) == ["source"]


@pytest.mark.slow
def test_from_a_pipe(tmp_path):
    command = [
        sys.executable,
        "-m",
        "kvdb.tools.cli",
        "snapshot",
        "restore",
        "-",
        "--json",
    ]
    command += [f"--data-dir={tmp_path}/1", "--id=1", f"--cluster={CLUSTER}"]
    command += ["--revision-step=0"]
    done = subprocess.run(
        command, input=snapshot(key=SOME), capture_output=True, check=True
    )
    assert json.loads(done.stdout)["keys"] == 70
    assert sorted(os.listdir(tmp_path / "1")) == ["log", "store"]


# Data directories.


def number(tag, value):
    return records._varint(tag << 3) + records._varint(value)


def text(tag, value):
    return records._varint(tag << 3 | 2) + records._varint(len(value)) + value


def log_of(*entries):
    frames, checksum = [], 0
    for index, request in entries:
        data = number(3, index) + text(4, request)
        checksum = extend_crc32c(checksum, data)
        record = number(1, 2) + number(2, checksum) + text(3, data)
        padding = -len(record) % 8
        length = len(record) | ((0x80 | padding) << 56 if padding else 0)
        frames.append(struct.pack("<Q", length) + record + bytes(padding))
    return b"".join(frames)


def put(**fields):
    return text(4, PutRequest(key=b"k0", **fields).SerializeToString())


def delete(key):
    return text(5, DeleteRangeRequest(key=key).SerializeToString())


def put_if_version(version):
    compare = {"key": b"k0", "target": "VERSION", "version": version}
    request = TxnRequest(compare=[compare], success=[{"request_put": {"key": b"k0"}}])
    return text(6, request.SerializeToString())


GRANT, REVOKE = text(8, number(2, 9)), text(9, number(1, 9))
LONG = log_of((11, put(value=b"x" * 2000)))

LOGS = {
    "applied": (log_of((10, put())), None),
    "put": (log_of((10, b""), (11, put())), "has writes after index 10"),
    "replaced by another leader": (log_of((11, put()), (11, b"")), None),
    "entries are missing": (log_of((12, b"")), "has writes"),
    "refused put": (log_of((11, put(lease=9))), None),
    "delete": (log_of((11, delete(b"k0"))), "has writes"),
    "delete of nothing": (log_of((11, delete(b"none"))), None),
    "transaction": (log_of((11, put_if_version(6))), "has writes"),
    "failed transaction": (log_of((11, put_if_version(5))), None),
    "lease": (log_of((11, GRANT)), "has writes"),
    "ended lease": (log_of((11, GRANT), (12, REVOKE)), None),
    "key of it": (log_of((11, GRANT), (12, put(lease=9)), (13, REVOKE)), "has writes"),
    "version test of 3.6": (log_of((11, text(9900, text(1, b"3.6.0")))), None),
    "user": (log_of((11, text(1100, text(1, b"ann")))), "has writes"),
    "unknown request": (log_of((11, text(77, b""))), "has writes"),
    "torn": (LONG[:1024], None),
    "damaged": (LONG.replace(b"xx", b"xy", 1), "is damaged at byte 0"),
    "no log": (None, "member/wal, is missing"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LOGS)
def test_the_log_of_a_data_directory(name, restore, tmp_path):
    log, refusal = LOGS[name]
    member = tmp_path / "source/member"
    (member / "snap").mkdir(parents=True)
    meta = [(b"consistent_index", U64.pack(10))]
    (member / "snap/db").write_bytes(database(key=SOME, meta=meta))
    if log is not None:
        (member / "wal").mkdir()
        (member / f"wal/{0:016x}-{0:016x}.wal").write_bytes(log + bytes(4096))
    result = restore(None)
    assert status(result) == (refusal is not None), result.stderr
    assert (refusal or "") in result.stderr
    assert (tmp_path / "1").exists() == (refusal is None)
