"""Continuous backup by whole members in virtual time, to a destination in memory."""

import pytest
from twisted.internet.defer import Deferred, fail, maybeDeferred, succeed

from kvdb.core.backup.file_format import decode_header
from kvdb.core.backup.link import next_link
from kvdb.core.node.backup import shipper as backup_shipper
from kvdb.core.node.backup.destination import BackupFailed, ChainEnd, Claimed
from kvdb.core.node.backup.progress import OLD_SECONDS
from kvdb.core.node.storage import log_compaction
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.commands import Compact, Put
from tests.core.node.backup.reporting import INTERVAL, URL, Reporting, warns
from tests.core.node.cluster import Cluster


class Storage:
    """
    A `BackupDestination` that keeps the headers of full backups, and the segments.

    @ivar down, hanging: the names of the methods that fail, and that wait in `waiting`.
    """

    check_seconds = 60.0

    def __init__(self):
        self.fulls, self.segments, self.pruned = [], [], []
        self.entries, self.links = {}, {}  # by index
        self.down, self.hanging, self.waiting = set(), set(), []

    def _call(self, name, work):
        if name in self.down:
            return fail(BackupFailed("the storage is down"))
        if name not in self.hanging:
            return maybeDeferred(work)
        self.waiting.append(Deferred().addCallback(lambda _: work()))
        return self.waiting[-1]

    def recover(self):
        waiting, self.waiting = self.waiting, []
        self.down, self.hanging = set(), set()
        for one in waiting:
            one.callback(None)

    def reach(self, full):
        """The last index that can be restored from the full backup `full`."""
        index = full.applied_index
        for first, last in sorted(self.segments):
            if first <= index + 1:
                index = max(index, last)
        return index

    def is_unchanged(self):
        return succeed(True)

    def record_end(self):
        return succeed(None)

    def claim(self, cluster_id, instances, claimant):
        def work():
            if claimant.foreign:
                raise BackupFailed("it holds changes that this cluster lacks")
            if not self.fulls:
                return None
            full = self.fulls[-1]
            return ChainEnd(
                index=self.reach(full),
                revision=full.revision,
                time_ms=full.time_ms,
                full_index=full.applied_index,
                full_time_ms=full.time_ms,
                link=self.links[self.reach(full)],
            )

        return self._call("claim", lambda: Claimed(end=work(), history="own"))

    def put_segment(self, entries, revision, now_ms, parent):
        first, last = entries[0].index, entries[-1].index
        assert [entry.index for entry in entries] == [*range(first, last + 1)]
        self.entries |= {entry.index: entry for entry in entries}

        def work():
            self.segments.append((first, last))
            self.links[last] = next_link(parent, entries)
            return self.links[last]

        return self._call("put_segment", work)

    def put_full(self, read_piece, link):
        def work():
            self.fulls.append(decode_header(b"".join(iter(read_piece, None))))
            self.links[self.fulls[-1].applied_index] = link

        return self._call("put_full", work)

    def prune(self, before_ms, retention):
        def work():
            self.pruned.append(before_ms)
            return max(0, len({self.reach(full) for full in self.fulls}) - 1)

        return self._call("prune", work)


ALL = {"claim", "put_segment", "put_full", "prune"}


class BackedUp(Reporting):
    """A cluster whose destination is a `Storage`."""

    def __init__(self, size=3, storage=None, **settings):
        super().__init__(size, storage or Storage(), **settings)

    def catch_up(self):
        """Wait until the backup holds all that the leader has applied."""
        storage, index = self.storage, self.leader().store.applied_index
        self.until(lambda: storage.fulls and storage.reach(storage.fulls[-1]) >= index)


def started(size=3, **settings):
    cluster = BackedUp(size, **settings)
    cluster.write(1)
    cluster.catch_up()
    return cluster


def test_every_member_shows_the_backup_that_the_leader_writes():
    cluster = started()
    cluster.write(5)
    cluster.wait(2)
    assert len(cluster.storage.fulls) == 1
    for node in cluster.nodes():
        status = node.status()
        assert (status.backup.url, status.backup.revision) == (URL, status.revision)
        assert (
            status.backup.age_seconds < INTERVAL + 1 <= status.backup.full_age_seconds
        )
        assert (status.backup.gaps, status.backup.error) == (0, None)
        assert status.warnings == []


