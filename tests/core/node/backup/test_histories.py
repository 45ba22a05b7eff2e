"""Whole members with the real writer and restore, on a storage in memory."""

import io
import re
import threading

import pytest
from attrs import evolve

from kvdb.core.backup.catalog import Catalog
from kvdb.core.backup.encryption import AGE_MAGIC
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.histories import Selection, read_histories
from kvdb.core.backup.owner import read_layout
from kvdb.core.backup.place import Place
from kvdb.core.backup.storage.interface import StorageError
from kvdb.core.node.backup.place_destination import PlaceDestination
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.releases import MAX_VERSION, MIN_VERSION
from kvdb.tools.cli.files.snapshot_upload import upload
from tests.core.backup.layout_1 import rewrite_in_layout_1
from tests.core.backup.memory import MemoryStorage
from tests.core.backup.shipped import restored
from tests.core.node.backup.backed_up import BackedUp
from tests.core.node.backup.reporting import Reporting, warns
from tests.core.node.cluster import url
from tests.support.age_keys import new_key


@pytest.fixture(params=["plain", "encrypted"])
def key(request, tmp_path):
    return new_key(tmp_path / "key") if request.param == "encrypted" else None


def clones(check_seconds, key):
    """Two clusters with the same past and the same backup, as their seeds are equal."""
    original, clone = (BackedUp(check_seconds=check_seconds, key=key) for _ in range(2))
    for one in original, clone:
        one.back_up()
    clone.place.objects = original.place.objects
    return original, clone


def offered(place):
    """The states at the URLs that a refused restore offers."""
    with pytest.raises(BadBackup) as refusal:
        restored(place)
    names = re.findall(r"#([\w.-]+)", str(refusal.value))
    return [restored(Selection(place, "", name)) for name in names]


@pytest.mark.slow
def test_leaders_take_turns_in_one_history(key):
    cluster = BackedUp(3, backup_full_interval=4.0, key=key)
    for node_id in 1, 2, 3, 1:
        cluster.lead(node_id)
        cluster.back_up()
        cluster.back_up()
        assert restored(cluster.readable) == cluster.state()
    [history] = read_histories(cluster.place)
    [period] = Catalog.read(history.storage).periods()
    assert len(period.fulls) > 1
    assert all(node.status().warnings == [] for node in cluster.nodes())


def test_clones_part_and_both_warn(key):
    original, clone = clones(0.0, key)
    for _ in range(2):
        clone.back_up(b"clone")
        original.back_up(b"original")
    assert sorted(map(repr, offered(original.readable))) == sorted(
        repr(one.state()) for one in (original, clone)
    )
    assert warns(original.leader(), "two writers")
    assert warns(clone.leader(), "two writers")


def test_clones_that_have_not_noticed_each_other_are_never_mixed(key):
    original, clone = clones(60.0, key)
    common = original.state()
    clone.back_up(b"clone")
    original.back_up(b"first")
    original.back_up(b"second")
    assert offered(original.readable) == [original.state(), clone.state()]
    assert restored(original.readable, common[0]) == common


def test_a_segment_costs_about_one_request():
    cluster = BackedUp(check_seconds=60.0)
    cluster.back_up()
    cluster.place.requests.clear()
    for _ in range(50):
        cluster.back_up()
    assert cluster.place.requests.total() <= 50 + 3


@pytest.mark.parametrize("restarts", [False, True])
def test_a_loss_stays_visible_until_it_is_acknowledged(restarts, key):
    cluster = BackedUp(key=key)
    cluster.back_up()
    cluster.place.objects.clear()
    if restarts:
        cluster.reopen(1)
    cluster.back_up()
    cluster.back_up()
    cluster.reopen(1)
    cluster.back_up()
    assert restored(cluster.readable) == cluster.state()
    warning = cluster.leader().status().backup.warning
    assert "have vanished" in warning
    cluster.place.delete(re.findall(r"histories/\S+", warning))
    cluster.back_up()
    assert cluster.leader().status().warnings == []


def test_a_place_of_layout_1_is_continued_without_a_gap():
    cluster = BackedUp(3)
    cluster.back_up()
    before = cluster.state()
    for node_id in cluster.machines:
        cluster.restart(node_id, None, backup_url="")
    rewrite_in_layout_1(cluster.place)
    cluster.back_up(b"not shipped yet")
    for node_id in cluster.machines:
        cluster.reopen(node_id)
    cluster.back_up()
    cluster.lead(cluster.leader().raft.node_id % 3 + 1)
    cluster.back_up()
    assert read_layout(cluster.place) == 2
    [period] = Catalog.read(cluster.place).periods()
    assert len(period.fulls) == 1
    assert period.segments[-1].link
    assert restored(cluster.readable, before[0]) == before
    assert restored(cluster.readable) == cluster.state()


