"""A `kvdbctl lock` that is waiting when the cluster stops responding."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, succeed

from kvdb.client import Forbidden
from tests.support.shell import Shell


@pytest.fixture
def shell():
    """A shell whose commands exit with 42, and in whose cluster `/l` is held."""
    made = Shell(start=lambda *_: SimpleNamespace(ended=succeed(42)))
    made.cluster.run(made.cluster.client().lock("/l").acquire())
    return made


@pytest.mark.parametrize("actions", [("stop", "start"), ("freeze", "thaw")])
@pytest.mark.parametrize(
    ("options", "status"), [("", 42), ("--wait 100", 42), ("--wait 20", 1)]
)
def test_a_standby_outlasts_an_outage_unless_its_time_ends(
    shell, actions, options, status
):
    for member in shell.cluster.members.values():
        for seconds, action in zip((2, 30), actions, strict=True):
            shell.cluster.reactor.callLater(seconds, getattr(member, action))
    assert shell.run("lock", *options.split(), "/l", "--", "true")[0] == status
    assert shell.error.count("queueing again") == 1


def test_a_standby_whose_lease_was_ended_exits(shell):
    async def end_newest_lease():
        client = shell.cluster.client()
        keys = [one async for one in client.list("/l/")]
        await client.end_lease(max(keys, key=lambda one: one.revision).lease)

    shell.cluster.reactor.callLater(2, Deferred.fromCoroutine, end_newest_lease())
    assert shell.run("lock", "/l", "--", "true")[0] == 1
    assert "queueing again" not in shell.error


def test_a_contender_that_has_never_queued_fails_in_an_outage(shell):
    for member in shell.cluster.members.values():
        member.stop()
    assert shell.run("lock", "/l", "--", "true")[0] not in (0, 42)
    assert "queueing again" not in shell.error


def test_a_standby_that_may_no_longer_renew_exits(shell, monkeypatch):
    def refuse(_):
        raise Forbidden("the right is revoked")

    shell.cluster.run(shell.cluster.client().lock("/long", ttl=600).acquire())
    monkeypatch.setattr("kvdb.client.leased.renewal_calls.ttl_in", refuse)
    assert shell.run("lock", "--wait", "100", "/long", "--", "true")[0] == 1
    assert "queueing again" not in shell.error
