"""Restoring a backup as members of a new cluster."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from kvdb.core.backup.file_format import BackupHeader, BadBackup, backup_pieces
from kvdb.core.store.commands import Put
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.errors import CompactedRevision
from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import DiskFull
from kvdb.tools.offline import directory as directories
from kvdb.tools.offline.backups.archive import verify
from kvdb.tools.offline.directory import (
    UNFINISHED,
    OfflineDisk,
    UnusableDirectory,
    real_disk,
)
from kvdb.tools.offline.fsck import fsck
from kvdb.tools.offline.restore import MAX_FIRST_REVISION, NewCluster, moved_on, restore
from tests.support.processes import PATIENCE, TWISTD, free_ports
from tests.support.stopped import read_directory
from tests.tools.offline.member import (
    CLUSTER_ID,
    MEMBERS,
    backup_bytes,
    digest_of,
    nothing,
    some_commands,
)

NEW = NewCluster(members={1: "http://a:1", 2: "http://b:2", 3: "http://c:3"})
STEP = 10**9
RELEASED = sorted(Path(__file__).with_name("released").glob("*.backup"))


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    path = tmp_path / "backup"
    path.write_bytes(backup_bytes(some_commands()))
    return path


def test_all_members_get_the_same_store(tmp_path: Path, backup: Path) -> None:
    stores = {}
    for node in NEW.members:
        target = tmp_path / str(node)
        made = restore(real_disk(), str(backup), str(target), node, NEW, nothing)
        assert made.contents.digest == digest_of(backup.read_bytes())
        assert sorted(os.listdir(target)) == ["log", "store"]
        with read_directory(str(target)) as (log, store):
            stores[node] = store.digest()
            assert store.cluster_id == made.cluster_id != CLUSTER_ID
            assert store.revision == store.compacted_revision == 67 + STEP
            assert [*store.members.values()] == NEW.founders()
            assert store.conf_state.voters == (1, 2, 3)
            assert log.identity is not None
            assert log.identity.node_id == node
            assert log.identity.cluster_id == made.cluster_id
            assert (log.first_index(), log.last_index()) == (2, 1)
            with pytest.raises(CompactedRevision):
                next(store.events(67))
    assert len(set(stores.values())) == 1
    assert not [name for name in os.listdir(tmp_path) if UNFINISHED in name]


def test_records_and_outcomes_equal_the_backup(tmp_path: Path, backup: Path) -> None:
    restore(real_disk(), str(backup), str(tmp_path / "1"), 1, NEW, nothing)
    with read_directory(str(tmp_path / "1")) as (_, store):
        record = store.get(b"/key-00")
        assert record is not None
        assert record.value == b"value 40 " * 10
        assert (record.create_revision, record.mod_revision) == (2, 46)
        assert len(list(store.engine.scan(b"i", b"j"))) == 9


@pytest.mark.slow
@pytest.mark.parametrize("path", RELEASED, ids=lambda path: path.stem)
def test_backups_of_earlier_releases(tmp_path: Path, path: Path) -> None:
    """
    They are named after the commit that made them.  Each has a key with two versions, a
    deletion and an outcome; since there are leases and roles, also a lease with a key,
    and a role, enabled.  The one without users is of a cluster that the same release
    had restored.
    """
    target = str(tmp_path / "1")
    made = restore(real_disk(), str(path), target, 1, NEW, nothing)
    assert made.was_locked == ("without-users" in path.name)
    assert fsck(target, "this boot", nothing).findings.found == []
    with read_directory(target) as (_, store):
        record = store.get(b"/a")
        assert record is not None
        assert (record.value, record.version) == (b"2", 2)
        assert len(list(store.engine.scan(b"i", b"j"))) == 1
        if not path.name.startswith("c318dde"):
            return
        assert store.keys_of_lease(3, b"", 9) == [b"/lock"]
        assert [*store.accounts.roles] == [b"app"]
        assert store.accounts.state.is_enabled == (b"root" in store.accounts.users)


def test_the_cluster_id_depends_on_all_parameters() -> None:
    same = NewCluster(members=dict(reversed([*NEW.members.items()])))
    ids = {
        NEW.cluster_id("origin", 5),
        NEW.cluster_id("another", 5),
        evolve(NEW, token="t").cluster_id("origin", 5),
        evolve(NEW, revision_step=5).cluster_id("origin", 5),
        evolve(NEW, members={1: "http://a:1"}).cluster_id("origin", 5),
    }
    assert len(ids) == 5
    assert same.cluster_id("origin", 5) == NEW.cluster_id("origin", 5)


def test_a_directory_that_is_not_empty_is_refused(tmp_path: Path, backup: Path) -> None:
    target = tmp_path / "there"
    target.mkdir()
    (target / "file").write_text("precious")
    with pytest.raises(UnusableDirectory, match="is not empty"):
        restore(real_disk(), str(backup), str(target), 1, NEW, nothing)
    with pytest.raises(UnusableDirectory, match="is not a directory"):
        restore(real_disk(), str(backup), str(target / "file"), 1, NEW, nothing)
    assert (target / "file").read_text() == "precious"
    assert os.listdir(target) == ["file"]


def test_an_empty_directory_is_accepted(tmp_path: Path, backup: Path) -> None:
    target = tmp_path / "empty"
    target.mkdir()
    link = tmp_path / "link"
    link.symlink_to(target)
    restore(real_disk(), str(backup), str(link), 1, NEW, nothing)
    assert link.is_symlink()
    assert sorted(os.listdir(target)) == ["log", "store"]


def test_the_root_of_a_volume_is_filled_in_place(tmp_path: Path, backup: Path) -> None:
    """A mount point cannot be replaced, and its parent is on another file system."""
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(parents=True)
    before = volume.stat()
    made = restore(real_disk(), str(backup), str(volume), 1, NEW, nothing)
    assert os.path.samestat(before, volume.stat())
    assert sorted(os.listdir(volume)) == ["log", "lost+found", "store"]
    with read_directory(str(volume)) as (_, store):
        assert store.cluster_id == made.cluster_id


def test_an_id_that_is_not_in_the_cluster(tmp_path: Path, backup: Path) -> None:
    with pytest.raises(UnusableDirectory, match="member 4 is not in --cluster"):
        restore(real_disk(), str(backup), str(tmp_path / "4"), 4, NEW, nothing)


@pytest.mark.parametrize(("revision", "step"), [(10**13 - 1, STEP), (10**13, 10**5)])
def test_the_default_step_does_not_outrun_the_clock(revision: int, step: int) -> None:
    assert moved_on(revision, None) == revision + step
    assert moved_on(revision, STEP) == revision + STEP
    given = evolve(NEW, revision_step=step)
    assert NEW.cluster_id("origin", revision) == given.cluster_id("origin", revision)


def test_too_large_revision_step(tmp_path: Path, backup: Path) -> None:
    far = evolve(NEW, revision_step=MAX_FIRST_REVISION)
    with pytest.raises(UnusableDirectory, match="smaller step"):
        restore(real_disk(), str(backup), str(tmp_path / "1"), 1, far, nothing)
    assert os.listdir(tmp_path) == ["backup"]


@pytest.mark.parametrize("part", [0.1, 0.5, 0.99])
def test_a_truncated_backup_leaves_nothing(
    tmp_path: Path, backup: Path, part: float
) -> None:
    data = backup.read_bytes()
    backup.write_bytes(data[: int(len(data) * part)])
    with pytest.raises(BadBackup):
        restore(real_disk(), str(backup), str(tmp_path / "1"), 1, NEW, nothing)
    assert os.listdir(tmp_path) == ["backup"]


class Full:
    """A disk that is full after so many operations (syncs, renames and the like)."""

    def __init__(self, left: int) -> None:
        self._real = real_disk().filesystem
        self.left = left

    def __getattr__(self, name: str) -> object:
        real = getattr(self._real, name)

        def call(*args: object) -> object:
            self.left -= 1
            if self.left < 0:
                raise DiskFull(f"no space on the disk for {args[0]}")
            return real(*args)

        return call


@pytest.mark.slow
def test_a_full_disk_leaves_nothing(tmp_path: Path, backup: Path) -> None:
    """At any operation."""
    calls = 0
    while True:
        filesystem: Any = Full(calls)
        disk = evolve(real_disk(), filesystem=filesystem)
        try:
            restore(disk, str(backup), str(tmp_path / "1"), 1, NEW, nothing)
        except DiskFull:
            calls += 1
            # The last sync is of a directory that already has its name.
            if filesystem.left >= 0 or (tmp_path / "1").exists():
                break
            assert os.listdir(tmp_path) == ["backup"]
        else:
            break
    assert calls > 20
    with read_directory(str(tmp_path / "1")) as (_, store):
        assert store.revision == 67 + STEP


def test_ctrl_c_leaves_nothing(tmp_path: Path, backup: Path) -> None:
    def interrupt(done: float) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        restore(real_disk(), str(backup), str(tmp_path / "1"), 1, NEW, interrupt)
    assert os.listdir(tmp_path) == ["backup"]


KILLED = """
import os, signal, sys
from kvdb.tools.offline import restore
from kvdb.tools.offline.directory import real_disk

