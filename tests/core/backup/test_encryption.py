"""Encrypted backups hide the data, and open only with their key."""

import io
import os
import threading

import pyrage
import pytest

from kvdb.core.backup.encryption import IDENTITY_VARIABLE, encrypt, parse_recipients
from kvdb.core.backup.storage.destination import open_storage
from kvdb.core.backup.storage.interface import DamagedObject, MissingKey
from kvdb.core.store.commands import Put
from tests.core.backup.shipped import Shipped, restored, state_of
from tests.support.age_keys import new_key
from tests.support.offline_commands import run, status


@pytest.fixture
def key(tmp_path):
    return new_key(tmp_path / "key")


@pytest.fixture
def storage(tmp_path, key):
    return open_storage(str(tmp_path / "backup"), key.environ, [key.public])


def test_a_continuous_backup_needs_its_key(tmp_path, key, monkeypatch):
    url = str(tmp_path / "backup")
    cluster = Shipped(open_storage(url, {}, [key.public]))
    for _ in range(2):
        cluster.full()
        cluster.write(Put(b"/hidden", b"hidden"))
        cluster.segment()
    for path in (tmp_path / "backup").rglob("*"):
        assert path.is_dir() or b"hidden" not in path.read_bytes()
    assert restored(open_storage(url, key.environ)) == state_of(cluster.store)
    assert status(run("snapshot", "list", url)) == 0

    (tmp_path / "public").write_text(key.public)
    for name, expected, text in [
        ("", 2, f"is encrypted: set {IDENTITY_VARIABLE}"),
        (tmp_path / "absent", 2, "cannot be read"),
        (tmp_path / "public", 2, "not a file of private keys"),
        (new_key(tmp_path / "other").path, 2, "encrypted for another key"),
        (key.path, 0, "opens it"),
    ]:
        monkeypatch.setenv(IDENTITY_VARIABLE, str(name))
        for source in url, max((tmp_path / "backup").rglob("*.kvdb")):
            result = run("snapshot", "verify", source)
            assert (status(result), text in result.stderr) == (expected, True)


def test_pruning_keeps_a_spare_for_a_backup_that_it_cannot_check(tmp_path, key):
    cluster = Shipped(open_storage(str(tmp_path / "backup"), {}, [key.public]))
    for _ in range(3):
        cluster.full()
        cluster.puts(1)
    assert [cluster.writer.prune(cluster.now_ms) for _ in range(2)] == [2, 0]
    assert len([*cluster.storage.list("full")]) == 2


def test_objects_are_ordinary_age_files(tmp_path, storage, key):
    data = os.urandom(700_000)
    storage.put_stream("a", [data[:5], b"", data[5:]])
    assert pyrage.decrypt((tmp_path / "backup/a").read_bytes(), [key.identity]) == data
    assert b"".join(storage.stream("a")) == storage.get("a") == data
    with pytest.raises(MissingKey):
        open_storage(storage.url, {}).get("a")


@pytest.mark.parametrize("place", [30, 170, 65_536 + 16 + 184, -1])
def test_damage_is_not_mistaken_for_the_end(tmp_path, storage, place):
    storage.put_stream("a", [bytes(200_000)])
    path = tmp_path / "backup/a"
    path.write_bytes(path.read_bytes()[:place])
    for read in storage.get, lambda name: [*storage.stream(name)]:
        with pytest.raises(DamagedObject):
            read("a")


def test_a_failing_source_stores_nothing(storage):
    def pieces():
        yield bytes(1 << 20)
        raise KeyError("the source")

    with pytest.raises(KeyError, match="the source"):
        storage.put_stream("full/a", pieces())
    assert [*storage.list("full")] == []


def test_a_failing_output_is_reported(key):
    class Full(io.BytesIO):
        def write(self, data):
            raise OSError("no space")

    with pytest.raises(OSError, match="no space"):
        encrypt([b"1"], [key.public], Full())


def test_an_abandoned_download_leaves_no_thread(storage):
    storage.put_stream("a", [bytes(4 << 20)])
    before = set(threading.enumerate())
    pieces = storage.stream("a")
    next(pieces)
    [thread] = set(threading.enumerate()) - before
    pieces.close()
    thread.join(60)
    assert not thread.is_alive()


def test_bad_recipients_are_not_repeated(key):
    assert parse_recipients(f"{key.public}, {key.public}") == (key.public,) * 2
    for text in "", "hidden", key.public[:-1], str(key.identity):
        with pytest.raises(ValueError, match="public key") as raised:
            parse_recipients(text)
        assert not text or text not in str(raised.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("comment", ["", "# clé\r\n"])
def test_a_key_file_as_windows_saves_it(storage, key, encoding, comment):
    storage.put_stream("a", [b"data"])
    key.path.write_bytes(f"{comment}{key.identity}\r\n".encode(encoding))
    assert storage.get("a") == b"data"
