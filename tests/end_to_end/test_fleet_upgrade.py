"""
A cluster with TLS goes from a release with the same formats to this one and back, under
a fleet whose clients are of both releases.  FLEET sets the number of clients of each.
"""

import os
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvdb.client.sync import Client
from tests.end_to_end.mixed_cluster import (
    Code,
    check_agreement,
    data_of,
    lead,
    restart,
    secure,
)
from tests.releases.samples import is_voter
from tests.support import ROOT
from tests.support.processes import PATIENCE, LocalCluster, until
from tests.support.releases import code_of

pytestmark = pytest.mark.slow

SIZE = int(os.environ.get("FLEET", "5"))

# Each client registers and runs for leader, with the default TTL.  For each line on
# standard input, it waits for that setting in its mapping, and then adds to a counter.
FLEET = """
import asyncio, sys
from contextlib import AsyncExitStack
from kvdb.client import TLS, aio

urls, ca, patience, size, name = sys.argv[1:]

async def follow(client, settings, step):
    while step not in settings:
        await asyncio.sleep(0.1)
    await client.counter("/followed").add()

async def main():
    async with AsyncExitStack() as stack:
        fleet = []
        for number in range(int(size)):
            client = aio.Client(urls, tls=TLS.from_files(ca), timeout=float(patience))
            await stack.enter_async_context(client)
            await client.registration(f"/leased/{name}-{number}", "up").start()
            leading = client.lead("/leased/leader", lambda term: term.wait())
            stack.callback(asyncio.ensure_future(leading).cancel)
            fleet.append((client, await client.watched_mapping("/config/").start()))
        while step := (await asyncio.to_thread(sys.stdin.readline)).strip():
            await asyncio.gather(*(follow(*one, step) for one in fleet))

asyncio.run(main())
"""


@pytest.fixture
def earlier(commit, tmp_path_factory):
    return Code(code_of(commit, tmp_path_factory.mktemp(commit)), [])


@pytest.mark.parametrize("commit", ["2baf464", "ab279a3"])
def test_a_fleet_keeps_its_leases_there_and_back(tmp_path, earlier):
    cluster, fleets, steps = LocalCluster(tmp_path), [], []
    cluster.prepare(3, "https")
    tls = secure(cluster)
    nodes = list(cluster.nodes.values())
    urls = ",".join(node.url for node in nodes)
    ca = nodes[0].options[nodes[0].options.index("--peer-trusted-ca-file") + 1]

    def start_fleet(name, tree):
        fleet = subprocess.Popen(
            [sys.executable, "-c", FLEET, urls, ca, str(PATIENCE), str(SIZE), name],
            cwd=tree,
            env={**os.environ, "PYTHONPATH": str(tree)},
            stdin=subprocess.PIPE,
            text=True,
        )
        fleets.append(stack.enter_context(fleet))
        stack.callback(fleet.kill)

    def change_a_setting():
        steps.append(len(steps))
        client.put(f"/config/{steps[-1]}", "")
        for fleet in fleets:
            print(steps[-1], file=fleet.stdin, flush=True)
        total = b"%d" % (2 * SIZE * len(steps))
        until(lambda: nodes[0].get("followed") == total, "each client adds once")

    def leased():
        return {one.key: one.revision for one in client.list("/leased/")}

    def outlast_unrenewed_leases():
        client.put("/unrenewed", "", ttl=11)
        until(lambda: nodes[0].get("unrenewed") is None, "a longer lease expires")

    with ExitStack() as stack:
        stack.callback(cluster.end)
        for node in nodes:
            earlier.start(node)
        for node in nodes:
            node.wait_ready()
        client = stack.enter_context(Client(urls, timeout=PATIENCE, tls=tls))
        start_fleet("earlier", earlier.tree)
        start_fleet("current", ROOT)
        until(lambda: len(leased()) == 4 * SIZE, "all are registered, and candidates")
        before = leased()
        for code in (Code(None, []), earlier):
            for node in nodes:
                lead(node)  # so that each restart also changes the leader
                restart(node, code)
                change_a_setting()
            outlast_unrenewed_leases()
            assert leased() == before
            check_agreement(cluster)
        for fleet in fleets:
            fleet.communicate(timeout=PATIENCE)
            assert fleet.returncode == 0
    assert not any("Traceback" in node.log for node in nodes)


@pytest.mark.parametrize("commit", ["2baf464"])
def test_a_member_of_0_7_0_keeps_its_copy_among_upgraded_ones(tmp_path, earlier):
    cluster = LocalCluster(tmp_path, ["--rejoin"])
    cluster.prepare(3)
    *upgraded, last = nodes = cluster.nodes.values()
    try:
        for node in upgraded:
            node.start()
        earlier.start(last)
        for node in nodes:
            node.wait_ready()
        assert last.put("key", b"v").status == 204
        # Among members of 0.7.0, such an older copy counts as safe to delete.
        last.stop()
        shutil.copytree(data_of(last), tmp_path / "copy")
        earlier.start(last)
        last.wait_ready()
        last.stop()
        shutil.rmtree(data_of(last))
        (tmp_path / "copy").rename(data_of(last))
        earlier.start(last)
        until(lambda: is_voter(last, 4), "it has rejoined")
        [copy] = data_of(last).glob("data.*")
        assert copy.name.startswith("data.old-")
    finally:
        cluster.end()