def test_without_a_url_there_is_no_backup_in_status_and_reports():
    node = Cluster(1).leader()
    assert (node.status().backup, node.report().backup) == (None, None)


@pytest.mark.slow
def test_an_idle_cluster_writes_nothing_and_its_backup_stays_young():
    cluster = started(1, backup_full_interval=5.0)
    cluster.wait(7)
    storage = cluster.storage
    written = len(storage.fulls), len(storage.segments)
    cluster.wait(backup_shipper.CLAIM_SECONDS + 10)
    assert (len(storage.fulls), len(storage.segments)) == written
    assert cluster.leader().status().backup.age_seconds < 2 * INTERVAL


def test_entries_that_change_no_data_wait_for_one_that_does():
    cluster = started(1)
    cluster.wait(2)
    leader, segments = cluster.leader(), len(cluster.storage.segments)
    cluster.result(leader.write(Compact(leader.store.revision)))
    cluster.wait(5)
    assert len(cluster.storage.segments) == segments
    cluster.write(1)
    cluster.catch_up()
    assert len(cluster.storage.fulls) == 1


def test_a_new_leader_continues_the_chain_although_the_logs_were_compacted():
    cluster = started(snapshot_count=10)
    cluster.storage.down = ALL
    cluster.write(100)
    cluster.wait(2)
    assert all(warns(node, "fails: the storage is down") for node in cluster.nodes())
    assert all(node.store.durable_index > 50 for node in cluster.nodes())
    cluster.machines[cluster.leader().raft.node_id].crash()
    cluster.storage.recover()
    cluster.write(30)
    cluster.catch_up()
    assert len(cluster.storage.fulls) == 1
    cluster.wait(2)
    cluster.write(30)
    cluster.wait(1)
    for node in cluster.nodes():
        assert node.log.first_index() > 50
        assert node.status().warnings == []


def test_beyond_the_bound_the_log_is_cut_and_a_new_chain_begins():
    cluster = started(snapshot_count=10, max_unshipped_bytes=20_000)
    cluster.storage.down = ALL
    cluster.write(100, size=1000)
    cluster.wait(1)
    assert all(node.log.first_index() > 50 for node in cluster.nodes())
    cluster.storage.recover()
    cluster.catch_up()
    cluster.write(1)
    cluster.catch_up()
    cluster.wait(1)
    assert len(cluster.storage.fulls) == 2
    assert [node.status().backup.gaps for node in cluster.nodes()] == [1, 1, 1]


@pytest.mark.parametrize("is_within_bound", [True, False])
def test_low_free_space_keeps_few_unshipped_entries(monkeypatch, is_within_bound):
    if not is_within_bound:
        monkeypatch.setattr(log_compaction, "LOW_SPACE_UNSHIPPED_BYTES", 20_000)
    cluster = started(1, snapshot_count=10)
    cluster.machines[1].disk.space = 200 << 20
    cluster.until(lambda: cluster.leader().status().alarms)
    cluster.storage.down = ALL
    cluster.write(100, size=1000)
    cluster.wait(1)
    cluster.storage.recover()
    cluster.catch_up()
    assert len(cluster.storage.fulls) == (1 if is_within_bound else 2)


def test_unshipped_entries_do_not_make_writes_wait_at_the_bound_of_the_log():
    cluster = started(1, snapshot_bytes=50_000, catch_up_bytes=1, max_log_bytes=400_000)
    cluster.storage.hanging = ALL
    leader = cluster.leader()
    for _ in range(100):
        cluster.result(leader.write(Put(b"k", b"v" * 10_000)), seconds=0.05)
        cluster.wait(0.04)
    assert leader.log.file_bytes > 1_000_000


def test_hanging_storage_gets_no_further_calls_and_is_warned_of():
    cluster = started(1)
    cluster.wait(1)
    cluster.storage.hanging = ALL
    cluster.write(3)
    cluster.wait(OLD_SECONDS + 3)
    assert len(cluster.storage.waiting) == 1
    assert warns(cluster.leader(), f"no backup to {URL} has been completed")
    cluster.storage.recover()
    cluster.wait(2)
    assert cluster.leader().status().warnings == []


def test_a_backlog_is_shipped_early_and_in_bounded_segments():
    cluster = started(1, backup_interval=5.0)
    cluster.wait(0.5)
    cluster.storage.segments.clear()
    leader = cluster.leader()
    for _ in range(10):
        leader.write(Put(b"k", bytes(1 << 20)))
    cluster.wait(1)
    sizes = [last - first + 1 for first, last in cluster.storage.segments]
    assert sum(sizes) >= 9 and max(sizes) <= 8


