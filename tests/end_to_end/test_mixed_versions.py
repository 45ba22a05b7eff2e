"""
Each released state and this one in one cluster: a rolling upgrade under load, taken
back before its last member, and then completed.

`make slow` takes the oldest and the newest of them, `make release` all.
"""

import itertools
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from kvdb.client import ClientError, txn
from kvdb.client.sync import Client
from kvdb.store.releases import MAX_VERSION, NEWEST_STORED_VERSION
from tests.end_to_end.measures import first_index
from tests.support.processes import PATIENCE, LocalCluster, ask, until
from tests.support.releases import RELEASES, code_of

COMMITS = list(RELEASES)
if "RELEASE" not in os.environ:
    del COMMITS[1:-1]

FEATURES = {
    "/_/leases": (4, {"ttl": 600}),
    "/_/txn": (4, {"then": [{"put": "/t1", "value": ""}, {"put": "/t2", "value": ""}]}),
    "/_/compact": (5, {"revision": 1, "advance": True}),
}
"""Requests, and the peer protocol with which they came."""


class Load:
    """
    Counts in a key, and watches it.  Leases and transactions are tried all the time.

    @ivar leases: those to which a transaction has attached a key.
    """

    def __init__(self, client):
        self.client = client
        self.count = 0
        self.leases = []
        self.done = threading.Event()

    def write(self):
        while not self.done.is_set():
            self.client.put("/counter", b"%d" % self.count)
            self.count += 1
            if not self.count % 20:
                with suppress(ClientError):
                    lease = self.client.create_lease(600)
                    self.client.txn([], [txn.Put(f"/l/{lease}", b"", lease=lease)])
                    self.leases.append(lease)
        self.client.put("/counter", b"end")

    def watch(self, since):
        with self.client.watch(key="/counter", since=since) as events:
            values = (event.value for event in events)
            return [int(one) for one in itertools.takewhile(bytes.isdigit, values)]

    def go_on(self, writes):
        goal = self.count + writes
        until(lambda: self.count > goal, "writes go on")


@contextmanager
def under_load(cluster):
    urls = [node.url for node in cluster.nodes.values()]
    with ThreadPoolExecutor() as threads, Client(urls, timeout=PATIENCE) as client:
        load = Load(client)
        watched = threads.submit(load.watch, client.put("/first", b""))
        writing = threads.submit(load.write)
        try:
            yield load
        finally:
            load.done.set()
        writing.result(PATIENCE)
        assert watched.result(PATIENCE) == list(range(load.count))
        assert load.leases
        for lease in load.leases:
            assert list(client.lease_keys(lease)) == [f"/l/{lease}".encode()]


def restart(node, tree):
    """With the code in `tree`; None for this release."""
    node.stop()
    node.tree = tree
    node.start()
    node.wait_ready()
    until(
        lambda: all(m["connected"] is not False for m in node.status()["members"]),
        "it is connected",
    )


def check_features(node, protocol):
    """What a member of that protocol does not know is refused, and nothing else."""
    for path, (since, body) in FEATURES.items():
        response = ask("POST", node.url + path, json.dumps(body).encode())
        if since > protocol:
            assert response.status == 409, response
            assert "member 3 runs an earlier release" in response.json()["detail"]
        else:
            assert response.status in (200, 201), response


@pytest.mark.parametrize("commit", COMMITS)
def test_a_rolling_upgrade_and_the_way_back(commit, tmp_path, tmp_path_factory):
    earlier, protocol = (
        code_of(commit, tmp_path_factory.mktemp(commit)),
        RELEASES[commit],
    )
    cluster = LocalCluster(tmp_path, ["--snapshot-count", "100"])
    cluster.prepare(3)
    *first, last = nodes = cluster.nodes.values()
    for node in nodes:
        node.tree = earlier
    try:
        cluster.start()
        with under_load(cluster) as load:
            for node in first:
                restart(node, None)
            check_features(first[0], protocol)
            check_changes(cluster, 10)
            last.kill()
            missing = max(node.status()["commit_index"] for node in first) + 20
            until(lambda: min(map(first_index, first)) > missing, "the logs are cut")
            last.start()
            last.wait_ready()
            until(
                lambda: any("snapshot for member 3 arrived" in n.log for n in first),
                "the earlier release gets a snapshot",
            )
            for node in first:
                restart(node, earlier)
            load.go_on(20)
            for node in nodes:
                restart(node, None)
            check_features(last, MAX_VERSION)
            load.go_on(50)
        assert [node.status()["alarms"] for node in nodes] == [[]] * 3
        if protocol < NEWEST_STORED_VERSION:
            with pytest.raises(AssertionError, match="later release"):
                restart(last, earlier)
            last.tree = None
            last.start()
            last.wait_ready()
        assert last.get("counter") == b"end"
    finally:
        cluster.end()


def check_changes(cluster: LocalCluster, first: int) -> None:
    """
    Through each member: changes that succeed, and changes that are refused, twice.
    """
    for node in cluster.nodes.values():
        number = first + node.number
        address = b"http://127.0.0.9:%d" % (10_000 + number)
        key = {"Idempotency-Key": f"change {number}"}
        refused = {"Idempotency-Key": f"refused {number}"}
        for _ in range(2):
            assert ask("POST", f"{node.url}/{number}", address, key).status == 204
            assert ask("POST", f"{node.url}/1", address, refused).status == 409
        assert ask("DELETE", f"{node.url}/{number}").status == 204
    # Enough for two windows of hashes, and the time to compare them.
    leader = cluster.leader()
    goal = leader.status()["applied_index"] + 600
    until(lambda: leader.status()["applied_index"] > goal, "writes go on")
    applied = leader.status()["applied_index"]
    for node in cluster.nodes.values():
        until(lambda n=node: n.status()["applied_index"] >= applied, "it applies")  # type: ignore[misc]
    until(
        lambda: all(
            member["age_seconds"] is not None and member["applied_index"] >= applied
            for node in cluster.nodes.values()
            for member in node.status()["members"]
            if member["id"] != node.number
        ),
        "each has heard of each since",
    )
    for node in cluster.nodes.values():
        status = node.status()
        assert [member["id"] for member in status["members"]] == [1, 2, 3]
        assert status["alarms"] == []
