"""Encrypted backups of a real member, through the commands that read them."""

import os
import subprocess

import pyrage
import pytest

from kvdb.backup.encryption import IDENTITY_VARIABLE
from kvdb.backup.file_format import BACKUP_MAGIC
from tests.support.age_keys import new_key
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import local_cluster, until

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


def test_a_member_continues_a_backup_that_it_cannot_read(tmp_path, monkeypatch):
    key, url = new_key(tmp_path / "key"), tmp_path / "backup"
    options = ["--backup-url", str(url), "--backup-interval", "0.1"]
    with local_cluster(tmp_path, 1, *options, "--backup-recipient", key.public) as one:
        member = one.leader()
        monkeypatch.setenv("KVDB_ENDPOINTS", member.url)

        def write(value, revision):
            run("put", "/a", value)
            until(lambda: member.status()["backup"]["revision"] >= revision, "stored")

        write("hidden first", 2)
        write("hidden second", 3)
        member.kill()
        member.start()
        member.wait_ready()
        write("hidden third", 4)
        assert member.status()["warnings"] == []
        monkeypatch.setenv(IDENTITY_VARIABLE, str(key.path))
        run("rollback", "/a", "--from", url, "--revision", 3, "--yes")
        assert run("get", "/a").stdout.strip() == b"hidden second"
    assert not any(b"hidden" in p.read_bytes() for p in url.rglob("*") if p.is_file())
    assert b"not encrypted" not in run("snapshot", "verify", url).stderr
