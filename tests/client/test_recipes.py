"""The recipes in docs/using/recipes.md, as shown there."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvdb.client import LeaseLost, NotFound
from kvdb.client.sync import Client
from kvdb.client.sync.testing import FakeCluster
from tests.support import ROOT
from tests.support.pages import PROGRAMS, python_blocks


@pytest.fixture(scope="module")
def recipes() -> dict[str, Any]:
    names: dict[str, Any] = {}
    for block in python_blocks("recipes.md"):
        exec(compile(block, "recipes.md", "exec", dont_inherit=True), names)
    return names


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
def client(cluster: FakeCluster) -> Iterator[Client]:
    with cluster.client() as client:
        yield client


@pytest.mark.slow
def test_the_types_are_correct(tmp_path: Path) -> None:
    programs = [
        "\n".join(python_blocks("recipes.md")),
        *python_blocks("python-client.md", *PROGRAMS),
    ]
    paths = [tmp_path / f"program_{number}.py" for number in range(len(programs))]
    for path, program in zip(paths, programs, strict=True):
        path.write_text(program)
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", *paths],
        cwd=ROOT,
        env={**os.environ, "MYPYPATH": str(ROOT)},
        capture_output=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout.decode()


def test_a_lock_with_fencing(
    recipes: dict[str, Any], cluster: FakeCluster, client: Client
) -> None:
    def suspended() -> bytes:
        [contender] = cluster.client().list("/locks/report/")
        cluster.client().delete(contender.key)
        return b"too late"

    recipes["write_alone"](client, "/report", lambda: b"in time")
    with pytest.raises(LeaseLost):
        recipes["write_alone"](client, "/report", suspended)
    assert client.get("/report").value == b"in time"


def test_leader_election(
    recipes: dict[str, Any], cluster: FakeCluster, client: Client
) -> None:
    steps: list[int] = []

    def work(token: int) -> None:
        assert recipes["leader"](client) == b"10.0.0.1"
        steps.append(token)
        if len(steps) == 3:
            for member in cluster.members.values():
                member.stop()
            cluster.advance(11)

    assert recipes["leader"](client) is None
    with pytest.raises(LeaseLost):
        recipes["lead"](client, b"10.0.0.1", work)
    assert steps == steps[:1] * 3


def test_configuration(
    recipes: dict[str, Any], cluster: FakeCluster, client: Client
) -> None:
    client.put("/config/a", b"1")
    following = recipes["configurations"](client, "/config/")
    assert next(following) == {b"/config/a": b"1"}
    client.put("/config/b", b"2")
    assert next(following) == {b"/config/a": b"1", b"/config/b": b"2"}
    client.delete("/config/a")
    assert next(following) == {b"/config/b": b"2"}
    cluster.members[1].stop()
    client.put("/config/b", b"3")
    client.put("/config/b", b"4")
    cluster.compact(cluster.store.revision)
    assert next(following) == {b"/config/b": b"4"}
    following.close()


def test_a_counter(recipes: dict[str, Any], client: Client) -> None:
    assert [recipes["add"](client, "/visits", amount) for amount in (1, 2)] == [1, 3]


def test_a_queue(recipes: dict[str, Any], client: Client) -> None:
    jobs = [b"%d" % number for number in range(5)]
    for job in jobs:
        recipes["enqueue"](client, job)
    assert [recipes["dequeue"](client) for _ in jobs] == jobs
    with pytest.raises(NotFound):
        client.get("/jobs/0")
