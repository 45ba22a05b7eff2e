"""Runs real members of different releases in one cluster, and compares them."""

import json

from kvdb.client import TLS
from tests.support.certificates import Authority
from tests.support.processes import until


def secure(cluster):
    """Give the members certificates, and return the settings of their clients."""
    authority = Authority(cluster.directory / "ca")
    for node in cluster.nodes.values():
        pair = authority.issue("127.0.0.1")
        node.options += [
            *("--cert-file", pair.cert, "--key-file", pair.key),
            *("--peer-cert-file", pair.cert, "--peer-key-file", pair.key),
            *("--peer-trusted-ca-file", authority.path, "--peer-client-cert-auth"),
        ]
        node.tls = authority.client_context()
    return TLS.from_files(authority.path)


class Code:
    """
    What a member runs.

    @ivar tree: the directory of the code; None for this release.
    @ivar options: those that other releases may not know.
    """

    def __init__(self, tree, options):
        self.tree, self.options = tree, options

    def start(self, node):
        common = node.options
        node.tree, node.options = self.tree, common + self.options
        node.start()
        node.options = common


def restart(node, code):
    node.stop()
    code.start(node)
    node.wait_ready()
    until(
        lambda: all(m["connected"] is not False for m in node.status()["members"]),
        "it is connected",
    )


def post(node, path, body):
    response = node.ask("POST", path, json.dumps(body).encode())
    assert response.status in (200, 201), response
    return response.json()


def listed(node, prefix):
    """The keys with their values, revisions and leases."""
    page = node.ask("GET", f"/_/kv?prefix={prefix}&limit=1000").json()
    assert page["next"] is None
    for key in page["keys"]:
        key.pop("seconds_left", None)  # it changes
    return page["keys"]


def check_agreement(cluster):
    """Without load: all members have the same keys, leases and history."""

    def state(node):
        keys = listed(node, "/")  # which also waits until it has applied every write
        leases = [one["id"] for one in node.ask("GET", "/_/leases").json()["leases"]]
        digest = post(node, "/v3/maintenance/hashkv", {})["hash"]
        return keys, leases, digest, node.status()["alarms"]

    first, *others = map(state, cluster.nodes.values())
    assert others == [first] * len(others) and first[-1] == []


def data_of(node):
    return node.directory / f"data/kvdb-{node.number}"


def lead(node):
    post(node, "/_/leader", {"id": node.status()["id"]})
