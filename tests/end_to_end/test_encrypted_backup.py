"""Encrypted backups of real members, through the commands that read them."""

import json
import os
import shutil
import subprocess
import time

import pyrage
import pytest

from kvdb.common.recorded_times import exact_utc
from kvdb.core.backup.encryption import IDENTITY_VARIABLE
from kvdb.core.backup.file_format import BACKUP_MAGIC
from tests.support.age_keys import new_key
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import LocalCluster, local_cluster, until
from tests.support.s3 import S3Server, set_aws_variables

pytestmark = pytest.mark.slow


def run(*words, status=0, **more):
    done = subprocess.run(
        [KVDBCTL, *map(str, words)],
        capture_output=True,
        timeout=120,
        check=False,
        **more,
    )
    assert done.returncode == status, done
    return done


def test_backup_files(tmp_path, monkeypatch):
    key, nightly = new_key(tmp_path / "key"), tmp_path / "nightly"
    nightly.mkdir()
    monkeypatch.setenv("KVDB_BACKUP_RECIPIENT", key.public)
    with local_cluster(tmp_path, 1) as cluster:
        monkeypatch.setenv("KVDB_ENDPOINTS", cluster.leader().url)
        run("snapshot", "save", nightly)
        run("put", "/a", "hidden")
        run("snapshot", "save", nightly, "--keep", 1)
        [file] = nightly.iterdir()
        streamed = run("snapshot", "save", "-").stdout
        assert b"hidden" not in file.read_bytes() + streamed
        assert pyrage.decrypt(streamed, [key.identity]).startswith(BACKUP_MAGIC)

        run("delete", "/a")
        assert IDENTITY_VARIABLE.encode() in run("import", file, status=4).stderr
        monkeypatch.setenv(IDENTITY_VARIABLE, str(key.path))
        run("import", nightly)
        assert run("get", "/a").stdout.strip() == b"hidden"
    run("snapshot", "verify", "-", input=streamed)
    os.truncate(file, file.stat().st_size - 1)
    assert b"truncated" in run("snapshot", "verify", file, status=1).stderr


def test_a_series_is_encrypted_to_the_members_recipient(tmp_path, monkeypatch):
    key, own = new_key(tmp_path / "key"), new_key(tmp_path / "own")
    nightly, others, lacking = (tmp_path / name for name in ("a", "b", "c"))
    for directory in (nightly, others, lacking):
        directory.mkdir()
    (lacking / "pyrage.py").write_text("raise ImportError")
    with local_cluster(tmp_path, 1, "--backup-recipient", key.public) as cluster:
        monkeypatch.setenv("KVDB_ENDPOINTS", cluster.leader().url)
        run("put", "/a", "hidden")
        without_age = os.environ | {"PYTHONPATH": str(lacking)}
        refused = run("snapshot", "save", nightly, status=2, env=without_age)
        assert b"pip install pyrage" in refused.stderr and not list(nightly.iterdir())
        run("snapshot", "save", nightly, "--keep", 1)
        run("snapshot", "save", f"file://{tmp_path}/url")
        run("snapshot", "save", others, "--recipient", own.public)
        assert b"hidden" in run("snapshot", "save", "-").stdout
    for file, its_key in (
        (*nightly.glob("*.backup.age"), key),
        (*tmp_path.glob("url/*/full/*"), key),
        (*others.glob("*.backup.age"), own),
    ):
        assert b"hidden" in pyrage.decrypt(file.read_bytes(), [its_key.identity])


def write_and_back_up(cluster, key, value):
    """Write a key, wait until the backup has it, and return its revision."""
    leader = cluster.leader()
    assert leader.put(key, value).status == 204
    revision = leader.status()["revision"]
    until(lambda: leader.status()["backup"]["revision"] >= revision, "it is stored")
    assert leader.status()["backup"]["warning"] is None
    return revision


def test_a_backup_in_s3_outlives_a_mistake_and_all_machines(tmp_path, monkeypatch):
    key = new_key(tmp_path / "key")

    def read(*words):
        """Run a command with the private key, which the members never have."""
        return run(*words, env=os.environ | key.environ)

    with S3Server(tmp_path) as s3:
        set_aws_variables(monkeypatch, s3.environ)
        url = s3.url()
        options = ["--backup-url", url, "--backup-interval", "0.1"]
        options += ["--backup-recipient", key.public]
        with local_cluster(tmp_path, 3, *options) as cluster:
            first = cluster.leader()
            write_and_back_up(cluster, "app/a", b"hidden a")
            first.kill()
            write_and_back_up(cluster, "app/b", b"hidden b")
            before = exact_utc(int(time.time() * 1000))
            monkeypatch.setenv("KVDB_ENDPOINTS", cluster.leader().url)
            run("delete", "/app/", "--prefix")
            run("compact", write_and_back_up(cluster, "other", b"hidden"))
            assert cluster.leader().get("app/a") is None

            done = read("rollback", "/app/", "--from", url, "--time", before, "--yes")
            assert b"2 written back" in done.stdout
            assert b"WARNING" not in done.stderr
            assert b"not encrypted" not in run("snapshot", "save", url).stderr
            for target in "-", tmp_path / "file":
                assert b"not encrypted" in run("snapshot", "save", target).stderr
            write_and_back_up(cluster, "app/c", b"hidden c")
        shutil.rmtree(tmp_path / "data")

        cluster, data = LocalCluster(tmp_path, options), tmp_path / "data/kvdb-1"
        cluster.prepare(1)
        member = cluster.nodes[1]
        place = "--id", 1, "--cluster", member.peer_url
        read("snapshot", "restore", url, *place, "--data-dir", data)
        try:
            cluster.start()
            assert member.get("app/a") == b"hidden a"
            write_and_back_up(cluster, "app/d", b"hidden d")
            member.kill()
            survivor = data.rename(tmp_path / "survivor")
            run("recover", "--data-dir", survivor, "--to", data, *place, "--yes")
            cluster.start()
            write_and_back_up(cluster, "app/e", b"hidden e")
        finally:
            cluster.end()
        newest = read("export", "/app/", "--from", url).stdout
        assert all(b"hidden %c" % letter in newest for letter in b"abcde")
        verified = json.loads(read("snapshot", "verify", url, "--json").stdout)
        assert [len(one["restorable"]) for one in verified["histories"]] == [1, 1, 1]
    stored = [one.read_bytes() for one in s3.bucket.rglob("*") if one.is_file()]
    assert not any(b"hidden" in one for one in stored)
