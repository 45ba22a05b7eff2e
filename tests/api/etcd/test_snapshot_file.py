"""Snapshots of a store: etcd's own programs read them, and `kvdbctl import` does."""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import tempfile
from contextlib import closing
from io import BytesIO
from pathlib import Path
from typing import Any

import grpc
import pytest
from attrs import evolve
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.messages import (
    LeaseTimeToLiveRequest,
    RangeRequest,
    SnapshotRequest,
)
from kvdb.api.etcd.permissions import Permissions
from kvdb.api.etcd.services.maintenance import Maintenance
from kvdb.client.errors import Refused
from kvdb.common.key_range import KeyRange
from kvdb.common.lanes import Turns
from kvdb.core.access.guard import Guard
from kvdb.core.access.rights import Principal
from kvdb.core.access.rules import Access
from kvdb.core.bolt.reader import BoltReader
from kvdb.core.bolt.records import KEYS, META_BUCKET
from kvdb.core.bolt.writer import BoltWriter, Bucket, Extent
from kvdb.core.database import BackupStatus
from kvdb.core.store import history
from kvdb.core.store.commands import AdvanceRevision, Compact, Delete, GrantLease, Put
from kvdb.core.store.history import history_key
from kvdb.core.store.releases import NEWEST
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from kvdb.tools.transfer.backup_source import backup_source
from kvdb.tools.transfer.key_source import SourceKey
from tests.api.etcd.real_etcd import etcd_member
from tests.support.grpc_methods import method
from tests.support.local_database import LocalDatabase, Server

MANY = 3000
LEASE = 77
TOGETHER = (4, 5)
"""Keys of which the last changes have one revision."""


@pytest.fixture(scope="module")
def database() -> LocalDatabase:
    """Keys whose order is not that of their revisions; deletions; a lease."""
    database = LocalDatabase()
    database.write(GrantLease(LEASE, 3600))
    for number in reversed(range(MANY)):
        database.write(Put(b"%d" % number, b"first"))
    for number in range(0, MANY, 3):
        database.write(Delete(b"%d" % number))
    database.write(Put(b"1", b"second", lease=LEASE))
    database.write(Put(b"long", bytes(1_000_000)))
    database.write(Transaction(success=[PutKey(b"%d" % n, b"both") for n in TOGETHER]))
    database.write(Compact(database.store.revision))
    database.write(Put(b"last", b""))
    database.write(Delete(b"last"))
    return database


@pytest.fixture(scope="module")
def snapshot(database: LocalDatabase) -> bytes:
    backup = database.open_etcd_snapshot()
    data = b"".join(backup.pieces)
    backup.close()
    return data


@pytest.fixture
def file(snapshot: bytes, tmp_path: Path) -> Path:
    if shutil.which("etcdctl") is None:
        pytest.skip("etcdctl is not installed (Debian: etcd-client)")
    path = tmp_path / "snapshot.db"
    path.write_bytes(snapshot)
    return path


