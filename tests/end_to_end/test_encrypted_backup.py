"""Encrypted backups of a real member, through the commands that read them."""

import os
import subprocess

import pyrage
import pytest

from kvdb.backup.encryption import IDENTITY_VARIABLE
from kvdb.backup.file_format import BACKUP_MAGIC
from tests.support.age_keys import new_key
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import local_cluster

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
