"""The key of `run --register --check` follows the check through an outage."""

from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.task import deferLater

from kvdb.client import Client, Forbidden, UnexpectedResponse
from kvdb.client.testing import FakeCluster
from kvdb.tools.cli.keys.run import registrar


def test_a_server_that_fell_sick_in_an_outage_is_removed_after_it(monkeypatch):
    async def run_check(*_):
        return sickness

    def is_listed_after(seconds):
        cluster.advance(seconds)
        return cluster.run(observer.get("/s", default=None)) is not None

    monkeypatch.setattr(registrar, "run_check", run_check)
    cluster, sickness = FakeCluster(), None
    observer, reactor = cluster.client(), cluster.reactor
    session = SimpleNamespace(
        reactor=reactor, note=print, sleep=partial(deferLater, reactor)
    )
    registration = cluster.client().registration("/s", "", ttl=300)
    keeper = registrar.Registrar(session, registration, "check")
    keeper.start()
    assert is_listed_after(1)
    for member in cluster.members.values():
        member.stop()
    sickness = "status 1"
    cluster.advance(60)
    with monkeypatch.context() as patch:  # a gateway that has lost its routes
        patch.setattr(Client, "end_lease", Mock(side_effect=UnexpectedResponse("404")))
        cluster.advance(30)
    for member in cluster.members.values():
        member.start()
    assert not is_listed_after(15)
    sickness = None
    assert is_listed_after(5)
    sickness, refusal = "status 1", Mock(side_effect=Forbidden("403"))
    with monkeypatch.context() as patch:  # a proxy that passes no DELETE
        patch.setattr(Client, "end_lease", refusal)
        assert not is_listed_after(330)
    assert refusal.call_count <= 2
    sickness = None
    assert is_listed_after(5)
    cluster.run(keeper.stop())
    assert not is_listed_after(0)
