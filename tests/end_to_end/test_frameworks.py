"""
The programs in docs/guides/python-client.md with real members: each continues when the
member that it talks to, the leader, is killed.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import pytest
from fastapi.testclient import TestClient

from tests.support import ROOT
from tests.support.pages import python_blocks
from tests.support.processes import LocalCluster, Process, local_cluster

ASYNCIO, FASTAPI, FLASK = python_blocks(
    "python-client.md", "asyncio", "FastAPI", "Flask and Django"
)

FORKS: Final = """
import os
from kvdb.client.sync import Client

client = Client(os.environ["KVDB_ENDPOINTS"])
client.put("/forks/parent", b"before")
with client.lock("/lock") as lock:
    child = os.fork()
    if child == 0:
        try:
            lock.proclaim(b"")
        except RuntimeError:
            client.put("/forks/child", client.get("/forks/parent").value)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
assert client.get("/forks/child").value == b"before"
"""


IN_ORDER = """
import kvdb.client.client
kvdb.client.client._spreading = lambda: lambda calls: calls.endpoints
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with local_cluster(tmp_path_factory.mktemp("frameworks"), 3) as cluster:
        yield cluster


@pytest.fixture
def leader(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Process]:
    """The leader, which is the first endpoint of the program; started again later."""
    leader = cluster.leader()
    others = [node.url for node in cluster.nodes.values() if node is not leader]
    monkeypatch.setenv("KVDB_ENDPOINTS", ",".join([leader.url, *others]))
    monkeypatch.setattr("kvdb.client.client._spreading", lambda: lambda c: c.endpoints)
    yield leader
    if leader.process is not None and leader.process.poll() is not None:
        leader.start()
        leader.wait_ready()


def app_of(program: str) -> Any:
    names: dict[str, Any] = {"__name__": "program"}
    exec(compile(program, "python-client.md", "exec", dont_inherit=True), names)
    return names["app"]


def python(program: str, **more: Any) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", IN_ORDER + program]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    return subprocess.Popen(command, env=environment, text=True, **more)


def test_asyncio(cluster: LocalCluster, leader: Process) -> None:
    with python(ASYNCIO, stdout=subprocess.PIPE) as program:
        assert program.stdout is not None
        try:
            assert program.stdout.readline() == "/notes/first hello\n"
            leader.kill()
            assert cluster.leader().put("notes/second", b"again").status == 204
            assert program.stdout.readline() == "/notes/second again\n"
        finally:
            program.kill()


@pytest.mark.parametrize("is_uvloop", [False, True])
def test_fastapi(leader: Process, is_uvloop: bool) -> None:
    options = {"use_uvloop": is_uvloop}
    with TestClient(app_of(FASTAPI), backend_options=options) as http:
        revision = http.put("/notes/a", content=b"1").json()
        leader.kill()
        assert http.get("/notes/a").content == b"1"
        assert http.put("/notes/a", content=b"2").json() == revision + 1
        assert http.get("/notes/b").status_code == 404


def test_flask(leader: Process) -> None:
    app = app_of(FLASK)

    def write(number: int) -> int:
        return int(app.test_client().put(f"/notes/{number}", data=b"%d" % number).data)

    with ThreadPoolExecutor(8) as threads:
        first = list(threads.map(write, range(20)))
        leader.kill()
        second = list(threads.map(write, range(20, 40)))
    assert len({*first, *second}) == 40
    assert app.test_client().get("/notes/33").data == b"33"
    assert app.test_client().get("/notes/none").status_code == 404


@pytest.mark.usefixtures("leader")
def test_forks() -> None:
    with python(FORKS) as program:
        assert program.wait(60) == 0
