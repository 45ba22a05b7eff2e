"""`kvdbctl snapshot` with the URL of a continuous backup."""

import json
import os
import subprocess
import sys

import click
import pytest

from kvdb.common.recorded_times import exact_utc
from kvdb.core.backup.histories import Notice, folder_of, register
from kvdb.core.backup.storage.directory import DirectoryStorage
from kvdb.tools.offline.directory import read_store
from tests.core.backup.shipped import HOUR_MS, OWNER, Shipped
from tests.support.offline_commands import CLUSTER, run, status
from tests.support.processes import PATIENCE
from tests.support.s3 import S3Server


@pytest.fixture
def cluster(tmp_path):
    """Revisions 1 to 4, a gap, and revisions 6 to 8."""
    cluster = Shipped(DirectoryStorage(str(tmp_path / "backup")))
    cluster.full()
    cluster.puts(3)
    cluster.gap()
    cluster.puts(2)
    return cluster


def restore(url, directory, *options, node=1):
    place = ["--data-dir", directory, "--id", node, "--cluster", CLUSTER]
    return run("snapshot", "restore", url, *place, "--json", *options)


def test_list_and_verify(cluster):
    url = cluster.storage.url
    lines = run("snapshot", "list", url).stdout.splitlines()
    assert [line.split()[2] for line in lines] == ["REVISIONS", "1", "gap", "6"]
    listed = json.loads(run("snapshot", "list", f"file://{url}", "--json").stdout)
    assert [one["last_revision"] for one in listed["periods"]] == [4, 8]
    assert listed["gaps"][0]["from"] == "2023-11-15T01:13:20.000Z"
    result = run("snapshot", "verify", url)
    assert status(result) == 0
    assert "revisions 6 to 8" in result.stdout


def test_a_missing_object_fails_every_command(tmp_path, cluster):
    url, lost = cluster.storage.url, max(tmp_path.glob("backup/log/*"))
    lost.unlink()
    results = [run("snapshot", one, url) for one in ("list", "verify")]
    for result in *results, restore(url, tmp_path / "new"):
        assert status(result) == 1
        assert f"{lost.name} is missing" in result.stderr
    assert os.listdir(tmp_path) == ["backup"]


@pytest.mark.slow
@pytest.mark.parametrize("notice", Notice)
def test_a_notice_fails_list_and_verify_until_it_is_removed(cluster, notice):
    storage, name = cluster.storage, notice.object_name(f"{OWNER.cluster_id:016x}")
    storage.put(name, b"\n")
    for command in "list", "verify":
        result = run("snapshot", command, storage.url)
        assert (status(result), f"remove {name}" in result.stderr) == (1, True)
    storage.delete([name])
    assert status(run("snapshot", "verify", storage.url)) == 0


def test_a_time_that_a_later_history_has_pruned_is_refused(tmp_path, cluster):
    place, old = cluster.storage, f"{OWNER.cluster_id:016x}"
    register(place, old, (), is_fork=False)
    register(place, f"{old}-0001", [old], is_fork=False)
    later = Shipped(folder_of(place, f"{old}-0001"))
    later.now_ms = cluster.now_ms + HOUR_MS
    later.full()
    later.puts(2)
    pruned = exact_utc(later.now_ms - 1)
    later.full()
    later.writer.prune(later.now_ms)
    result = restore(place.url, tmp_path / "new", "--time", pruned)
    assert (status(result), "was pruned" in result.stderr) == (1, True)
    earlier = exact_utc(cluster.now_ms - 1)
    result = restore(place.url, tmp_path / "new", "--time", earlier)
    assert json.loads(result.stdout)["restored_revision"] == 7


@pytest.mark.slow
def test_members_get_the_same_store_from_other_objects(tmp_path, cluster):
    url = cluster.storage.url
    first = restore(url, tmp_path / "1")
    assert "--revision 8" in first.stderr
    assert "restore the other members" in first.stderr
    cluster.full()
    cluster.puts(1)
    cluster.writer.prune(cluster.now_ms)
    second = restore(url, tmp_path / "2", "--revision", 8, node=2)
    newer = restore(url, tmp_path / "3", node=2)
    ids = [json.loads(one.stdout)["cluster_id"] for one in (first, second, newer)]
    assert ids[0] == ids[1] != ids[2]
    with read_store(f"{tmp_path}/1") as one, read_store(f"{tmp_path}/2") as two:
        assert one.digest() == two.digest()
    assert status(run("fsck", tmp_path / "1")) == 0


@pytest.mark.parametrize(
    "time", ["2023-11-15T00:30:00Z", "2023-11-15 00:30Z", "2023-11-15T02:30+02:00"]
)
def test_restore_a_time(tmp_path, cluster, time):
    result = restore(cluster.storage.url, tmp_path / "new", "--time", time)
    assert json.loads(result.stdout)["restored_revision"] == 3
    assert "2023-11-14" < json.loads(result.stdout)["last_write"] < "2023-11-15T00:30"
    assert "--time 2023-11-15T00:30:00.000Z" in result.stderr
    assert "the backup ends" not in result.stderr


def test_a_time_without_a_zone_is_refused_as_by_rollback(tmp_path, cluster):
    time = "2023-11-15 00:30"
    with pytest.raises(click.UsageError, match="has no time zone"):
        status(restore(cluster.storage.url, tmp_path / "new", "--time", time))


@pytest.mark.parametrize("options", [(), ("--time", "10m")])
def test_a_restore_says_when_the_backup_ends(tmp_path, cluster, options):
    result = restore(cluster.storage.url, tmp_path / "new", *options)
    assert json.loads(result.stdout)["restored_revision"] == 8
    assert "the backup ends at 2023-11-15T05:13:20.000Z" in result.stderr
    assert json.loads(result.stdout)["backup_end"] == "2023-11-15T05:13:20.000Z"


def test_options_that_do_not_fit(tmp_path, cluster):
    file = min(tmp_path.glob("backup/full/*"))
    with pytest.raises(click.UsageError, match="need a continuous backup"):
        status(restore(file, tmp_path / "new", "--revision", 1))
    with pytest.raises(click.UsageError, match="exclude each other"):
        status(restore(file, tmp_path / "new", "--revision", 1, "--time", "1h"))
    result = run("snapshot", "list", tmp_path)
    assert (status(result), "no continuous backup" in result.stderr) == (1, True)


@pytest.mark.slow
def test_save_to_s3(tmp_path, kvdb_member, cluster):
    def kvdbctl(*words):
        own = {"KVDB_PROFILE": os.devnull, "KVDB_ENDPOINTS": kvdb_member.url}
        return subprocess.run(
            [sys.executable, "-m", "kvdb.tools.cli", "--json", *words],
            env=os.environ | s3.environ | own,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )

    with S3Server(tmp_path) as s3:
        revision = json.loads(kvdbctl("put", "/k", "v").stdout)["revision"]
        saved = kvdbctl("snapshot", "save", s3.url())
        assert saved.returncode == 0, saved.stderr
        verified = json.loads(kvdbctl("snapshot", "verify", s3.url()).stdout)
        assert verified["restorable"][0]["last_revision"] == revision
        refused = kvdbctl("snapshot", "save", cluster.storage.url)
        assert refused.returncode
        assert "another cluster" in refused.stderr
