"""Reading and verification of backups."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from google_crc32c import value as crc32c

from kvdb.core.backup.file_format import (
    BackupHeader,
    BackupReader,
    BadBackup,
    LaterBackup,
    backup_pieces,
    encode_header,
)
from kvdb.core.bolt.writer import BoltWriter
from kvdb.core.raft.messages import ConfState
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.snapshots.snapshot import StoreSnapshot
from kvdb.core.store.store import Store
from kvdb.tools.offline.backups.archive import verify
from kvdb.tools.offline.directory import real_disk
from kvdb.tools.offline.restore import NewCluster, restore
from tests.tools.offline.member import (
    CLUSTER_ID,
    backup_bytes,
    digest_of,
    nothing,
    some_commands,
)

HEADER = b"\x01kvdbsnap\0\x01" + bytes(16)


def test_contents_of_a_backup(tmp_path: Path) -> None:
    data = backup_bytes(some_commands())
    path = tmp_path / "b"
    path.write_bytes(data)
    told: list[int] = []
    contents = verify(str(path), told.append)
    assert told == sorted(told)
    assert told[-1] == contents.size == len(data)
    assert contents.header.cluster_id == CLUSTER_ID
    assert contents.header.revision == 67
    assert [one.id for one in contents.members] == [1, 2, 3]
    assert contents.keys == 18
    assert contents.outcomes == 9
    assert contents.digest == digest_of(data)


def test_a_file_of_etcd_is_told_apart(tmp_path: Path) -> None:
    writer = BoltWriter([])
    list(writer.plan())
    path = tmp_path / "snapshot.db"
    path.write_bytes(b"".join(writer.pages()))
    with pytest.raises(BadBackup, match=r"a file of etcd: .* into a running cluster$"):
        verify(str(path), nothing)


def test_corrupt_backup(tmp_path: Path) -> None:
    """The error names the file, the offset and the remedy."""
    whole = backup_bytes(some_commands())
    data = bytearray(whole)
    data[len(data) // 2] ^= 1
    path = tmp_path / "b"
    path.write_bytes(data)
    with pytest.raises(
        BadBackup, match=r"/b: .* byte \d+ is damaged.*copy the backup again"
    ):
        verify(str(path), nothing)
    path.write_bytes(whole[:1000])
    cut = r"/b: .* after 1000 bytes, in the part that begins at .*: .*copy the backup"
    with pytest.raises(BadBackup, match=cut):
        verify(str(path), nothing)


def test_a_backup_of_a_later_release(tmp_path: Path) -> None:
    data = bytearray(encode_header(BackupHeader(CLUSTER_ID, 1, 1, 0, 0, 0))[:-4])
    data[9] += 1
    path = tmp_path / "b"
    path.write_bytes(data + crc32c(bytes(data)).to_bytes(4, "big"))
    with pytest.raises(LaterBackup, match=r"/b: .*: use a later release$"):
        verify(str(path), nothing)


def enveloped(*chunks: bytes) -> bytes:
    header = BackupHeader(CLUSTER_ID, 1, 1, 0, 0, 0)
    return b"".join(backup_pieces(header, iter(chunks)))


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (enveloped(), "is truncated"),
        (enveloped(b"?"), "is invalid"),
        (enveloped(HEADER), "is truncated"),
        (enveloped(HEADER, b"\x02\0\0\0\x05\0\0\0\0key"), "a pair truncated"),
    ],
)
def test_a_backup_without_a_snapshot(tmp_path: Path, data: bytes, why: str) -> None:
    """All checksums are correct, but it is not a backup."""
    path = tmp_path / "b"
    path.write_bytes(data)
    with pytest.raises(BadBackup, match=why):
        verify(str(path), nothing)


@pytest.mark.parametrize(
    ("pair", "why"),
    [
        ((b"n1", b"short"), "its members are invalid"),
        ((b"n1", bytes(16) + b"\xff"), "its members are invalid"),
        ((b"mc", b""), "its members are invalid"),
        ((b"ms", b""), "the store in the backup is invalid"),
    ],
)
def test_invalid_store_contents(
    tmp_path: Path, pair: tuple[bytes, bytes], why: str
) -> None:
    """All checksums are correct."""
    engines = MemoryEngines()
    Store.open(engines)
    engines.open().write(dict([pair]))
    path = tmp_path / "b"
    view = engines.open().open_view()
    path.write_bytes(enveloped(*StoreSnapshot(view, 1, 1, ConfState()).chunks()))
    cluster = NewCluster(members={1: "http://a:1"})
    with pytest.raises(BadBackup, match=why):
        restore(real_disk(), str(path), str(tmp_path / "1"), 1, cluster, nothing)
    assert os.listdir(tmp_path) == ["b"]


@pytest.mark.parametrize(("place", "what"), [(18, "index"), (26, "term")])
def test_a_snapshot_that_does_not_match_its_header(
    tmp_path: Path, place: int, what: str
) -> None:
    """All checksums are correct, but the snapshot's own header differs."""
    reader = BackupReader()
    first, *others = reader.feed(backup_bytes(some_commands()))
    wrong = bytearray(first)
    wrong[place] += 1
    path = tmp_path / "b"
    chunks = [bytes(wrong), *others]
    path.write_bytes(b"".join(backup_pieces(reader.finish(), iter(chunks))))
    with pytest.raises(
        BadBackup, match=f"header .* has {what} .*, but its contents {what} "
    ):
        verify(str(path), nothing)


def test_the_digest_covers_keys_and_records() -> None:
    one, same = backup_bytes(some_commands(40)), backup_bytes(some_commands(40))
    assert digest_of(one) == digest_of(same)
    assert digest_of(one) != digest_of(backup_bytes(some_commands(41)))
