"""A cluster that members of different releases found or restore together."""

import subprocess
import sys

import pytest

from kvdb.offline.directory import read_store
from tests.support import ROOT
from tests.support.processes import LocalCluster, ask, until
from tests.support.releases import code_of

PLAIN, ROTATED = 2**63 + 1, 2**63 + 2**32
"""The two forms of the id of member 1."""


def first_ids(nodes):
    """The id of member 1, as each of the members shows it."""
    lists = (ask("POST", f"{one.url}/v3/cluster/member/list", b"{}") for one in nodes)
    return {int(one.json()["members"][0]["ID"]) for one in lists}


def put(node, key):
    """Retry, since the member that was stopped may have been the leader."""
    until(lambda: ask("PUT", f"{node.url}/{key}", b"v").status == 204, "a write")


@pytest.mark.parametrize(
    ("commit", "shown"), [("4e194d6", PLAIN), ("5ce5d46", ROTATED)]
)
def test_founders_show_the_same_ids(commit, shown, tmp_path, tmp_path_factory):
    cluster = LocalCluster(tmp_path, ["--snapshot-count", "10"])
    cluster.prepare(3)
    first, _, earlier = nodes = cluster.nodes.values()
    earlier.tree = code_of(commit, tmp_path_factory.mktemp(commit))
    try:
        cluster.start()
        until(lambda: first_ids(nodes) == {shown}, "all members show the same ids")
        earlier.stop()
        for number in range(100):
            put(first, number)
        earlier.start()
        earlier.wait_ready()
        assert ask("GET", f"{earlier.url}/99").status == 200
        assert "snapshot" in earlier.log
        assert first_ids(nodes) == {shown}
    finally:
        cluster.end()


def test_a_restore_creates_the_store_that_0_2_0_creates(tmp_path, tmp_path_factory):
    earlier = code_of("4e194d6", tmp_path_factory.mktemp("earlier"))
    sample = ROOT / "tests" / "releases" / "samples" / "4e194d6.tar.xz"
    subprocess.run(["tar", "-xf", sample, "-C", tmp_path], check=True)
    digests = []
    for node, tree in enumerate((earlier, ROOT), 1):
        directory = str(tmp_path / f"member-{node}")
        words = ["restore", str(tmp_path / "backup"), "--data-dir", directory]
        words += ["--id", str(node), "--cluster", "http://a:1,http://b:1"]
        command = [sys.executable, "-m", "kvdb.cli", "snapshot", *words]
        subprocess.run(command, cwd=tree, check=True)
        with read_store(directory) as store:
            digests.append(store.digest())
    assert digests[0] == digests[1]
