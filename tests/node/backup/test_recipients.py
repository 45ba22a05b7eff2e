"""Changes of the keys to which a continuous backup is encrypted."""

import pytest

from kvdb.backup.encryption import Identities
from kvdb.backup.file_format import BadBackup
from kvdb.backup.histories import read_histories
from kvdb.backup.link import SAVED_CHAIN, first_link
from kvdb.backup.owner import Owner
from kvdb.backup.place import Claimant, Place, VolatileNotes
from kvdb.backup.storage.encrypted import EncryptedStorage
from kvdb.backup.storage.interface import MissingKey
from kvdb.node.backup import shipper
from tests.backup.shipped import restored
from tests.node.backup.backed_up import BackedUp
from tests.node.backup.reporting import warns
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


def test_one_member_without_a_key_does_not_store_everything_in_plain(old, monkeypatch):
    monkeypatch.setattr(shipper, "DISAGREEMENT_SECONDS", 0)
    cluster = BackedUp(3, key=old)
    cluster.back_up()
    cluster.lead(2)
    cluster.reopen(1, ())
    cluster.wait(1)
    cluster.lead(1)
    cluster.back_up()
    assert fulls(cluster) == 1
    assert warns(cluster.leader(), "UNENCRYPTED")
    cluster.lead(2)
    cluster.back_up()
    assert not warns(cluster.leader(), "UNENCRYPTED")


@pytest.mark.parametrize("has_record", [True, False])
def test_the_end_of_encryption_is_warned_of_until_it_is_confirmed(old, has_record):
    cluster = BackedUp(key=old)
    cluster.back_up()
    if not has_record:
        remove(cluster, "recipients")
    for _ in range(2):
        cluster.reopen(1, ())
        cluster.back_up()
        assert warns(cluster.leader(), "UNENCRYPTED")
    assert restored(cluster.place) == cluster.state()
    remove(cluster, ".plain")
    cluster.reopen(1, ())
    cluster.back_up()
    assert not warns(cluster.leader(), "backup")


def test_a_restored_cluster_without_the_key_is_warned_of(old):
    cluster = BackedUp(key=old)
    cluster.back_up()
    place = Place(cluster.place, VolatileNotes(cluster.leader().store.cluster_id))
    claimant = Claimant(recipients=())
    assert "UNENCRYPTED" in place.claim(Owner(7, frozenset({7})), claimant).notice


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
