"""Replicas in the `member`, `status` and `health` commands, on a cluster in memory."""

import shlex

import pytest

from kvdb.client.model import Member
from kvdb.client.testing import MemoryCluster
from kvdb.core.database import MembershipRefused
from kvdb.tools.cli.cluster.members import with_priorities
from kvdb.tools.cli.cluster.state import _is_replica_at
from tests.support.shell import Shell, _of_no_shell  # noqa: F401

URL = "http://member4.test:12379"


@pytest.fixture
def shell():
    shell = Shell()
    status, out = shell.run("member", "add", "--learner", URL)
    assert (status, out.splitlines()[0]) == (0, b"member 4 is added, as a replica")
    shell.cluster.advance(10)
    return shell


def replicas(shell):
    return [
        one["id"] for one in shell.json("member", "list")["members"] if one["replica"]
    ]


def test_a_replica_stays_one_until_it_is_promoted(shell):
    assert replicas(shell) == [4]
    assert b"replica" in shell.run("member", "list")[1]
    shell.cluster.members[4].stop()
    assert b"unreachable replica" in shell.run("status")[1]
    assert shell.run("member", "promote", "4", "--wait", "5")[0] == 1
    shell.cluster.reactor.callLater(30, shell.cluster.members[4].start)
    assert shell.run("member", "promote", "4") == (0, b"member 4 is a voter\n")
    assert replicas(shell) == []
    assert shell.run("member", "promote", "4") == (0, b"member 4 is a voter\n")


def test_replace_keeps_the_choice(shell):
    shell.cluster.members[4].stop()
    assert shell.run("member", "replace", "4", "--no-learner") == (4, b"")
    assert shell.json("member", "replace", "4")["replica"] is True
    assert replicas(shell) == [5]
    shell.cluster.members[3].stop()
    assert shell.run("member", "replace", "3", "--learner") == (4, b"")
    assert shell.run("member", "replace", "3")[0] == 0
    assert replicas(shell) == [5]


def test_an_interrupted_replacement_gives_no_vote(shell, monkeypatch):
    def refuse(*_):
        raise MembershipRefused("not now")

    shell.cluster.members[4].stop()
    with monkeypatch.context() as patch:
        patch.setattr(MemoryCluster, "add", refuse)
        assert shell.run("member", "replace", "4")[0] == 4
    resume = shlex.split(shell.error.rpartition("run: kvdbctl")[2])
    for words in (["4"], [URL], ["4", URL]):
        assert shell.run("member", "replace", *words)[0] != 0
    assert "--learner" in shell.error
    assert sorted(shell.cluster.members) == [1, 2, 3]
    assert shell.run(*resume)[0] == 0
    assert replicas(shell) == [5]


def test_health_fails_for_a_voter_but_not_for_a_replica(shell):
    members = shell.cluster.members
    everyone = ",".join(shell.cluster.endpoints)
    members[4].stop()
    status, out = shell.run("health", "--endpoints", everyone)
    assert status == 0
    assert b"a replica, is not healthy" in out
    assert shell.run("health", "--endpoints", members[4].url)[0] == 1
    members[3].stop()
    assert shell.run("health", "--endpoints", everyone)[0] == 1


def test_an_endpoint_that_may_be_a_voters_is_not_taken_for_a_replicas():
    replica = Member(2, "http://h:3", "learner", replica=True)
    running = Member(1, "http://h:1", "leader", client_url="http://h:2")
    assert _is_replica_at("http://h:4", [running, replica])
    assert not _is_replica_at("http://h:2", [running, replica])
    assert not _is_replica_at("http://other:4", [running, replica])
    assert not _is_replica_at(
        "http://h:4", [Member(1, "http://h:1", "unknown"), replica]
    )


@pytest.mark.parametrize(("priority", "is_shown"), [(0, False), (2, True)])
def test_priorities_are_shown_if_one_is_set(priority, is_shown):
    members = [
        Member(1, URL, "leader", leader_priority=priority),
        Member(2, URL, "unknown"),
    ]
    heads, rows = with_priorities(("ID",), [(1,), (2,)], members)
    assert ("PRIORITY" in heads) is is_shown
    assert rows == ([(1, priority), (2, None)] if is_shown else [(1,), (2,)])