def killed(*args):
    os.kill(os.getpid(), signal.SIGKILL)

setattr(restore, sys.argv[1], killed)
new = restore.NewCluster(members={1: "http://a:1", 2: "http://b:2", 3: "http://c:3"})
restore.restore(real_disk(), sys.argv[2], sys.argv[3], 1, new, lambda done: None)
"""


@pytest.mark.slow
@pytest.mark.parametrize("where", ["write_pairs", "moved_on", "write_log"])
def test_killed_restore(tmp_path: Path, backup: Path, where: str) -> None:
    """It leaves no data directory, and does not block another run."""
    target = tmp_path / "1"
    command = [sys.executable, "-c", KILLED, where, str(backup), str(target)]
    assert subprocess.run(command, check=False, timeout=PATIENCE).returncode == -9
    assert not target.exists()
    assert os.listdir(tmp_path / f"1{UNFINISHED}")
    restore(real_disk(), str(backup), str(target), 1, NEW, nothing)
    assert sorted(os.listdir(tmp_path)) == ["1", "backup"]


def test_unrelated_files_are_kept(tmp_path: Path, backup: Path) -> None:
    unfinished = tmp_path / f"1{UNFINISHED}"
    unfinished.mkdir()
    (unfinished / "thesis.tex").write_text("")
    with pytest.raises(UnusableDirectory, match="has unknown contents"):
        restore(real_disk(), str(backup), str(tmp_path / "1"), 1, NEW, nothing)
    assert os.listdir(unfinished) == ["thesis.tex"]


def test_concurrent_runs(tmp_path: Path, backup: Path) -> None:
    target = str(tmp_path / "1")
    disk: OfflineDisk = real_disk()
    with directories.new_directory(disk.filesystem, target) as made:
        with pytest.raises(UnusableDirectory, match="in use by another"):
            restore(disk, str(backup), target, 1, NEW, nothing)
        assert os.path.isdir(made)
        Path(made, "log").mkdir()
    assert os.listdir(target) == ["log"]


def test_failing_engine(tmp_path: Path, backup: Path) -> None:
    """Errors of RocksDB are reported as such."""

    def engines(path: str) -> Any:
        raise OSError(errno.EACCES, "Permission denied", path)

    disk = evolve(real_disk(), engines=engines)
    with pytest.raises(PermissionError):
        restore(disk, str(backup), str(tmp_path / "1"), 1, NEW, nothing)
    assert os.listdir(tmp_path) == ["backup"]


@pytest.mark.parametrize(
    ("header", "why"),
    [
        (BackupHeader(CLUSTER_ID, 1, 1, 17, 0, 0), "has revision 17, .* revision 1"),
        (BackupHeader(CLUSTER_ID, 1, 1, 1, 5, 0), "has compacted revision 5, .* 0"),
        (BackupHeader(CLUSTER_ID, 9, 1, 1, 0, 0), "has index 9, .* index 1"),
        (BackupHeader(CLUSTER_ID, 1, 9, 1, 0, 0), "has term 9, .* term 1"),
        (BackupHeader(9, 1, 1, 1, 0, 0), "has cluster 0{15}9, .* cluster 0{9}1234567"),
    ],
)
def test_an_inconsistent_backup(tmp_path: Path, header: BackupHeader, why: str) -> None:
    """Its header and its store differ."""
    store = Store.open(MemoryEngines())
    store.bootstrap(CLUSTER_ID, MEMBERS)
    path = tmp_path / "backup"
    with path.open("wb") as file:
        file.writelines(backup_pieces(header, store.open_snapshot().chunks()))
    with pytest.raises(BadBackup, match=why):
        verify(str(path), nothing)
    with pytest.raises(BadBackup, match=why):
        restore(real_disk(), str(path), str(tmp_path / "1"), 1, NEW, nothing)
    assert os.listdir(tmp_path) == ["backup"]


@pytest.mark.parametrize("size", ["1m", "20m"])
@pytest.mark.slow
def test_a_real_full_disk(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, size: str
) -> None:
    """For the engine's files, and for the log."""
    path = tmp_path_factory.mktemp("files") / "backup"
    values = [Put(b"/%d" % n, os.urandom(1 << 20)) for n in range(12)]
    path.write_bytes(backup_bytes(values))
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size}", "kvdb-test", str(tmp_path)]
    mounted = subprocess.run(mount, capture_output=True, check=False)
    if mounted.returncode:
        pytest.skip(f"no file system can be mounted here: {mounted.stderr.decode()}")
    try:
        with pytest.raises(DiskFull, match="no space on the disk for"):
            restore(real_disk(), str(path), str(tmp_path / "1"), 1, NEW, nothing)
        assert os.listdir(tmp_path) == []
    finally:
        subprocess.run(["umount", "-l", str(tmp_path)], check=True)


