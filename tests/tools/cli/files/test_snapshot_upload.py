"""The upload of a backup file to a continuous backup."""

import io
import threading

import pytest

from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.histories import read_histories
from kvdb.core.backup.owner import read_layout
from kvdb.core.backup.storage.directory import DirectoryStorage
from kvdb.core.backup.storage.interface import StorageError
from kvdb.core.store.commands import Put, RegisterInstance
from kvdb.core.store.releases import NEWEST
from kvdb.tools.cli.files.snapshot_upload import upload
from tests.core.backup.layout_1 import rewrite_in_layout_1
from tests.core.backup.shipped import Shipped, restored, state_of


@pytest.fixture
def cluster(tmp_path):
    cluster = Shipped(DirectoryStorage(str(tmp_path / "original")))
    for member in list(cluster.store.members):
        cluster.write(RegisterInstance(member, 10 + member))
    cluster.puts(3)
    return cluster


@pytest.fixture
def storage(tmp_path):
    return DirectoryStorage(str(tmp_path / "copy"))


def test_an_uploaded_backup_can_be_restored(cluster, storage):
    data, shown = b"".join(cluster.pieces()), []
    full = upload(io.BytesIO(data), storage, shown.append, threading.Event())
    assert (full.revision, shown[-1]) == (cluster.store.revision, len(data))
    assert restored(storage) == state_of(cluster.store)


def test_a_place_keeps_layout_1_while_its_cluster_may_need_it(cluster):
    def save():
        file = io.BytesIO(b"".join(cluster.pieces()))
        upload(file, cluster.storage, lambda done: None, threading.Event())

    cluster.full()
    rewrite_in_layout_1(cluster.storage)
    before = state_of(cluster.store)
    with pytest.raises(StorageError, match="save to a file"):
        save()
    assert read_layout(cluster.storage) == 1
    cluster.write(NEWEST)
    cluster.write(Put(b"/new", b"v"))
    save()
    assert read_layout(cluster.storage) == 2
    assert restored(cluster.storage, before[0]) == before
    assert restored(cluster.storage) == state_of(cluster.store)


def test_a_truncated_backup_is_not_stored(cluster, storage):
    file = io.BytesIO(b"".join(cluster.pieces())[:-1])
    with pytest.raises(BadBackup):
        upload(file, storage, lambda done: None, threading.Event())
    assert not any(one.fulls for one in read_histories(storage))


def test_an_interrupted_upload_stores_nothing(cluster, storage):
    file, stop = io.BytesIO(b"".join(cluster.pieces())), threading.Event()
    stop.set()
    with pytest.raises(StorageError, match="interrupted"):
        upload(file, storage, lambda done: None, stop)
    assert not any(one.fulls for one in read_histories(storage))
