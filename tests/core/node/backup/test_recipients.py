"""Changes of the keys to which a continuous backup is encrypted."""

import io
import threading

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvdb.core.backup.encryption import Identities
from kvdb.core.backup.file_format import BACKUP_MAGIC, BadBackup
from kvdb.core.backup.histories import Notice, read_histories
from kvdb.core.backup.link import SAVED_CHAIN, first_link
from kvdb.core.backup.owner import Owner
from kvdb.core.backup.place import Claimant, Place, VolatileNotes
from kvdb.core.backup.segment import BACKUP_SEGMENT_MAGIC
from kvdb.core.backup.storage.encrypted import EncryptedStorage
from kvdb.core.backup.storage.interface import MissingKey, StorageError
from kvdb.core.node.backup import shipper
from kvdb.tools.cli.files.snapshot_upload import upload
from tests.core.backup.memory import MemoryStorage
from tests.core.backup.shipped import restored
from tests.core.node.backup.backed_up import BackedUp
from tests.core.node.backup.reporting import warns
from tests.support.age_keys import new_key


@pytest.fixture
def old(tmp_path):
    return new_key(tmp_path / "old")


@pytest.fixture
def new(tmp_path):
    return new_key(tmp_path / "new")


def opened(cluster, key):
    return EncryptedStorage(cluster.place, Identities.of(key.environ), [key.public])


def fulls(cluster):
    return sum(len(one.fulls) for one in read_histories(cluster.place))


def remove(cluster, ending):
    [name] = [one for one in cluster.place.objects if one.endswith(ending)]
    cluster.place.delete([name])


@pytest.mark.parametrize("before", ["another key", "no record", "no key"])
def test_the_new_key_alone_restores_the_newest_state(old, new, before):
    cluster = BackedUp(key=None if before == "no key" else old)
    cluster.back_up()
    if before == "no record":
        remove(cluster, "recipients")
    for _ in range(2):
        cluster.reopen(1, (new.public,))
        cluster.back_up()
        assert restored(opened(cluster, new)) == cluster.state()
        assert fulls(cluster) == 2
        assert not warns(cluster.leader(), "backup")


def test_the_full_backup_stays_due_across_a_restart(old, new, monkeypatch):
    cluster = BackedUp(key=old)
    cluster.back_up()
    with monkeypatch.context() as patch:
        patch.setattr(shipper.BackupShipper, "_is_full_due", lambda self: False)
        for _ in range(2):
            cluster.reopen(1, (new.public,))
            cluster.back_up()
            assert warns(cluster.leader(), "keep the earlier private key")
    cluster.wait(1)
    assert restored(opened(cluster, new)) == cluster.state()
    assert not warns(cluster.leader(), "backup")


def test_members_that_disagree_cause_no_storm_of_full_backups(old, new, monkeypatch):
    cluster = BackedUp(3, key=old)
    cluster.back_up()
    cluster.lead(2)
    cluster.reopen(1, (new.public,))
    cluster.wait(1)
    for node_id in 1, 2, 1, 3, 1:
        cluster.lead(node_id)
        cluster.back_up()
    assert fulls(cluster) == 1
    monkeypatch.setattr(shipper, "DISAGREEMENT_SECONDS", 5)
    cluster.back_up()
    assert restored(opened(cluster, new)) == cluster.state()
    assert fulls(cluster) == 2


def test_a_stopping_predecessor_adds_nothing_for_the_old_key(old, new, monkeypatch):
    monkeypatch.setattr(shipper, "DISAGREEMENT_SECONDS", 0)
    cluster = BackedUp(3, key=old)
    cluster.back_up()
    predecessor = cluster.lead(2)
    cluster.reopen(1, (new.public,))
    cluster.back_up()
    cluster.lead(1)
    cluster.back_up()
    cluster.write(1)
    cluster.wait(0.2)
    cluster.result(predecessor.finish_backup())
    cluster.back_up()
    assert fulls(cluster) == 2
    assert restored(opened(cluster, new)) == cluster.state()


REFUSAL = "give every member --backup-recipient"


def plain_objects(cluster):
    objects = cluster.place.objects.items()
    magics = BACKUP_MAGIC, BACKUP_SEGMENT_MAGIC
    return {name for name, data in objects if data.startswith(magics)}


def test_a_leader_without_a_key_stores_nothing_and_its_successor_catches_up(old):
    cluster = BackedUp(3, key=old)
    cluster.back_up()
    cluster.lead(2)
    cluster.reopen(1, ())
    cluster.wait(1)
    with capturedLogs() as events:
        cluster.lead(1)
        for _ in range(3):
            cluster.back_up()
    assert sum(REFUSAL in formatEvent(one) for one in events) == 1
    assert warns(cluster.leader(), REFUSAL)
    cluster.lead(2)
    cluster.back_up()
    assert not any(warns(node, REFUSAL) for node in cluster.nodes())
    assert not plain_objects(cluster) and fulls(cluster) == 1
    assert restored(cluster.readable) == cluster.state()