def test_segments_flow_during_the_first_full_backup_but_do_not_count_yet():
    storage = Storage()
    storage.hanging = {"put_full"}
    cluster = BackedUp(1, storage)
    cluster.until(lambda: storage.waiting)
    cluster.write(5)
    cluster.wait(2)
    leader = cluster.leader()
    assert storage.segments[-1][1] == leader.store.applied_index
    assert leader.status().backup.age_seconds is None
    storage.recover()
    cluster.wait(0.2)
    assert storage.reach(storage.fulls[0]) == leader.store.applied_index
    assert leader.status().backup.revision == leader.store.revision


def test_a_failed_full_backup_is_repeated_with_growing_pauses():
    storage = Storage()
    storage.down = {"put_full"}
    attempts, put_full = [], storage.put_full
    storage.put_full = lambda *given: attempts.append(1) or put_full(*given)
    cluster = BackedUp(1, storage)
    cluster.wait(20)
    assert len(attempts) == 5
    assert cluster.leader().status().backup.error == "the storage is down"
    storage.recover()
    cluster.catch_up()
    assert cluster.leader().status().backup.error is None


def test_a_deposed_leader_abandons_its_full_backup():
    storage = Storage()
    storage.hanging = {"put_full"}
    cluster = BackedUp(3, storage)
    cluster.until(lambda: storage.waiting)
    former = cluster.leader()
    cluster.lead(former.raft.node_id % 3 + 1)
    cluster.until(lambda: len(storage.waiting) == 2)
    storage.recover()
    assert len(storage.fulls) == 1
    cluster.lead(former.raft.node_id)
    cluster.write(1)
    cluster.catch_up()
    assert (len(storage.fulls), former.status().warnings) == (1, [])


def test_full_backups_are_periodic_and_each_is_followed_by_pruning():
    cluster = started(1, backup_full_interval=10.0, backup_retention=4.0)
    for _ in range(25):
        cluster.write(1)
        cluster.wait(1)
    storage = cluster.storage
    assert len(storage.fulls) == len(storage.pruned) == 3
    assert storage.pruned[-1] == pytest.approx(
        storage.fulls[-1].time_ms - 4000, abs=300
    )


def test_a_periodic_full_backup_is_stored_only_after_the_entries_before_it():
    # Otherwise a new leader would continue after it, and leave those entries out.
    cluster = started(1, backup_full_interval=3.0)
    storage = cluster.storage
    storage.hanging = {"put_segment"}
    cluster.write(3)
    cluster.wait(5)
    assert len(storage.fulls) == 1
    storage.recover()
    cluster.wait(1)
    assert storage.reach(storage.fulls[0]) >= storage.fulls[1].applied_index
    assert cluster.leader().status().backup.gaps == 0


def test_full_backups_that_outlast_their_interval_do_not_prevent_pruning():
    cluster = started(1, backup_full_interval=1.0)
    storage = cluster.storage
    for _ in range(4):
        storage.hanging = {"put_full"}
        cluster.write(1)
        cluster.wait(3)
        cluster.write(1)
        storage.recover()
    assert len(storage.pruned) >= len(storage.fulls) - 1 == 4


def test_a_brief_failure_of_pruning_is_shown_only_briefly():
    storage = Storage()
    storage.down = {"prune"}
    cluster = BackedUp(1, storage)
    leader = cluster.leader()
    cluster.until(lambda: leader.status().backup.error)
    storage.recover()
    cluster.wait(2)
    assert (len(storage.pruned), leader.status().backup.error) == (1, None)


def test_failing_pruning_stops_neither_segments_nor_full_backups():
    storage = Storage()
    storage.down = {"prune"}
    cluster = BackedUp(1, storage, backup_full_interval=2.0)
    for _ in range(3):
        cluster.write(1)
        cluster.wait(3)
    leader = cluster.leader()
    assert len(storage.fulls) >= 3
    assert storage.reach(storage.fulls[0]) == leader.store.applied_index
    assert leader.status().backup.error


