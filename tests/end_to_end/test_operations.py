"""The commands of the pages on backups, restoring and recovery work when typed."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.end_to_end.guide_cluster import (
    MACHINES,
    GuideCluster,
    guide_cluster,
    toml_blocks,
)
from tests.support.age_keys import new_key
from tests.support.console_docs import Shell, Step, steps_of
from tests.support.processes import until

BACKUP = "docs/guides/backup.md"
RESTORE = "docs/guides/run-by-hand.md"
REFERENCE = "docs/reference/backups.md"
RETIRED = "kvdb-machine-0123456789abcdef"


def back_up(cluster: GuideCluster) -> None:
    key = new_key(cluster.directory / "backup.key")
    cluster.replaced["age1..."] = key.public
    cluster.replaced["s3://my-bucket/kvdb"] = f"file://{cluster.directory}/bucket"
    cluster.replaced["/etc/kvdb/kvdb.env"] = "./kvdb.env"
    (cluster.directory / "kvdb.env").touch()
    for block in toml_blocks(BACKUP):
        cluster.add_options(block)
    cluster.type(BACKUP, "Turn on continuous backup")
    cluster.run("kvdbctl put /config/colour blue")
    until(
        lambda: "revision 2, full" in cluster.run("kvdbctl status"), "it is backed up"
    )
    # The start of the present second may lie before that of the backup.
    moment = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
    until(lambda: datetime.now(UTC) >= moment, "the next second has begun")
    cluster.replaced["2026-12-17T09:30:00Z"] = f"{moment:%FT%TZ}"
    # The file gets the users from before the replacement of a machine.
    newest = re.findall(r"kvdb-machine-\w+", cluster.run("kvdbctl user list"))[-1]
    cluster.run(f"kvdbctl user add {RETIRED} --no-password --role root")
    cluster.run(f"kvdbctl user delete {newest}")
    cluster.type(BACKUP, "Take a backup file", "Encrypt backups")
    cluster.shell.environment |= key.environ
    cluster.type(BACKUP, "Check the backup")


def restore(cluster: GuideCluster) -> None:
    for number in MACHINES:
        cluster.type_on(number, RESTORE, "Stop all members")
    cluster.type_on(1, RESTORE, "Or restore a moment")
    cluster.run("rm -r kvdb-cluster/kvdb-db1/data")
    for number in MACHINES:
        cluster.type_on(number, RESTORE, "Restore a file", "Start the members")
    cluster.run("kvdbctl health --wait 40")
    check = "kvdbctl status --check || echo failed"
    found = cluster.run(check)
    delete, add = re.findall(r": run (.* user .*)", found)
    assert delete.endswith(f"delete {RETIRED}") and "failed" in found
    cluster.run(delete, add)
    until(lambda: "failed" not in cluster.run(check), "all is well")
    cluster.type(RESTORE, "Correct the users")
    for number in MACHINES:
        cluster.run(f"kvdbctl --profile kvdb-cluster/kvdb-db{number} user list")
    assert "blue" in cluster.run("kvdbctl get /config/colour")


def recover(cluster: GuideCluster) -> None:
    for number in (2, 3):
        cluster.run(f"MACHINE=kvdb-cluster/kvdb-db{number} systemctl stop kvdb")
    cluster.type_on(1, RESTORE, "Choose a survivor")
    cluster.type_on(1, REFERENCE, "Inspect a data directory")
    cluster.type_on(1, RESTORE, "Recover its data")
    cluster.run("kvdbctl health --wait 30 --endpoints https://db1:12380")
    for host in ("db2", "db3"):
        cluster.run(f"kvdbctl member add https://{host}:12379", "kvdbctl apply")
    assert "blue" in cluster.run("kvdbctl get /config/colour")


def restore_by_hand(shell: Shell) -> None:
    endpoints = "--endpoints http://127.0.0.1:12380"
    steps = steps_of(REFERENCE, "Clusters that are run by hand")
    shell.type([*steps, Step("echo $! > restored.pid")])
    login = "--user root --password-file kvdb-cluster/admin/password"
    shell.type(
        [
            Step(f"kvdbctl health --wait 30 {endpoints}", ["..."]),
            Step(f"kvdbctl {endpoints} {login} get /config/colour", ["blue"]),
        ]
    )


@pytest.mark.timeout(600)  # it runs about sixty commands
def test_backup_restore_and_recovery(tmp_path: Path, shell: Shell) -> None:
    with guide_cluster(tmp_path) as cluster:
        back_up(cluster)
        restore(cluster)
        recover(cluster)
    restore_by_hand(shell)


def test_checking_a_disk(tmp_path: Path) -> None:
    # With so long a tick, every disk passes.
    shell = Shell(tmp_path, {"/var/lib/kvdb": ". --seconds 1 --tick 60000"})
    shell.type(steps_of("docs/guides/size.md", "Slow disks"))