@pytest.mark.parametrize("record", ["whole", "absent", "damaged", "unreadable"])
def test_encryption_does_not_end_by_a_restart(old, record, monkeypatch):
    cluster = BackedUp(key=old, snapshot_count=10, max_unshipped_bytes=20_000)
    cluster.back_up()
    objects, get = cluster.place.objects, type(cluster.place).get

    def failing_get(self, name):
        if name.endswith("recipients"):
            raise StorageError("it cannot be read")
        return get(self, name)

    if record == "absent":
        remove(cluster, "recipients")
    elif record == "damaged":
        objects.update({n: b"" for n in objects if n.endswith(("recipients", ".kvdb"))})
    elif record == "unreadable":
        monkeypatch.setattr(type(cluster.place), "get", failing_get)
    cluster.reopen(1, ())
    cluster.back_up()
    cluster.write(100, size=1000)
    cluster.wait(1)
    leader = cluster.leader()
    assert warns(leader, "cannot be read" if record == "unreadable" else REFUSAL)
    assert leader.log.first_index() > 50
    cluster.result(leader.finish_backup())
    assert not plain_objects(cluster)


def test_a_stopping_leader_notices_that_encryption_was_turned_on(old):
    cluster = BackedUp(3, check_seconds=60.0)
    cluster.lead(1)
    cluster.back_up()
    cluster.reopen(2, (old.public,))
    cluster.wait(1)
    cluster.lead(2)
    cluster.back_up()
    before = plain_objects(cluster)
    cluster.lead(1)
    cluster.back_up()
    cluster.result(cluster.leader().finish_backup())
    assert plain_objects(cluster) == before


@pytest.mark.parametrize("remedy", ["a key", "removing the notice"])
def test_a_history_that_an_earlier_release_continued_without_a_key(old, remedy):
    cluster = BackedUp()
    cluster.back_up()
    [history], stored = read_histories(cluster.place), cluster.state()
    notice = Notice.PLAIN.object_name(history.name)
    cluster.place.put(notice, b"\n")
    history.storage.put("recipients", b"none 1\n")
    cluster.reopen(1, ())
    cluster.back_up()
    assert warns(cluster.leader(), REFUSAL)
    assert restored(cluster.place) == stored
    if remedy == "a key":
        cluster.reopen(1, (old.public,))
    else:
        cluster.place.delete([notice])
    cluster.back_up()
    assert not warns(cluster.leader(), "backup")
    assert notice not in cluster.place.objects
    assert restored(opened(cluster, old)) == cluster.state()


def test_restored_clusters_without_the_key_store_nothing(old):
    cluster = BackedUp(key=old)
    cluster.back_up()
    origin = cluster.leader().store.cluster_id
    for cluster_id in 7, 8:  # the second descends from the first, which stored nothing
        place = Place(cluster.place, VolatileNotes(origin))
        owner = Owner(cluster_id, frozenset({cluster_id}))
        with pytest.raises(StorageError, match=REFUSAL):
            place.claim(owner, Claimant(recipients=()))
        origin = cluster_id
    assert restored(cluster.readable) == cluster.state()
    assert not place.claim(owner, Claimant(recipients=(old.public,))).notice


def test_a_restored_cluster_gets_no_unencrypted_backup_by_hand(old):
    cluster = BackedUp(key=old)
    cluster.back_up()
    leader = cluster.leader()
    file = io.BytesIO(b"".join(leader.open_backup().pieces))
    place = MemoryStorage()
    Place(place).claim(Owner(7, frozenset({7})), Claimant(recipients=(old.public,)))
    owner = Owner.of(leader.store.cluster_id, leader.store.members.values())
    Place(place, VolatileNotes(7)).claim(owner, Claimant())
    storage = EncryptedStorage(place, Identities(""))
    with pytest.raises(StorageError, match="--recipient"):
        upload(file, storage, lambda done: None, threading.Event())


@pytest.mark.parametrize("loss", ["key", "full backup", "segment"])
def test_a_state_that_was_saved_by_hand_needs_no_other_object(old, new, loss):
    cluster = BackedUp(key=old)
    cluster.back_up()
    cluster.back_up()
    key, objects = new if loss == "key" else old, cluster.place.objects
    if loss != "key":
        ending = ".seg" if loss == "segment" else ".kvdb"
        name = max(one for one in objects if one.endswith(ending))
        objects[name] = objects[name][:-1]
    storage, leader = opened(cluster, key), cluster.leader()
    place, saved = Place(storage), cluster.state()
    owner = Owner.of(leader.store.cluster_id, leader.store.members.values())
    place.claim(owner, Claimant())
    place.writer.put_full(leader.open_backup().pieces, first_link(SAVED_CHAIN, None))
    assert restored(storage) == saved
    cluster.back_up()
    with pytest.raises((BadBackup, MissingKey), match=f"--revision {saved[0]}$"):
        restored(storage)
    assert restored(storage, saved[0]) == saved