def test_its_status(file: Path, database: LocalDatabase) -> None:
    done = subprocess.run(
        ["etcdctl", "snapshot", "status", str(file), "-w", "json"],
        env={**os.environ, "ETCDCTL_API": "3"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert found["revision"] == database.store.revision
    # The keys, the two changes of `last`, the lease, and the bucket `meta`.
    assert found["totalKey"] == 2 * MANY // 3 + 1 + 2 + 1 + 4
    assert found["totalSize"] == file.stat().st_size - 32


@pytest.mark.slow
def test_etcd_starts_with_it(file: Path, database: LocalDatabase) -> None:
    def ask(**request: Any) -> Any:
        return method(channel, "etcdserverpb.KV/Range")(RangeRequest(**request))

    with etcd_member(file) as (_, channel):
        everything = ask(key=b"\0", range_end=b"\0", keys_only=True)
        assert everything.count == 2 * MANY // 3 + 1
        assert everything.header.revision == database.store.revision
        [one] = ask(key=b"1").kvs
        here = database.store.get(b"1")
        assert here is not None
        assert (one.value, one.lease, one.version) == (b"second", LEASE, 2)
        assert (one.create_revision, one.mod_revision) == (
            here.create_revision,
            here.mod_revision,
        )
        assert len(ask(key=b"long").kvs[0].value) == 1_000_000
        both = [ask(key=b"%d" % number).kvs[0] for number in TOGETHER]
        assert [one.key for one in both] == [b"%d" % number for number in TOGETHER]
        assert {one.value for one in both} == {b"both"}
        assert len({one.mod_revision for one in both}) == 1
        with pytest.raises(grpc.RpcError, match="compacted"):
            ask(key=b"1", revision=database.store.revision - 3)
        assert ask(key=b"last", revision=database.store.revision - 1).count == 1
        left = method(channel, "etcdserverpb.Lease/LeaseTimeToLive")(
            LeaseTimeToLiveRequest(ID=LEASE, keys=True)
        )
        assert (left.grantedTTL, list(left.keys)) == (3600, [b"1"])


def read(data: bytes, prefix: bytes = b"") -> tuple[int, list[SourceKey]]:
    """The revision, and all keys."""
    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).write_bytes(data)
        with backup_source(
            file.name, name="a file", skip_hash_check=True, of_etcd=True
        ) as source:
            return source.revision, list(source.keys(prefix))


def test_it_needs_no_record_that_the_compacted_revision_replaced() -> None:
    database = LocalDatabase()
    store, replaced = database.store, []
    for key in (b"changed", b"deleted"):
        database.write(Put(key, b"old"))
        replaced.append(history_key(key, store.revision))
    database.write(Put(b"kept", b"old"))
    changes = [PutKey(b"changed", b"new"), DeleteKeys(KeyRange(b"d", b"e"))]
    database.write(Transaction(success=changes))
    compacted = store.revision
    database.write(Put(b"changed", b"newer"))
    assert all(store.engine.get_many(replaced))
    database.write(Compact(compacted))
    store.engine.write(dict.fromkeys(replaced))
    with closing(database.open_etcd_snapshot()) as backup:
        assert read(b"".join(backup.pieces))[1] == [
            SourceKey(b"changed", b"newer", False),
            SourceKey(b"kept", b"old", False),
        ]


def random_history(seed: int) -> LocalDatabase:
    """Puts and deletions of many sizes, with compactions and gaps in the revisions."""
    rng, database = random.Random(seed), LocalDatabase()
    store, lease = database.store, 2**63 - 1
    database.write(NEWEST)
    database.write(GrantLease(lease, 3600))
    keys = [b"%02d" % number * rng.choice((1, 100)) for number in range(20)]
    for _ in range(80):
        kind, some = rng.random(), rng.sample(keys, rng.choice((1, 1, 8)))
        if kind < 0.8:
            value = bytes(rng.choice((0, 100, 2000)))
            puts = [PutKey(key, value, lease * (seed % 2)) for key in some]
            database.write(Transaction(success=puts))
        elif kind < 0.96:
            deletion = DeleteKeys(KeyRange(min(some), max(some) + b"\0"))
            database.write(Transaction(success=[deletion]))
        elif kind < 0.99:
            database.write(Compact(rng.randint(1, store.revision)))
            store.compact_slice(rng.randint(1, 100))
        else:
            database.write(AdvanceRevision(store.revision + 2 ** rng.randrange(50)))
    return database


@pytest.mark.parametrize("seed", range(12))
def test_the_marks_of_the_history_bound_its_records(seed, monkeypatch) -> None:
    """The file has the same records as if each had been read to measure it."""

    def records(mark_bytes: int) -> list[tuple[bytes, bytes]]:
        monkeypatch.setattr(history, "MARK_BYTES", mark_bytes)
        extents.clear()
        with closing(random_history(seed).open_etcd_snapshot()) as backup:
            data = b"".join(backup.pieces)
        pairs = list(BoltReader.open(BytesIO(data)).pairs(KEYS))
        reserved, needed = max(extents, key=lambda one: one.size), Extent.of(pairs)
        assert needed.count <= reserved.count <= needed.count + 1
        assert needed.size <= reserved.size <= needed.size + 60 * reserved.count
        return pairs

    extents: list[Extent] = []
    most_pages = Extent.most_pages
    monkeypatch.setattr(
        Extent, "most_pages", lambda one: extents.append(one) or most_pages(one)
    )
    assert records(1) == records(3000) == records(1 << 40)


def test_it_can_be_imported(snapshot: bytes, database: LocalDatabase) -> None:
    revision, found = read(snapshot)
    assert revision == database.store.revision
    assert len(found) == 2 * MANY // 3 + 1
    assert SourceKey(b"1", b"second", True) in found
    assert SourceKey(b"2", b"first", False) in found
    for number in TOGETHER:
        assert SourceKey(b"%d" % number, b"both", False) in found
    assert read(snapshot, b"long")[1] == [SourceKey(b"long", bytes(1_000_000), False)]


@pytest.mark.parametrize("has_file", [False, True])
def test_a_warning_that_an_access_file_is_left_out(has_file: bool) -> None:
    clock = Clock()
    rules = Access({}, Principal(None)) if has_file else None
    guard = Guard(rules, clock, maybeDeferred, os.urandom, revoked=lambda why: None)
    backend = Backend(LocalDatabase(clock), clock, Turns(clock), Permissions(guard))
    with capturedLogs() as events:
        assert list(Maintenance(backend)._snapshot(SnapshotRequest()))
    assert any("access file" in formatEvent(one) for one in events) == has_file


@pytest.mark.parametrize("encrypted", [False, True])
def test_a_warning_that_a_download_is_not_encrypted(encrypted, monkeypatch) -> None:
    server = Server()
    status = evolve(
        server.database.status(), backup=BackupStatus("/b", encrypted=encrypted)
    )
    monkeypatch.setattr(LocalDatabase, "status", lambda _: status)
    backend = Backend(
        server.database, server.clock, Turns(server.clock), Permissions(None)
    )
    with capturedLogs() as events:
        assert list(Maintenance(backend)._snapshot(SnapshotRequest()))
        for agent in (b"curl/8", b"kvdb-client/1"):
            talk = server.connect()
            talk.say(
                b"GET /_/snapshot HTTP/1.1\r\nHost: h\r\nUser-Agent: %b\r\n\r\n" % agent
            )
            server.clock.advance(0)
            assert talk.transport.value().startswith(b"HTTP/1.1 200")
            talk.hang_up()
    assert sum("not encrypted" in formatEvent(one) for one in events) == 2 * encrypted


def test_a_damaged_file(snapshot: bytes) -> None:
    with pytest.raises(Refused, match="a file: it is not a file of etcd"):
        read(b"other")
    with pytest.raises(Refused, match=r"a file: .* is truncated"):
        read(snapshot[: len(snapshot) // 2])
    place = snapshot.index(b"second")
    changed = snapshot[:place] + b"Second" + snapshot[place + 6 :]
    with pytest.raises(Refused, match="a file: its SHA-256 does not match"):
        read(changed)
    assert read(changed[:-32]) != read(snapshot[:-32]) == read(snapshot)


def test_other_files_of_the_same_engine() -> None:
    """Other programs use bbolt too."""

    def file(*buckets: Bucket) -> bytes:
        writer = BoltWriter(buckets)
        list(writer.plan())
        return b"".join(writer.pages())

    with pytest.raises(Refused, match="a file: it has no bucket"):
        read(file(Bucket.of(b"logs", (b"1", b"2"))))
    compacted = Bucket.of(META_BUCKET, (b"finishedCompactRev", b"short"))
    with pytest.raises(Refused, match=r"a file: .*What to do"):
        read(file(Bucket.of(KEYS), compacted))


@pytest.mark.slow
def test_a_file_that_etcd_has_written(tmp_path: Path) -> None:
    """With deletions and several revisions of a key, as etcd keeps them."""
    if shutil.which("etcdctl") is None:
        pytest.skip("etcdctl is not installed (Debian: etcd-client)")
    path = tmp_path / "snapshot.db"
    with etcd_member() as (url, _):
        for words in (
            *("put a 1", "put b 1", "put a 2", "del b", "put c 3", "del c", "put c 4"),
            f"snapshot save {path}",
        ):
            subprocess.run(
                ["etcdctl", "--endpoints", url, *words.split()],
                env={**os.environ, "ETCDCTL_API": "3"},
                capture_output=True,
                check=True,
            )
    revision, found = read(path.read_bytes())
    assert revision == 8
    assert found == [SourceKey(b"a", b"2", False), SourceKey(b"c", b"4", False)]
