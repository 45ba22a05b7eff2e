"""A series of backups leaves a member on the same disk the space that it needs."""

import os
import shutil
from types import SimpleNamespace

import pytest

from kvdb.core.node.settings import NodeSettings
from kvdb.core.store.commands import Put
from kvdb.tools.cli.files.member_space import MARGIN_BYTES
from tests.support.age_keys import new_key
from tests.support.shell import Shell

STORE_BYTES = 400_000


@pytest.fixture
def shell():
    shell = Shell()
    for number in range(4):
        shell.cluster.apply(Put(b"/%d" % number, os.urandom(STORE_BYTES // 4)))
    return shell


@pytest.fixture
def backups(tmp_path, monkeypatch):
    """An empty directory beside a member, on a disk with space for two backups."""
    directory = tmp_path / "backups"
    directory.mkdir()
    (tmp_path / "data" / "store").mkdir(parents=True)
    (tmp_path / "kvdb.toml").write_text(f'data-dir = "{tmp_path}/data"\n')
    (tmp_path / "nightly-backup.txt").touch()
    monkeypatch.setenv("KVDB_CONFIG_DIR", str(tmp_path))

    def disk_usage(path):
        used = sum(one.stat().st_size for one in directory.iterdir())
        return SimpleNamespace(free=MARGIN_BYTES + 3.1 * STORE_BYTES - used)

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    return directory


def save(shell, directory, *options):
    return shell.run("snapshot", "save", str(directory), *options)[0]


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_backup_that_does_not_fit_changes_nothing(shell, backups, is_encrypted):
    options = ["--keep", "2"]
    if is_encrypted:
        options += ["--recipient", new_key(backups.with_name("key")).public]
    assert [save(shell, backups, *options) for _ in range(2)] == [0, 0]
    before = set(backups.iterdir())
    assert save(shell, backups, *options) == 2
    assert f"the member in {backups.with_name('data')} needs 256" in shell.error
    assert set(backups.iterdir()) == before


def test_a_single_backup_is_not_limited(shell, backups):
    assert [save(shell, backups) for _ in range(3)] == [0, 0, 0]


def test_a_series_without_the_setting_is_not_limited(shell, backups, tmp_path):
    (tmp_path / "nightly-backup.txt").unlink()
    assert [save(shell, backups, "--keep", "9") for _ in range(3)] == [0, 0, 0]


def test_a_disk_without_a_member_is_not_limited(shell, backups, tmp_path):
    (tmp_path / "data" / "store").rmdir()
    (tmp_path / "data" / "store").symlink_to("/dev")  # another file system
    assert [save(shell, backups, "--keep", "9") for _ in range(3)] == [0, 0, 0]


def test_the_margin_is_that_of_the_alarm():
    assert NodeSettings().low_space_bytes == MARGIN_BYTES
