"""Claiming a place, resuming, and pruning."""

from itertools import count, islice

import pytest
from attrs import evolve

from kvdb.core.backup.catalog import Catalog
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.names import NEWEST_MARKER
from kvdb.core.backup.owner import ForeignBackup, Owner, claim, read_owner
from kvdb.core.backup.storage.directory import DirectoryStorage
from kvdb.core.backup.storage.interface import StorageError
from kvdb.core.backup.writer import Writer
from tests.core.backup.layout_1 import rewrite_in_layout_1
from tests.core.backup.shipped import HOUR_MS, OWNER, START_MS, Shipped, restored

TWIN = evolve(OWNER, instances=frozenset({21}))


class Watched:
    """A storage that calls `before` before each operation, and counts listed names."""

    def __init__(self, storage, before=lambda: None):
        self.url, self._storage, self._before = storage.url, storage, before
        self.listed = 0

    def __getattr__(self, name):
        self._before()
        return getattr(self._storage, name)

    def list(self, folder, after=""):
        self._before()
        found = [*self._storage.list(folder, after)]
        self.listed += len(found)
        return found

    def delete(self, names):
        for name in names:
            self._before()
            self._storage.delete([name])


def at_step(step, action):
    steps = count()
    return lambda: action() if next(steps) == step else None


def crash():
    raise StorageError("crashed")


def three_chains(path):
    """Full backups at the revisions 1, 4 and 7, and segments up to 10."""
    cluster = Shipped(DirectoryStorage(str(path)))
    for _ in range(3):
        cluster.full()
        cluster.puts(3)
    return cluster


@pytest.mark.parametrize("other", [TWIN, evolve(OWNER, cluster_id=5)])
def test_another_cluster_is_refused(tmp_path, other):
    storage = three_chains(tmp_path).storage
    with pytest.raises(ForeignBackup, match="another cluster"):
        claim(storage, other)
    assert read_owner(storage) == OWNER


def test_members_can_be_replaced_one_by_one(tmp_path):
    storage = DirectoryStorage(str(tmp_path))
    for first in range(1, 5):
        claim(storage, Owner(7, frozenset({first, first + 1})))
    assert read_owner(storage) == Owner(7, frozenset(range(1, 6)))


@pytest.mark.parametrize("step", range(7))
def test_of_two_claims_at_once_at_most_one_succeeds(tmp_path, step):
    storage = DirectoryStorage(str(tmp_path))
    winners = []

    def attempt(place, owner):
        try:
            claim(place, owner)
        except ForeignBackup:
            return
        winners.append(owner)

    attempt(Watched(storage, at_step(step, lambda: attempt(storage, TWIN))), OWNER)
    assert winners == [read_owner(storage)]


def test_a_place_that_was_given_away_is_not_written(tmp_path):
    cluster = Shipped(DirectoryStorage(str(tmp_path / "a")))
    (tmp_path / "a").rename(tmp_path / "b")
    claim(cluster.storage, TWIN)
    for write in cluster.full, lambda: cluster.writer.prune(0):
        with pytest.raises(ForeignBackup):
            write()


def test_backups_without_an_owner_are_restored_but_not_continued(tmp_path):
    storage = three_chains(tmp_path).storage
    (tmp_path / "kvdb-backup.json").unlink()
    assert restored(storage)[0] == 10
    with pytest.raises(ForeignBackup, match="is missing"):
        claim(storage, TWIN)


def test_resuming_lists_only_the_newest_chain(tmp_path):
    storage = Watched(three_chains(tmp_path).storage)
    position = Writer(storage).position()
    assert (position.index, position.revision, position.full_index) == (10, 10, 7)
    assert storage.listed == 3 + 3


def test_resuming_drops_the_remains_of_an_unfinished_upload(tmp_path):
    cluster = three_chains(tmp_path)
    marker = (tmp_path / "newest").read_bytes()
    cluster.puts(1)
    (tmp_path / "newest").write_bytes(marker)
    max(tmp_path.glob("log/*")).write_bytes(b"kvdbsegm")
    assert cluster.writer.position().index == 10
    assert restored(cluster.storage)[0] == 10


def test_the_stored_entry_at_an_index(tmp_path):
    cluster = three_chains(tmp_path)
    last = cluster.log[-1]
    cluster.full()
    assert cluster.writer.entry_at(last.index) == last
    assert cluster.writer.entry_at(last.index + 1) is None
    max(tmp_path.glob("log/*")).write_bytes(b"kvdbsegm")
    assert cluster.writer.entry_at(last.index) is None


@pytest.mark.parametrize("is_layout_1", [False, True])
def test_every_period_is_restored_and_its_gap_counted(tmp_path, is_layout_1):
    cluster = three_chains(tmp_path)
    cluster.gap()
    cluster.puts(2)
    if is_layout_1:
        rewrite_in_layout_1(cluster.storage)
    assert cluster.writer.gaps() == 1
    for revision in (*range(1, 11), 12, 13, 14):
        assert restored(cluster.storage, revision)[0] == revision
    with pytest.raises(BadBackup):
        restored(cluster.storage, 11)


def test_a_truncated_full_backup_is_not_stored(tmp_path):
    cluster = Shipped(DirectoryStorage(str(tmp_path)))
    with pytest.raises(StorageError, match="truncated"):
        cluster.writer.put_full(islice(cluster.pieces(), 2), cluster.links[1])
    assert cluster.writer.position() is None


@pytest.mark.parametrize(("hours", "oldest"), [(2, 1), (3, 4), (5, 4), (999, 7)])
def test_pruning_keeps_what_the_retention_needs(tmp_path, hours, oldest):
    cluster = three_chains(tmp_path)
    cluster.writer.prune(START_MS + hours * HOUR_MS)
    assert len([*tmp_path.glob("log/*")]) == 10 - oldest
    for revision in range(oldest, 11):
        assert restored(cluster.storage, revision)[0] == revision
    with pytest.raises(BadBackup, match=f"oldest revision .* is {oldest}"):
        restored(cluster.storage, oldest - 1)


@pytest.mark.slow
@pytest.mark.parametrize("step", range(1, 16))
def test_a_crash_while_pruning_leaves_no_broken_chain(tmp_path, step):
    cluster = three_chains(tmp_path)
    writer = Writer(Watched(cluster.storage, at_step(step, crash)))
    writer.claim(OWNER)
    with pytest.raises(StorageError, match="crashed"):
        writer.prune(cluster.now_ms)
    [period] = Catalog.read(cluster.storage).periods()
    assert (period.revision, period.missing) == (10, "")
    cluster.writer.prune(cluster.now_ms)
    assert [len([*tmp_path.glob(f"{one}/*")]) for one in ("full", "log")] == [1, 3]


def test_pruning_does_not_rely_on_a_damaged_last_full_backup(tmp_path):
    cluster = three_chains(tmp_path)
    last = max(tmp_path.glob("full/*"))
    last.write_bytes(last.read_bytes()[:-1])
    with pytest.raises(StorageError, match=f"{last.name} is damaged"):
        cluster.writer.prune(cluster.now_ms)
    assert restored(cluster.storage)[0] == 10


def test_an_unreadable_newest_marker_stops_neither_resuming_nor_pruning(tmp_path):
    class Unreadable(Watched):
        def get(self, name):
            return crash() if name == NEWEST_MARKER else self._storage.get(name)

    cluster = three_chains(tmp_path)
    writer = Writer(Unreadable(cluster.storage))
    writer.claim(OWNER)
    assert writer.position() == cluster.writer.position()
    assert writer.prune(cluster.now_ms) > 0
    assert writer.gaps() == 0
