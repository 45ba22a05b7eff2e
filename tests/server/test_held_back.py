"""A founder that has held back can use its data directory for another cluster."""

import pytest

from tests.support.processes import LocalCluster, until


def join(node, leader):
    node.start()
    assert leader.ask("POST", f"/{node.number}", node.peer_url.encode()).status == 204
    node.wait_ready()
    assert node.get("k") == b"v"


@pytest.mark.slow
def test_founders_that_held_back_join_on_their_directories(tmp_path):
    cluster = LocalCluster(tmp_path)
    cluster.prepare(3)
    first, second, third = cluster.nodes.values()
    together = first.options
    first.options = [f"--cluster={first.peer_url}", f"--port={first.port}"]
    try:
        first.start()
        first.wait_ready()
        assert first.put("k", b"v").status == 204
        first.stop()
        first.options = together
        first.start()
        until(lambda: "a cluster of its own" in first.log, "member 1 warns")
        assert "a cluster of its own" in str(first.status()["warnings"])
        second.start()
        third.start()
        for node in (second, third):
            until(lambda n=node: "not found a second" in n.log, "it holds back")
        assert b"--join" in second.put("k", b"w").body
        # Member 3 keeps running, and must not draw member 2 into its own cluster.
        second.kill()
        until(lambda: "is not dialled" in third.log, "member 3 leaves it alone")
        second.options.append("--join")
        join(second, first)
        third.kill()
        third.options.append("--join")
        # Member 3 learns its id from the cluster, and is restarted while it waits.
        third.options[:2] = [f"--peer-url={third.peer_url}", "--data-dir=data/kvdb-3"]
        third.start()
        until(lambda: third.ready() or "waiting for the" in third.log, "it waits")
        third.kill()
        join(third, first)
        assert "a cluster of its own" not in str(first.status()["warnings"])
        second.kill()
        second.start()
        second.wait_ready()
        assert not (tmp_path / "data/kvdb-2/log/HELD_BACK").exists()
    finally:
        for node in cluster.nodes.values():
            if node.process is not None and node.process.poll() is None:
                node.kill()
