"""The upload of a backup file to a continuous backup."""

import io
import threading

import pytest

from kvdb.backup.catalog import list_fulls
from kvdb.backup.file_format import BadBackup
from kvdb.backup.storage.directory import DirectoryStorage
from kvdb.backup.storage.interface import StorageError
from kvdb.cli.files.snapshot_upload import upload
from kvdb.store.commands import RegisterInstance
from tests.backup.shipped import Shipped, restored, state_of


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


def test_a_truncated_backup_is_not_stored(cluster, storage):
    file = io.BytesIO(b"".join(cluster.pieces())[:-1])
    with pytest.raises(BadBackup):
        upload(file, storage, lambda done: None, threading.Event())
    assert not list_fulls(storage)


def test_an_interrupted_upload_stores_nothing(cluster, storage):
    file, stop = io.BytesIO(b"".join(cluster.pieces())), threading.Event()
    stop.set()
    with pytest.raises(StorageError, match="interrupted"):
        upload(file, storage, lambda done: None, stop)
    assert not list_fulls(storage)
