"""`verify`, `restore`, `import` and `export` accept and refuse the same sources."""

import gzip
import shutil
from itertools import count

import pytest

from kvdb.client.testing import FakeCluster
from tests.support.offline_commands import run, status
from tests.support.shell import Shell
from tests.tools.offline.etcd_servers import Etcd


@pytest.fixture
def read(tmp_path):
    """A function that gives a source to each command: (exit status, text) of each."""
    numbers = count()

    def read(source, *options):
        member = ["--data-dir", tmp_path / f"new-{next(numbers)}", "--id=1"]
        member += ["--cluster", "1=tcp://127.0.0.1:1", "--revision-step=1"]
        results = []
        for words in (["verify"], ["restore", *member]):
            done = run("snapshot", *words, source, *options)
            results.append((status(done), done.output + done.stderr))
        for words in (["import"], ["export", "--from"]):
            shell = Shell(FakeCluster())
            code, output = shell.run(*words, str(source), *options)
            results.append((code, output.decode() + shell.error))
        return results

    return read


def assert_refused(results, why):
    for code, text in results:
        assert code != 0, text
        assert why in text


@pytest.mark.slow
def test_the_files_of_a_killed_etcd(tmp_path, read):
    etcd = Etcd(tmp_path / "etcd", "--backend-batch-interval=1h")
    database = etcd.directory / "member/snap/db"
    with etcd.running() as api:
        api("Put", key=b"/saved")
    with etcd.running(crashes=True) as api:
        api("Put", key=b"/acknowledged")
        assert_refused(read(database), "in use by a running etcd")
    for source in (database, etcd.directory):
        assert_refused(read(source), "has writes after index")
    copy = shutil.copy(database, tmp_path / "copy.db")
    assert_refused(read(copy), "--skip-hash-check")
    codes, texts = zip(*read(copy, "--skip-hash-check"), strict=True)
    assert codes == (0, 0, 0, 0), texts
    assert "1 read, 1 written" in texts[2]
    with etcd.running():
        pass
    codes, texts = zip(*read(etcd.directory), strict=True)
    assert codes == (0, 0, 0, 0), texts
    assert "2 read, 2 written" in texts[2]
    assert "/acknowledged" in texts[3]


def test_a_compressed_file_is_named(tmp_path, read):
    (path := tmp_path / "packed").write_bytes(gzip.compress(b""))
    assert_refused(read(path), "gunzip")


def test_a_directory_of_backups(tmp_path, read):
    (directory := tmp_path / "backups").mkdir()
    shell = Shell(FakeCluster())
    older, newest = (directory / f"kvdb-{n}0101T000000Z.backup" for n in (2021, 2020))
    for path in (older, newest):
        shell.run("put", f"/{path.name}", "value")
        assert shell.run("snapshot", "save", str(path))[0] == 0
    assert_refused(read(directory), "name one of the files")
    older.rename(directory / "kvdb-20190101T000000Z.backup")
    for code, text in read(directory):
        assert code == 0, text
        assert f"using {newest}" in text
    assert shell.run("export", "--from", str(directory), "-o", str(newest))[0] == 2
    assert shell.run("import", str(newest), "--format=etcd")[0] != 0
    assert "not a file of etcd" in shell.error
    newest.write_bytes(b"damaged")
    assert_refused(read(directory), "name one of its files")
