"""Both kinds of storage keep the same promises."""

import sys

import pytest

from kvdb.core.backup.storage import s3 as s3_module
from kvdb.core.backup.storage.destination import check_url, is_continuous, open_storage
from kvdb.core.backup.storage.interface import (
    DamagedObject,
    MissingObject,
    StorageError,
)
from tests.core.backup.shipped import Shipped, restored, state_of
from tests.support.s3 import KEY_ID, SECRET, S3Server


@pytest.fixture
def s3(tmp_path):
    with S3Server(tmp_path) as server:
        yield server


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.slow)])
def storage(request, tmp_path):
    if request.param == "directory":
        return open_storage(f"file://{tmp_path}/a%20b/c", {})
    server = request.getfixturevalue("s3")
    return open_storage(server.url("a/b"), server.environ)


def test_objects(storage):
    assert [*storage.list("log")] == []
    for read in storage.get, lambda name: [*storage.stream(name)]:
        with pytest.raises(MissingObject, match="log/1 is missing"):
            read("log/1")
    for name in "log/1", "log/2", "log/3", "logs/4":
        storage.put(name, name.encode())
    storage.delete(["log/3", "log/absent"])
    assert [*storage.list("log", "log/1")] == [("log/2", 5)]
    assert storage.get("log/1") == b"log/1"


def test_an_interrupted_upload_replaces_nothing(storage):
    """
    An interrupted upload never replaces a good backup, and no cluster writes to the
    place of another cluster's backup.
    """
    pieces = [bytes([one]) * (1 << 20) for one in range(17)]
    storage.put_stream("full/a", pieces)

    def interrupted():
        yield from reversed(pieces)
        raise OSError("the source failed")

    with pytest.raises(OSError, match="the source failed"):
        storage.put_stream("full/a", interrupted())
    assert b"".join(storage.stream("full/a")) == b"".join(pieces)
    assert [*storage.list("uploads")] == []


def test_an_oversized_file_is_not_read(tmp_path):
    with (tmp_path / "huge").open("wb") as file:
        file.truncate(1 << 36)
    with pytest.raises(DamagedObject, match="more than 32 MiB"):
        open_storage(str(tmp_path), {}).get("huge")


def test_backup_prune_and_restore(storage):
    cluster = Shipped(storage)
    for _ in range(2):
        cluster.full()
        cluster.puts(2)
    assert cluster.writer.prune(cluster.now_ms) == 3
    assert restored(storage) == state_of(cluster.store)


@pytest.mark.slow
def test_a_listing_of_several_pages(s3):
    (s3.bucket / "kvdb/log").mkdir(parents=True)
    names = [f"log/{number:04}" for number in range(2100)]
    for name in names:
        (s3.bucket / "kvdb" / name).write_bytes(b"")
    found = open_storage(s3.url(), s3.environ).list("log", names[49])
    assert sorted(name for name, _ in found) == names[50:]


@pytest.mark.slow
def test_failures_of_s3(s3, monkeypatch):
    wrong = s3.environ | {"AWS_SECRET_ACCESS_KEY": SECRET + "x"}
    with pytest.raises(StorageError, match="SignatureDoesNotMatch") as raised:
        open_storage(s3.url(), wrong).put("a", b"")
    assert SECRET not in str(raised.value)
    assert KEY_ID not in str(raised.value)
    with pytest.raises(StorageError, match="NoSuchBucket"):
        open_storage("s3://absent", s3.environ).get("a")

    storage = open_storage(s3.url(), s3.environ)
    monkeypatch.setattr(s3_module, "MAX_S3_PARTS", 0)
    with pytest.raises(StorageError, match="at most 0 parts"):
        storage.put_stream("a", [b"1"])
    s3.stop()
    with pytest.raises(StorageError, match="cannot be written"):
        storage.put("a", b"1")
    s3.start()
    storage.put("a", b"2")
    assert storage.get("a") == b"2"


@pytest.mark.parametrize(
    "url", ["", "s3://", "s3://id:hidden@b/c", "s3://b/../c", "file://b", "gs://hidden"]
)
def test_bad_urls_are_refused_and_not_repeated(url):
    with pytest.raises(StorageError) as raised:
        check_url(url)
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "http://id:hidden@127.0.0.1:1"),
        ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
        ("AWS_ACCESS_KEY_ID", "hidden\r"),
    ],
)
def test_bad_variables_are_named(name, value):
    environ = {
        "AWS_ENDPOINT_URL": "http://127.0.0.1:1",
        "AWS_ACCESS_KEY_ID": KEY_ID,
        "AWS_SECRET_ACCESS_KEY": SECRET,
    }
    with pytest.raises(StorageError, match=name) as raised:
        open_storage("s3://bucket", environ | {name: value})
    assert "hidden" not in str(raised.value)


def test_s3_without_its_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore", None)
    with pytest.raises(StorageError, match="pip install obstore"):
        check_url("s3://bucket")


def test_a_directory_of_backup_files_is_not_a_continuous_backup(tmp_path):
    (tmp_path / "full").mkdir()
    for name in "newest", "full/monday.backup":
        (tmp_path / name).write_bytes(b"")
    assert not is_continuous(str(tmp_path))
    (tmp_path / "full/monday.backup").unlink()
    Shipped(open_storage(str(tmp_path), {})).full()
    (tmp_path / "kvdb-backup.json").unlink()
    assert is_continuous(str(tmp_path))