def test_long_values(tmp_path: Path) -> None:
    values = {b"/%d" % size: os.urandom(size) for size in (0, 1, 70_000, 1 << 20)}
    path = tmp_path / "backup"
    path.write_bytes(backup_bytes([Put(key, value) for key, value in values.items()]))
    restore(real_disk(), str(path), str(tmp_path / "1"), 1, NEW, nothing)
    with read_directory(str(tmp_path / "1")) as (_, store):
        for key, value in values.items():
            record = store.get(key)
            assert record is not None
            assert record.value == value


@pytest.mark.slow
def test_a_member_restored_on_the_wrong_machine_is_reported(
    tmp_path: Path, backup: Path
) -> None:
    """Its URL is that of the data, not of the command line."""
    elsewhere = NewCluster(members={1: "http://192.0.2.1:1"})
    restore(real_disk(), str(backup), str(tmp_path / "1"), 1, elsewhere, nothing)
    [port] = free_ports(1)
    done = subprocess.run(
        [
            *(TWISTD, "-n", "--pidfile=", "kvdb", "--id", "1", "--port", "0"),
            *("--cluster", f"http://127.0.0.1:{port}", "--data-dir", "1"),
        ],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert done.returncode == 1
    assert "http://192.0.2.1:1, the peer URL of member 1" in done.stdout + done.stderr
    assert "Traceback" not in done.stdout + done.stderr
