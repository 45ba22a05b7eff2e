"""`status` asks the addresses that a recovery has recorded as lost."""

import json
import subprocess
import sys
from datetime import UTC, datetime
from urllib.request import urlopen

import pytest

from kvdb.common.abandoned_members import UNKNOWN_INSTANCE, AbandonedMember
from kvdb.tools.deploy.abandoned_machines import record_abandoned
from kvdb.tools.deploy.administrator import Administrator


def kvdbctl(*words):
    command = [sys.executable, "-m", "kvdb.tools.cli", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_status_fails_only_if_a_lost_address_serves_the_old_cluster(
    kvdb_member, tmp_path
):
    url = kvdb_member.url
    with urlopen(f"{url}/_/status") as response:
        served = json.load(response)["cluster_id"]
    assert kvdbctl("init", "db1", "--output-dir", tmp_path / "site").returncode == 0
    admin = Administrator(tmp_path / "site/admin", datetime.now(UTC))
    (admin.path / "profile.toml").write_text(f'endpoints = ["{url}"]\n')
    for old, is_served in (("1" * 16, False), (served, True)):
        record_abandoned(admin, [AbandonedMember(old, UNKNOWN_INSTANCE, url)])
        done = kvdbctl("--profile", admin.path, "status", "--timeout", 60)
        assert done.returncode == int(is_served), done.stderr
        assert (f"{url} was named as lost" in done.stderr) == is_served
