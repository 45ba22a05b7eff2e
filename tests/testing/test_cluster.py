"""`kvdb.testing.Cluster` and its members, mostly through the plugin's fixtures."""

import asyncio
import socket
import tempfile
from pathlib import Path

import pytest

from kvdb.client import Unavailable
from kvdb.embed import StartError
from kvdb.testing import Cluster
from tests.support.certificates import Authority
from tests.support.processes import PATIENCE, ask


@pytest.mark.parametrize("size", [0, -1, 10, 2.0, "3", True, None])
def test_an_invalid_size_is_refused(size):
    with pytest.raises(ValueError, match="size: must be an integer from 1 to 9"):
        Cluster(size)


@pytest.mark.parametrize("option", ["id", "cluster", "port", "data_dir", "listen_host"])
def test_options_that_the_cluster_chooses_are_refused(option):
    with pytest.raises(ValueError, match=f"{option}: a test cluster chooses"):
        Cluster(**{option: "1"})


def test_a_cluster_must_be_started_before_use():
    with pytest.raises(RuntimeError, match="has not started"):
        Cluster().client()


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"tick": object()}, TypeError),
        pytest.param({"tik": 10}, StartError, marks=pytest.mark.slow),
    ],
)
def test_a_failed_start_leaves_no_files(options, error, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(error, match="tick"), Cluster(1, **options):
        pass
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_every_way_to_interrupt_a_member(kvdb_cluster):
    endpoints = kvdb_cluster.endpoints
    assert [f"http://{address}" for address in kvdb_cluster.addresses] == endpoints
    client = kvdb_cluster.client(timeout=PATIENCE)
    client.put("/k", "first")

    paused = kvdb_cluster.leader()
    paused.pause()
    with pytest.raises(TimeoutError):
        ask("GET", f"{paused.url}/_/live", timeout=0.2)
    killed = kvdb_cluster.leader()
    assert killed is not paused
    [stopped] = kvdb_cluster.followers()
    killed.client(timeout=PATIENCE).put("/k", "second")
    paused.resume()
    assert paused.client(timeout=PATIENCE).get("/k", stale=True).value == b"second"

    killed.kill()
    stopped.stop()
    assert [member for member in kvdb_cluster.members if member.is_running] == [paused]
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((killed.host, killed.port))
    with pytest.raises(RuntimeError, match="only 1 of 3 members run"):
        kvdb_cluster.leader()
    with pytest.raises(RuntimeError, match="has ended"):
        killed.pause()

    # The first member to come back has no majority, and must not wait for one.
    paused.pause()
    paused.stop()
    killed.restart()
    with pytest.raises(Unavailable):
        killed.client(timeout=0.2).get("/k")
    stopped.restart()
    assert client.get("/k").value == b"second"
    assert kvdb_cluster.endpoints == endpoints


@pytest.mark.slow
def test_clients_trust_members_with_tls(tmp_path):
    authority = Authority(tmp_path)
    pair = authority.issue("127.0.0.1")
    files = {"cert_file": pair.cert, "key_file": pair.key}
    files["trusted_ca_file"] = authority.path
    peer_files = {f"peer_{name}": path for name, path in files.items()}

    async def read(member):
        async with member.async_client(timeout=PATIENCE) as client:
            return (await client.get("/k")).value

    with Cluster(2, client_cert_auth=True, **files, **peer_files) as cluster:
        [follower] = cluster.followers()
        assert follower.url == f"https://{follower.address}"
        assert follower.peer_url.startswith("https://")
        cluster.client(timeout=PATIENCE).put("/k", "v")
        assert asyncio.run(read(follower)) == b"v"
    assert not Path(f"/proc/{follower.pid}").exists()
    assert not follower.data_dir.parent.exists()
    with pytest.raises(RuntimeError, match="is closed"):
        follower.restart()
