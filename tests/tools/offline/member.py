"""Data directories of stopped members, created without a node."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

from twisted.internet.task import Clock

from kvdb.core.backup.file_format import BackupReader
from kvdb.core.node.backup.online import Backups
from kvdb.core.node.storage.founding_file import FoundingFile
from kvdb.core.node.storage.log_and_store import open_log_and_store
from kvdb.core.raft.messages import Entry, HardState
from kvdb.core.store.commands import Command, Compact, Delete, Member, Put
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.snapshots.snapshot import SnapshotReader
from kvdb.core.store.store import Store
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.tools.offline.backups.archive import ContentDigest
from kvdb.tools.offline.directory import result_of
from kvdb.tools.offline.files import real_filesystem
from tests.support.entries import entry

CLUSTER_ID = 0x1234567
MEMBERS = [Member(n, f"http://127.0.0.1:{n}") for n in (1, 2, 3)]
SEGMENT_BYTES = 8 << 10


def some_commands(count: int = 60) -> list[Command]:
    """Puts, deletes, idempotency keys, a compaction."""
    made: list[Command] = []
    for number in range(count):
        key = b"/key-%02d" % (number % 20)
        token = b"token-%d" % number if number % 7 == 0 else b""
        made.append(Put(key, b"value %d " % number * 10, idempotency_key=token))
        if number % 10 == 9:
            made.append(Delete(key))
    made.append(Compact(count // 3))
    return made


def make_member(
    directory: Path,
    commands: Sequence[Command] = (),
    *,
    node_id: int = 1,
    applied: int | None = None,
    commit: int | None = None,
    more: Sequence[Entry] = (),
    flags: dict[str, bool] | None = None,
    term: int = 1,
) -> Path:
    """
    A directory as a node leaves it.

    @param applied: the number of commands in its store; None for all.
    @param commit: the commit index; None for all.
    @param more: entries after those of the commands.
    """
    filesystem = real_filesystem()
    log = WriteAheadLog.open(filesystem, f"{directory}/log", Clock(), SEGMENT_BYTES)
    store = Store.open(RocksEngines(filesystem, f"{directory}/store"))
    told = {"removed": False, "diverged": False, **(flags or {})}
    identity = WalIdentity(
        CLUSTER_ID, node_id, 1000 + node_id, told["removed"], told["diverged"]
    )
    log.set_identity(identity)
    store.bootstrap(CLUSTER_ID, MEMBERS)
    FoundingFile(filesystem, log.directory, identity).write(store)
    open_log_and_store(log, store)
    entries = [entry(2 + place, one) for place, one in enumerate(commands)] + [*more]
    last = entries[-1].index if entries else 1
    known = last if commit is None else commit
    for one in entries:
        log.append([one], HardState(term, 1, min(known, one.index)))
        result_of(log.sync())
    log.append([], HardState(term, 1, known))
    result_of(log.sync())
    store.apply(entries[: len(entries) if applied is None else applied])
    store.engine.flush()
    store.close()
    log.close()
    return directory


def backup_bytes(commands: Sequence[Command]) -> bytes:
    """A backup of a cluster that applied `commands`."""
    store = Store.open(MemoryEngines())
    store.bootstrap(CLUSTER_ID, MEMBERS)
    store.apply([entry(2 + place, one) for place, one in enumerate(commands)])
    return backup_of(store)


def backup_of(store: Store) -> bytes:
    """A backup as made by a node."""
    opened = Backups(store, lambda: 1_700_000_000).open_backup()
    try:
        return b"".join(opened.pieces)
    finally:
        opened.close()


def digest_of(data: bytes) -> str:
    """The digest of a backup's keys."""
    digest, snapshot = ContentDigest(), SnapshotReader()
    for chunk in BackupReader().feed(data):
        digest.add(snapshot.decode(chunk))
    assert snapshot.whole
    return digest.text()


def fingerprint(directory: Path) -> dict[str, tuple[str, int]]:
    """The contents and modification times of all files in a directory."""
    found = {}
    for path, _, names in os.walk(directory):
        found[path] = ("", os.stat(path).st_mtime_ns)
        for name in names:
            file = Path(path, name)
            text = hashlib.sha256(file.read_bytes()).hexdigest()
            found[str(file)] = (text, file.stat().st_mtime_ns)
    return found


def nothing(done: float) -> None:
    """Ignore the progress."""
