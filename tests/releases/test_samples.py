"""What each released state has stored is checked, opened, upgraded and restored."""

import json
import subprocess

import pytest

from kvdb.cli.commands import tree
from kvdb.offline.directory import read_log, read_store
from kvdb.store.releases import NEWEST_STORED_VERSION
from tests.releases.samples import LEARNER, SAMPLES, WITH_CONTINUOUS_BACKUP, read, send
from tests.support.processes import LocalCluster, until
from tests.support.releases import RELEASES

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(commit, tmp_path, monkeypatch):
    """A member that is not started, in the directory of the sample."""
    monkeypatch.chdir(tmp_path)
    subprocess.run(["tar", "-xoJf", SAMPLES / f"{commit}.tar.xz"], check=True)
    made = LocalCluster(tmp_path, ["--data-dir", "data"])
    made.prepare(1)
    yield made
    made.end()


def kvdbctl(line):
    assert not tree.main(line.split(), standalone_mode=False), line


def contains(found, recorded):
    """Later releases may add fields."""
    if isinstance(recorded, dict):
        return all(
            n in found and contains(found[n], one) for n, one in recorded.items()
        )
    if isinstance(recorded, list):
        return len(found) == len(recorded) and all(map(contains, found, recorded))
    return found == recorded


def check_reads(node, *kinds):
    reads = json.loads((node.directory / "reads.json").read_text())
    for kind in kinds:
        for request, recorded in reads[kind]:
            found = read(node.url, request)
            assert contains(found, recorded), (request, found, recorded)


@pytest.mark.parametrize("commit", RELEASES)
def test_the_directory(cluster, commit):
    node = cluster.nodes[1]
    kvdbctl("fsck data")
    urls = f"1={node.peer_url},{LEARNER}=http://127.0.0.1:1"
    kvdbctl(f"readdress --data-dir data --cluster {urls}")  # to a port that is free
    cluster.start()
    check_reads(node, "data", "cluster")
    assert "all members are upgraded: what" not in node.log, "the learner is not"
    assert send(node.url, f"DELETE /{LEARNER}").status == 204
    if RELEASES[commit] < NEWEST_STORED_VERSION:
        until(lambda: "all members are upgraded: what" in node.log, "it is upgraded")
    node.kill()
    cluster.start()
    check_reads(node, "data", "cluster")
    node.stop()
    kvdbctl("fsck data")
    with read_log("data") as log, read_store("data") as store:
        assert (log.identity.is_format_1, store.known_version) == (
            False,
            NEWEST_STORED_VERSION,
        )


@pytest.mark.parametrize(
    ("commit", "source"),
    [(commit, "backup") for commit in RELEASES]
    + [(commit, "continuous") for commit in WITH_CONTINUOUS_BACKUP],
)
def test_the_backup(cluster, source):
    node = cluster.nodes[1]
    (node.directory / "data").rename("lost")
    if source == "continuous":
        source = (node.directory / source).as_uri()
    kvdbctl(f"snapshot verify {source}")
    kvdbctl(
        f"snapshot restore {source} --data-dir data --id 1 --cluster {node.peer_url}"
    )
    kvdbctl("fsck data")
    cluster.start()
    check_reads(node, "data")
