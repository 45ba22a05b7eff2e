"""What a founder concludes from the release of another founder."""

import pytest

from kvdb.peer.handshake import Hello, Purpose
from tests.node.cluster import Cluster


def greet(cluster, version):
    hello = Hello(cluster.node(2).identity, 1, Purpose.MESSAGES, max_version=version)
    return cluster.node(1).judge(hello)


@pytest.mark.parametrize("version", [2, 3])
def test_a_founder_that_starts_at_another_revision_is_refused(version):
    assert "runs release 0.1.0 or an earlier one" in greet(Cluster(3), version).text
    assert greet(Cluster(3, is_earlier=True), version) is None


@pytest.mark.parametrize(("version", "rotation"), [(4, 0), (5, 0), (6, 32)])
def test_ids_match_those_of_a_founder_from_its_first_message(version, rotation):
    cluster = Cluster(3)
    assert greet(cluster, version) is None
    assert cluster.node(1).store.id_rotation == rotation
