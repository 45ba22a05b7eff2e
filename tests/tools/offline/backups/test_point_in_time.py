"""Restoring the states of a continuous backup, also from a damaged one."""

from random import Random

import pytest

from kvdb.common.key_range import with_prefix
from kvdb.core.backup.catalog import Catalog
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.storage.directory import DirectoryStorage
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.access.permit import Permit
from kvdb.core.store.commands import (
    Add,
    Compact,
    Condition,
    ConditionKind,
    Delete,
    EndLease,
    GrantLease,
    Put,
    RenewLease,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from kvdb.tools.offline.backups.continuous_verify import verify_periods
from kvdb.tools.offline.backups.replay import ObjectReader
from tests.core.backup.layout_1 import rewrite_in_layout_1
from tests.core.backup.shipped import (
    HOUR_MS,
    START_MS,
    Shipped,
    one_by_one,
    restored,
    state_of,
)
from tests.support.entries import Permitted
from tests.support.everything import CLUSTER_ID, MEMBERS, entries
from tests.support.marks import mostly_slow


@pytest.fixture
def storage(tmp_path):
    return DirectoryStorage(str(tmp_path))


@pytest.fixture
def cluster(storage):
    """Full backups at the revisions 1 and 5, and a segment for each of 2 to 9."""
    cluster = Shipped(storage)
    for _ in range(2):
        cluster.full()
        cluster.puts(4)
    return cluster


def verified(storage):
    catalog = Catalog.read(storage)
    reader = ObjectReader(storage, CLUSTER_ID, lambda _: None)
    return verify_periods(catalog, catalog.periods(), reader, MemoryEngines())


def object_of(tmp_path, folder, revision):
    [path] = tmp_path.glob(f"{folder}/*-r{revision}-*")
    return path


def damage(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def random_command(random, revision):
    key = b"/%d/%d" % (random.randrange(3), random.randrange(4))
    value, lease = random.randbytes(4), random.randint(1, 3)
    name = b"name%d" % random.randrange(3)
    return random.choice(
        [
            Put(key, value),
            Put(key, value, lease=lease),
            Put(key, value, Condition(ConditionKind.ABSENT)),
            Put(key, b"", idempotency_key=name),
            Delete(key),
            Transaction([], [PutKey(b"/t", value), DeleteKeys(with_prefix(key[:3]))]),
            GrantLease(lease, 60),
            RenewLease(lease),
            EndLease(lease),
            Add(b"/0/count", 2, random.choice([b"", name]), lease, 60),
            Transaction([], [PutKey(key, value, None)]),
            Transaction([], [PutKey(key, value, lease)], created_lease=lease, ttl=60),
            Transaction([], [PutKey(key, value, None)], ended_lease=lease),
            Transaction([], [PutKey(b"/t", value)], ended_lease=lease),
            Compact(revision),
            ChangeAccounts(AccountChange.ADD_USER, name),
            ChangeAccounts(AccountChange.DELETE_USER, name),
            ChangeAccounts(AccountChange.ADD_ROLE, name),
        ]
    )


def with_some_permit(random, store, command):
    """Give some commands a permit, which may be void."""
    if isinstance(command, Compact | ChangeAccounts | RenewLease):
        return command
    revision = store.accounts.state.revision + random.choice([0, 0, 1])
    permit = Permit(revision, random.randrange(3), [with_prefix(b"/0/")])
    return random.choice([command, command, Permitted(permit, command)])


@pytest.mark.parametrize("seed", mostly_slow(range(8), quick=1))
def test_every_revision_is_restored_exactly(storage, seed):
    """
    A continuous backup restores exactly the state of each revision in its restorable
    periods, whichever members led.
    """
    random = Random(seed)
    cluster = Shipped(storage)
    cluster.full()
    # The model applies each command alone, so it also has the states within an entry.
    model = Store.open(MemoryEngines())
    model.bootstrap(CLUSTER_ID, MEMBERS)
    by_revision, by_time = {1: state_of(model)}, {}
    for _ in range(25):
        count = random.choice([0, 1, 3, 9])
        commands = [random_command(random, model.revision) for _ in range(count)]
        commands = [with_some_permit(random, model, one) for one in commands]
        cluster.write(*commands)
        for _ in one_by_one(model, cluster.log[-1], commands):
            by_revision[model.revision] = state_of(model)
        by_time[cluster.now_ms] = state_of(model)
        if random.random() < 0.4:
            cluster.segment(random.choice([0, 0, 1, 5]), random.random() < 0.7)
        if random.random() < 0.1:
            cluster.full()
    cluster.segment(overlap=1)

    assert len(by_revision) > 10
    assert restored(storage) == state_of(cluster.store)
    for revision, state in by_revision.items():
        assert restored(storage, revision) == state
    for time_ms, state in by_time.items():
        assert restored(storage, time_ms=time_ms) == state
    verdict = verified(storage)
    assert (verdict.restorable, verdict.problems) == ([(1, model.revision)], [])


def test_every_kind_of_entry_is_replayed(storage):
    cluster = Shipped(storage)
    cluster.full()
    for entry in entries():
        cluster.append(entry)
    cluster.segment(knows_revision=False)
    assert restored(storage) == state_of(cluster.store)
    assert restored(storage, cluster.store.revision) == state_of(cluster.store)


def test_a_time_that_a_slow_clock_leaves_ambiguous_is_refused(storage, cluster):
    before = cluster.now_ms
    cluster.write(Put(b"/on time", b""))
    cluster.write(Put(b"/slow clock", b""), skew_ms=-9 * HOUR_MS)
    cluster.segment()
    with pytest.raises(BadBackup, match=r"clock.* revision 9, revision 11"):
        restored(storage, time_ms=before + 1)


def test_a_clock_that_jumps_and_returns_drops_no_later_writes(storage, cluster):
    cluster.now_ms += 100 * HOUR_MS
    cluster.puts(1)
    cluster.now_ms -= 100 * HOUR_MS
    cluster.puts(10)
    with pytest.raises(BadBackup, match=r"clock.* revision 9, revision 19"):
        restored(storage, time_ms=cluster.now_ms - 1)


def test_a_clock_far_ahead_does_not_hide_later_writes(storage, cluster):
    cluster.write(Put(b"/fast clock", b""), skew_ms=1000 * HOUR_MS)
    cluster.segment()
    cluster.puts(2)
    assert restored(storage, time_ms=cluster.now_ms - 1)[0] == 11


@pytest.mark.parametrize(
    ("point", "message"),
    [
        ({"revision": 10}, "a gap before revision 11.* --revision 9"),
        ({"revision": 13}, "the newest revision in the backup is 12"),
        ({"time_ms": START_MS - 1}, "begins after that time"),
        ({"time_ms": START_MS + 9 * HOUR_MS}, "in a gap.* --revision 9"),
    ],
)
def test_states_that_were_not_backed_up(storage, cluster, point, message):
    cluster.gap()
    cluster.puts(1)
    with pytest.raises(BadBackup, match=message):
        restored(storage, **point)
    assert restored(storage) == state_of(cluster.store)
    assert cluster.writer.gaps() == 1
    verdict = verified(storage)
    assert (verdict.restorable, verdict.problems) == ([(1, 9), (11, 12)], [])


@pytest.mark.parametrize("revision", [6, 8, 9])
@pytest.mark.parametrize("is_missing", [False, True])
def test_a_bad_segment_is_named(tmp_path, storage, cluster, revision, is_missing):
    """
    A restore that needs a missing or damaged object fails and names it, instead of
    restoring an earlier state.
    """
    path = object_of(tmp_path, "log", revision)
    path.unlink() if is_missing else damage(path)
    message = f"-from{revision}-.* is (missing|damaged).* is {revision - 1}"
    for point in {}, {"revision": 9}, {"time_ms": cluster.now_ms}:
        with pytest.raises(BadBackup, match=message):
            restored(storage, **point)
    assert restored(storage, revision - 1)[0] == revision - 1
    verdict = verified(storage)
    assert verdict.restorable == [(1, revision - 1)]
    [problem] = verdict.problems
    assert f"-from{revision}-" in problem
    assert cluster.writer.position().needs_full == is_missing


def test_a_later_full_backup_ends_the_damage(tmp_path, storage, cluster):
    damage(object_of(tmp_path, "log", 3))
    assert restored(storage) == state_of(cluster.store)
    assert verified(storage).restorable == [(1, 2), (5, 9)]


def test_an_earlier_full_backup_replaces_a_damaged_one(tmp_path, storage, cluster):
    damage(object_of(tmp_path, "full", 5))
    assert restored(storage) == state_of(cluster.store)
    assert len(verified(storage).problems) == 1
    damage(object_of(tmp_path, "full", 1))
    with pytest.raises(BadBackup, match=r"-r5-.* is damaged.*-r1-.* is damaged"):
        restored(storage)


@pytest.mark.parametrize("is_missing", [False, True])
def test_a_bad_full_backup_after_a_gap(tmp_path, storage, cluster, is_missing):
    cluster.gap()
    path = object_of(tmp_path, "full", 11)
    path.unlink() if is_missing else damage(path)
    with pytest.raises(BadBackup, match=f"{path.name} is .* --revision 9"):
        restored(storage)


def test_an_object_under_another_name_is_damage(tmp_path, storage, cluster):
    other = object_of(tmp_path, "log", 7).read_bytes()
    object_of(tmp_path, "log", 8).write_bytes(other)
    with pytest.raises(BadBackup, match="belongs to another name"):
        restored(storage)


def test_verify_compares_the_replay_with_full_backups(storage, cluster):
    cluster.puts(1)
    cluster.store.engine.write({b"k/1": None})
    cluster.full()
    [problem] = verified(storage).problems
    assert "has other keys than the segments" in problem


def test_segments_of_a_copy_are_not_mixed_in_without_links(tmp_path, storage, cluster):
    copy = Shipped(DirectoryStorage(str(tmp_path / "copy")))
    while copy.store.applied_index < cluster.store.applied_index:
        copy.write(Put(b"/a", b"1"), Put(b"/b", b"2"))
    copy.writer, copy.unshipped = cluster.writer, len(copy.log)
    copy.puts(2)
    rewrite_in_layout_1(storage)
    with pytest.raises(BadBackup, match=r"does not continue.* --revision 9$"):
        restored(storage)
    assert restored(storage, 9) == state_of(cluster.store)
    verdict = verified(storage)
    assert (verdict.restorable, len(verdict.problems)) == ([(1, 9)], 1)