@pytest.mark.slow
def test_a_failed_full_backup_that_was_stored_after_all_is_no_longer_an_error():
    cluster = started(1, backup_full_interval=20.0)
    storage, leader = cluster.storage, cluster.leader()
    put_full = storage.put_full

    def lose_response(*given):
        put_full(*given)
        storage.put_full, storage.down = put_full, ALL
        return fail(BackupFailed("the response was lost"))

    storage.put_full = lose_response
    cluster.write(1)
    cluster.wait(19)
    cluster.until(lambda: leader.status().backup.error)
    cluster.write(1)
    cluster.wait(2 * INTERVAL)
    storage.recover()
    cluster.wait(5 * INTERVAL)
    assert (len(storage.fulls), leader.status().backup.error) == (2, None)


@pytest.mark.slow
def test_emptied_storage_is_noticed_on_an_idle_cluster():
    cluster = started(1)
    cluster.storage.fulls.clear()
    cluster.wait(backup_shipper.CLAIM_SECONDS + 2)
    assert len(cluster.storage.fulls) == 1


def test_storage_that_is_ahead_of_the_cluster_is_left_alone():
    cluster = started(1)
    storage = cluster.storage
    storage.segments.append((1, 20))
    storage.links[20] = storage.links[max(storage.links)]
    written = [*storage.segments]
    node = cluster.restart(1, storage)
    cluster.wait(1)
    cluster.write(30)
    cluster.wait(3)
    assert storage.segments == written
    assert "holds changes that this cluster lacks" in node.status().backup.error


def test_storage_with_other_entries_is_left_alone_once_the_cluster_has_passed_it():
    original, copy = started(1), started(1)
    original.write(3, size=2)
    original.catch_up()
    copy.write(30)
    written = [*original.storage.segments]
    node = copy.restart(1, original.storage)
    copy.wait(3)
    assert original.storage.segments == written
    assert "holds changes that this cluster lacks" in node.status().backup.error


def test_a_stopping_leader_ships_the_rest():
    cluster = started(backup_interval=5.0)
    cluster.write(3)
    leader = cluster.leader()
    index = leader.store.applied_index
    cluster.result(leader.hand_over())
    cluster.result(leader.finish_backup(), seconds=0.001)
    assert cluster.storage.reach(cluster.storage.fulls[0]) >= index


def test_a_stop_waits_only_briefly_for_hanging_storage():
    cluster = started(1)
    cluster.storage.hanging = ALL
    cluster.write(1)
    finished = cluster.leader().finish_backup()
    assert cluster.storage.waiting
    cluster.result(finished, backup_shipper.LAST_UPLOAD_SECONDS + 0.01)
    cluster.machines[1].stop()
    cluster.storage.recover()  # the late result must not touch the closed log


def test_a_directory_of_each_machine_gets_its_own_chain_and_a_warning():
    cluster = started()
    other, own_directory = cluster.leader().raft.node_id % 3 + 1, Storage()
    cluster.restart(other, own_directory)
    cluster.wait(1)
    leader = cluster.lead(other)
    cluster.write(1)
    cluster.wait(2)
    assert own_directory.reach(own_directory.fulls[0]) == leader.store.applied_index
    assert warns(leader, "use storage that all members share")


def test_the_signing_key_is_not_shipped_and_its_absence_is_no_fork():
    cluster = started()
    command = ChangeAccounts(AccountChange.SET_TOKEN_KEY, secret=b"signing key")
    cluster.result(cluster.leader().write(command))
    index = cluster.leader().store.applied_index
    cluster.wait(2)
    assert b"signing key" not in cluster.storage.entries[index].data
    leader = cluster.lead(cluster.leader().raft.node_id % 3 + 1)
    cluster.write(1)
    cluster.catch_up()
    assert not warns(leader, "backup")


def test_members_with_other_recipients_are_warned_of():
    cluster = started()
    cluster.restart(3, cluster.storage, backup_recipients=("age1",))
    cluster.wait(1)
    assert all(warns(node, "--backup-recipient") for node in cluster.nodes())


def test_members_with_another_url_or_none_are_warned_of():
    cluster = started()
    cluster.restart(3, Storage(), backup_url="/elsewhere")
    cluster.wait(1)
    assert all(warns(node, "different backup URLs") for node in cluster.nodes())
    cluster.restart(3, None, backup_url="")
    cluster.lead(1)
    cluster.wait(1)
    assert all(warns(node, "without --backup-url (3)") for node in cluster.nodes())
    cluster.lead(3)
    assert all(warns(node, "nothing is backed up") for node in cluster.nodes())
