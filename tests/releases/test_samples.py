"""What each released state has stored is checked, opened, upgraded and restored."""

import json
import subprocess
import tomllib

import pytest

from kvdb.backup.encryption import IDENTITY_VARIABLE
from kvdb.cli.commands import tree
from kvdb.offline.directory import read_log, read_store
from kvdb.store.releases import NEWEST_STORED_VERSION
from tests.releases.samples import (
    HOSTS,
    LEARNER,
    SAMPLES,
    WITH_ADMINISTRATOR,
    WITH_ENCRYPTION,
    read,
    send,
)
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import LocalCluster, until
from tests.support.releases import RELEASES, WITH_CONTINUOUS_BACKUP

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
    + [(commit, "continuous") for commit in WITH_CONTINUOUS_BACKUP]
    + [(commit, "backup.age") for commit in WITH_ENCRYPTION],
)
def test_the_backup(cluster, source, monkeypatch):
    if source == "backup.age":
        monkeypatch.setenv(IDENTITY_VARIABLE, "identity")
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


@pytest.mark.parametrize("commit", WITH_ADMINISTRATOR)
def test_the_administrators_directory(cluster):
    """Its CA and its options survive when all else is written again."""
    place = cluster.directory / "kvdb-cluster"
    authority = (place / "admin/ca.crt").read_text()
    before = (place / f"kvdb-{HOSTS[0]}/member.crt").read_text()
    for line in ("apply --write-only", "cert issue app --renew", "cert renew"):
        subprocess.run(
            [KVDBCTL, "--profile", place / "admin", *line.split()], check=True
        )
    assert (place / f"kvdb-{HOSTS[0]}/member.crt").read_text() != before
    for host in HOSTS:
        options = tomllib.loads((place / f"kvdb-{host}/kvdb.toml").read_text())
        assert options["max-value-bytes"] == 3000
        assert (place / f"kvdb-{host}/ca.crt").read_text() == authority
