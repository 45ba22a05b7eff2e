"""How long commands wait."""

from __future__ import annotations

import pytest

from kvdb.client import testing
from kvdb.client.errors import Unavailable
from kvdb.client.testing import FakeCluster
from kvdb.tools.cli.runtime.command_client import CommandClient
from tests.support.shell import Shell


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    monkeypatch.setattr(testing, "Client", CommandClient)
    return FakeCluster()


@pytest.mark.parametrize("timeout", [None, 2])
def test_all_refuse(cluster: FakeCluster, timeout: int | None) -> None:
    for member in cluster.members.values():
        member.stop()
    with pytest.raises(Unavailable) as caught:
        cluster.run(cluster.client(timeout=timeout).get("/k"))
    assert "start one" in caught.value.hint
    assert cluster.reactor.seconds() == pytest.approx(timeout or 0, abs=0.1)


def test_a_command_that_has_begun_outlasts_a_restart(cluster: FakeCluster) -> None:
    client = cluster.client()
    cluster.run(client.put("/k", b"v"))
    for member in cluster.members.values():
        member.stop()
        cluster.reactor.callLater(2, member.start)
    assert cluster.run(client.get("/k")).value == b"v"


@pytest.mark.parametrize("line", ["put /k v", "status", "member list", "list --count"])
def test_time_is_left_for_a_second_member(cluster: FakeCluster, line: str) -> None:
    cluster.members[1].freeze()
    assert Shell(cluster).run(*line.split(), "--timeout", "2")[0] == 0
    assert cluster.reactor.seconds() <= 2


@pytest.mark.parametrize(("timeout", "seconds"), [(None, 300), (2, 2)])
def test_long_requests(cluster: FakeCluster, timeout: int | None, seconds: int) -> None:
    calls = cluster.run(cluster.client(timeout=timeout)._long_calls())
    assert calls.timeout == pytest.approx(seconds, abs=0.1)
