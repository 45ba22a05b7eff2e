"""`status` and `health` fail if, and only if, their endpoints are separate clusters."""

import pytest
from attrs import evolve

from kvdb.client.model import Member
from kvdb.client.testing import FakeCluster
from kvdb.common.fingerprint import fingerprint_of
from kvdb.tools.cli.cluster.separate_clusters import clusters_among
from tests.support.shell import Shell, _of_no_shell  # noqa: F401


@pytest.mark.parametrize("command", ["status", "health"])
def test_an_endpoint_of_another_cluster_with_the_same_id_fails(command):
    shell = Shell()
    assert shell.run(command)[0] == 0
    other = FakeCluster(reactor=shell.cluster.reactor)
    shell.cluster.members[3].site = other.members[3].site
    shell.cluster.members[3].cut()
    assert shell.run(command)[0] == 1
    assert "2 separate clusters" in shell.error
    assert f"[{other.members[3].url}]" in shell.error
    assert shell.run(command, "--json")[0] == 1


ELSEWHERE = [Member(1, "http://peer:1", "leader", client_url="http://elsewhere:2")]

REPLACED = {
    "id": 4,
    "term": 9,
    "members": [Member(4, "http://peer:1", "leader")],
    "fingerprint": fingerprint_of(7, {4: 44}),
}


@pytest.mark.parametrize(
    ("differences", "count"),
    [
        ({}, 1),
        ({"id": 2, "term": 9, "leader": 2}, 1),
        ({"id": 2, "leader": None, "fingerprint": fingerprint_of(7, {1: 0})}, 1),
        ({"id": 3, "fingerprint": fingerprint_of(7, {2: 22, 3: 33})}, 1),
        ({"id": 3, "fingerprint": fingerprint_of(7, {3: 33})}, 1),
        ({"id": 4, "cluster_id": 16 * "0", "members": [], "fingerprint": ""}, 1),
        ({"id": 2, "fingerprint": ""}, 1),
        ({"fingerprint": fingerprint_of(7, {1: 12})}, 2),
        ({"fingerprint": "", "cluster_id": 16 * "1"}, 2),
        ({"fingerprint": "", "id": 2, "leader": 2}, 2),
        ({"fingerprint": "", "members": ELSEWHERE}, 2),
        (REPLACED | {"leader": 4}, 2),
        (REPLACED | {"leader": 1}, 1),
        (REPLACED | {"leader": None}, 1),
    ],
)
def test_only_a_contradiction_separates_endpoints(differences, count):
    cluster = FakeCluster()
    status = cluster.run(cluster.client().status())
    first = evolve(status, fingerprint=fingerprint_of(7, {1: 11, 2: 22}))
    assert len(clusters_among({"a": first, "b": evolve(first, **differences)})) == count