def test_the_place_is_untouched_while_a_member_can_return_to_its_release():
    place = MemoryStorage()
    cluster = Reporting(3, PlaceDestination(Place(place)), is_earlier=True)
    cluster.versions = {1: MAX_VERSION, 2: MAX_VERSION, 3: MIN_VERSION - 1}
    cluster.machines[3].stop()
    leader = cluster.leader()
    for node in cluster.nodes():  # as the earlier release has registered them
        node.store.members[3] = evolve(node.store.members[3], instance_id=13)
    cluster.wait(10)
    cluster.result(leader.finish_backup())
    assert leader.store.known_version < MIN_VERSION
    assert not place.requests


def test_a_backup_saved_by_hand_makes_the_leader_skip_no_entries():
    cluster = BackedUp()
    cluster.back_up()
    cluster.restart(1, None, backup_url="")
    cluster.back_up(b"first")
    between = cluster.state()
    cluster.back_up(b"second")
    file = io.BytesIO(b"".join(cluster.leader().open_backup().pieces))
    upload(file, cluster.place, lambda done: None, threading.Event())
    cluster.reopen(1)
    cluster.back_up()
    assert restored(cluster.place, between[0]) == between


def test_a_deposed_leader_ships_what_its_successor_may_lack():
    cluster = BackedUp(3)
    cluster.back_up()
    former = cluster.leader()
    successor = former.raft.node_id % 3 + 1
    cluster.restart(successor, None, backup_url="")
    cluster.put(former, b"last", b"v")
    cluster.lead(successor)
    cluster.wait(0.5)
    assert restored(cluster.readable) == cluster.state()


def test_a_member_that_has_just_joined_leads_without_a_gap():
    cluster = BackedUp(backup_interval=20.0, snapshot_count=10, catch_up_bytes=1)
    cluster.wait(2)
    for number in range(100):
        cluster.put(cluster.leader(), b"%d" % number, b"v")
    store, machine = cluster.leader().store, cluster.add(2)
    machine.backup_destination = PlaceDestination(Place(cluster.place))
    cluster.result(cluster.leader().add_member(2, url(2)))
    machine.start()
    cluster.until(lambda: 2 in store.conf_state.voters)
    leader = cluster.lead(2)
    [history] = read_histories(cluster.place)
    assert leader.log.first_index() > history.fulls[0].last + 1
    cluster.put(leader, b"k", b"v")
    cluster.wait(22)
    [period] = Catalog.read(history.storage).periods()
    assert (len(period.fulls), period.revision) == (1, leader.store.revision)


def test_a_leader_change_after_the_first_login_is_no_fork():
    cluster = BackedUp(3)
    cluster.back_up()
    leader = cluster.leader()
    command = ChangeAccounts(AccountChange.SET_TOKEN_KEY, secret=b"signing key")
    cluster.result(leader.write(command))
    cluster.wait(1.5)
    cluster.lead(leader.raft.node_id % 3 + 1)
    cluster.back_up()
    assert len(read_histories(cluster.place)) == 1
    assert cluster.leader().status().warnings == []


def test_pruning_keeps_the_retention_restorable(key):
    cluster = BackedUp(backup_full_interval=2.0, backup_retention=4.0, key=key)
    states = []
    for _ in range(10):
        cluster.back_up()
        states.append(cluster.state())
    for state in states[-3:]:
        assert restored(cluster.readable, state[0]) == state
    with pytest.raises(BadBackup, match="the oldest revision"):
        restored(cluster.readable, states[0][0])
    data = [one for name, one in cluster.place.objects.items() if "-r" in name]
    assert {one.startswith(AGE_MAGIC) for one in data} == {key is not None}


def test_a_segment_that_a_crashing_server_has_truncated_is_sent_again(key):
    cluster = BackedUp(key=key)
    cluster.back_up()
    place = cluster.place

    def crash(name, data):
        del place.put
        place.put(name, data[:-10])
        raise StorageError("the connection was lost")

    place.put = crash
    cluster.back_up(b"truncated")
    cluster.back_up(b"later")
    assert restored(cluster.readable) == cluster.state()


def test_every_member_shows_the_history_of_its_cluster():
    cluster = BackedUp(3)
    cluster.back_up()
    cluster.wait(5)
    [history] = read_histories(cluster.place)
    assert {node.status().backup.history for node in cluster.nodes()} == {history.name}
