"""When a member calls its machine's nightly backup overdue."""

import os

import pytest

from kvdb.server.nightly_backup import find_problem
from kvdb.tools.cli.files.backup_directory import PART
from kvdb.tools.deploy.apply.agent import TIMER_FILE
from kvdb.tools.deploy.templates import BACKUP_UNIT, unit_text

NOW = 2_000_000_000
BACKUP = "kvdb-20261217T020000Z.backup"


def create(path, text="", hours_ago=0):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    os.utime(path, (NOW - 3600 * hours_ago,) * 2)


@pytest.fixture
def problem(tmp_path):
    unit = unit_text(BACKUP_UNIT, "/opt/kvdb/bin").replace("%S", str(tmp_path))
    create(tmp_path / "systemd/system" / BACKUP_UNIT, unit)
    create(tmp_path / "kvdb" / TIMER_FILE, hours_ago=28)
    return lambda: find_problem(tmp_path / "kvdb", NOW)


@pytest.mark.parametrize(
    ("ages", "is_overdue"),
    [
        ({}, True),
        ({BACKUP: 28, PART: 4}, True),
        ({BACKUP: -1000}, True),
        ({"kvdb-20261217T020000Z.stale.backup": 1}, True),
        ({BACKUP: 49, "kvdb-20261218T020000Z.backup": 25}, False),
        ({"kvdb-20261217T020000Z-00000000000000ab-7.backup.age": 0}, False),
    ],
)
def test_only_a_whole_and_recent_backup_counts(tmp_path, problem, ages, is_overdue):
    for name, hours in ages.items():
        create(tmp_path / "kvdb-backups" / name, hours_ago=hours)
    assert bool(problem()) is is_overdue


def test_a_drop_in_may_name_another_place(tmp_path, problem):
    def override(command):
        path = tmp_path / f"systemd/system/{BACKUP_UNIT}.d/override.conf"
        create(path, f"[Service]\nExecStart=\nExecStart={command}\n")

    override(f'kvdbctl snapshot save "{tmp_path}/a b" --keep 3')
    assert problem().startswith(f"{tmp_path}/a b has no nightly backup")
    create(tmp_path / "a b" / BACKUP)
    assert problem() is None
    for words in (f"\\\n  {tmp_path}/c", f"--keep 3 {tmp_path}/c; sync"):
        override(f"sh -c 'kvdbctl snapshot save {words}'")
        assert problem().startswith(f"{tmp_path}/c has no nightly backup")
    for unknown in ("/usr/local/bin/own-job", "kvdbctl snapshot save /backups/%H"):
        override(unknown)
        assert problem() is None


def test_a_directory_that_cannot_be_read_does_not_pass(tmp_path, problem):
    create(tmp_path / "kvdb-backups")
    assert "cannot be checked" in problem()
