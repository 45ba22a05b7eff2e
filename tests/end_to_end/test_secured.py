"""Three real nodes with TLS and an access file, used with curl."""

from __future__ import annotations

import json
import signal
import subprocess

from tests.support.certificates import Authority
from tests.support.processes import until
from tests.support.secured import Secured, access_file, secured

__all__ = ["secured"]  # a fixture


def test_a_fully_secured_cluster(secured: Secured) -> None:
    """
    Allowed requests succeed, refused ones get a reason, and files can be replaced.
    """
    curl, nodes = secured.curl, secured.cluster.nodes
    ann, root = ("-u", "ann:apple"), ("-u", "root:secret")
    bearer = ("-H", "Authorization: Bearer ann.apple")
    assert curl(nodes[1], "/app/k", "-XPUT", "-d", "v", *ann)[0] == 204
    for node in nodes.values():
        for _ in range(3):  # the slow path, then the fast path
            assert curl(node, "/app/k", *bearer) == (200, b"v")
    # Refusals, with their reasons.
    status, body = curl(nodes[1], "/app/k")
    assert (status, json.loads(body)["detail"]) == (
        401,
        'this requires a role with "read" on /app/k',
    )
    status, body = curl(nodes[2], "/other", *ann)
    assert (status, json.loads(body)["detail"]) == (
        403,
        "user 'ann' has no role with \"read\" on /other",
    )
    assert curl(nodes[2], "/_/kv?prefix=/app/", *ann)[0] == 200
    assert curl(nodes[2], "/_/kv?prefix=/ap", *ann)[0] == 403
    assert curl(nodes[2], "/app/k", "-u", "ann:pear")[0] == 401
    assert curl(nodes[3], "/_/leader", "-XPOST", *ann)[0] == 403
    assert curl(nodes[3], "/_/leader", "-XPOST", *root)[0] == 200
    # The log contains no secret.
    logs = "".join(node.log for node in nodes.values())
    assert "apple" not in logs
    assert "secret" not in logs.replace("wrong secret", "")
    # An unknown CA, and plain text.
    other = Authority(secured.authority.directory / "other", "another CA")
    status, said = curl(nodes[1], "/version", ca=other.path)
    assert status == 0
    assert b"certificate" in said
    plain = subprocess.run(
        ["curl", "-sS", "-m", "10", f"http://127.0.0.1:{nodes[1].port}/version"],
        capture_output=True,
        check=True,
    )
    assert json.loads(plain.stdout)["detail"] == (
        "this port requires TLS, but the request is plain HTTP"
    )
    until(lambda: "it sent plain text" in nodes[1].log, "node 1 says so")
    # Another CA and other users: reloaded on SIGHUP, without a restart.
    secured.pair.take(other.issue("127.0.0.1"))
    secured.access.write_text(access_file(ann="cherry", root="secret"))
    nodes[1].signal(signal.SIGHUP)
    until(
        lambda: curl(nodes[1], "/app/k", "-u", "ann:cherry", ca=other.path)[0] == 200,
        "node 1 has the new files",
    )
    assert curl(nodes[1], "/app/k", *ann, ca=other.path)[0] == 401
    # Reloaded automatically, after a while.
    until(
        lambda: curl(nodes[2], "/app/k", "-u", "ann:cherry", ca=other.path)[0] == 200,
        "node 2 has the new files",
    )
    for node in nodes.values():
        assert node.stop() == -signal.SIGTERM
        assert "Traceback" not in node.log
