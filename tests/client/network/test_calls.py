"""Slow members are waited for, and hung ones are left, whatever the caller's limit."""

import pytest
from twisted.internet.defer import Deferred, TimeoutError

from kvdb.client import OutcomeUnknown, testing
from kvdb.client.network.calls import MAX_OVERLAP
from kvdb.client.testing import FakeCluster
from kvdb.tools.cli.runtime.command_client import CommandClient
from tests.client.scripted import answer, put_script

WRITTEN = answer(204, ETag='"7"')


def after(cluster, seconds, response):
    return lambda end: cluster.reactor.callLater(seconds, end.write, response)


def within(cluster, seconds, call):
    """Whether `call` succeeds before its caller cancels it."""
    try:
        cluster.run(Deferred.fromCoroutine(call).addTimeout(seconds, cluster.reactor))
    except TimeoutError:
        return False
    return True


@pytest.mark.parametrize("seconds", [3.1, 6.9])
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("kind", [testing.Client, CommandClient])
def test_a_slow_cluster_serves_the_defaults(monkeypatch, kind, size, seconds):
    monkeypatch.setattr(testing, "Client", kind)
    cluster = FakeCluster(size)
    for node in cluster.members:
        put_script(cluster, node, after(cluster, seconds, WRITTEN))
    client = cluster.client()
    assert cluster.run(client.put("/k", "")) == 7
    assert cluster.reactor.seconds() == pytest.approx(seconds, abs=0.1)
    assert client._calls.endpoints.current == cluster.endpoints[0]


@pytest.mark.parametrize("limit", [0.1, 2])
@pytest.mark.parametrize("spread", [False, True])
def test_a_caller_with_a_short_limit_leaves_a_hung_member(spread, limit):
    cluster = FakeCluster()
    client = cluster.client(spread=spread)
    cluster.members[cluster.run(client.status()).id].freeze()
    outcomes = [within(cluster, limit, client.put("/k", "")) for _ in range(4)]
    assert outcomes == [False, True, True, True]


def test_a_cancelled_call_does_not_drive_the_client_from_a_healthy_member():
    cluster = FakeCluster()
    for member in cluster.members.values():
        member.latency = 0.1
    client = cluster.client()
    assert not within(cluster, 0.01, client.status())
    assert [cluster.run(client.status()).id for _ in range(2)] == [1, 1]


def test_a_refusal_does_not_hide_an_attempt_that_is_still_in_flight():
    cluster = FakeCluster()
    put_script(cluster, 1, None)
    put_script(cluster, 2, answer(403))
    with pytest.raises(OutcomeUnknown):
        cluster.run(cluster.client().put("/k", ""))


def test_a_slow_request_that_cannot_be_repeated_is_sent_once():
    cluster = FakeCluster()
    slow = after(cluster, 5, answer(200, b'{"header": {}}'))
    scripts = [put_script(cluster, node, slow) for node in cluster.members]
    assert cluster.run(cluster.client().call_etcd("kv/put", {})) == {"header": {}}
    assert [len(script.requests) for script in scripts] == [1, 0, 0]


def test_the_attempts_in_flight_are_bounded_and_the_first_is_kept():
    cluster, ends = FakeCluster(1), []
    put_script(cluster, 1, ends.append)
    call = Deferred.fromCoroutine(cluster.client(attempt_timeout=0.1).put("/k", ""))
    cluster.advance(8)
    assert len(ends) > sum(end.connected for end in ends) == MAX_OVERLAP
    ends[0].write(WRITTEN)
    assert cluster.run(call) == 7
    cluster.advance(0.1)
    assert sum(end.connected for end in ends) == 1


@pytest.mark.parametrize(("reason", "is_kept"), [("waiting-writes", True), ("", False)])
def test_a_refusal_for_waiting_writes_keeps_the_connection(
    monkeypatch, reason, is_kept
):
    cluster, left = FakeCluster(1), []
    refusal = answer(503, b'{"detail": "busy", "reason": "%b"}' % reason.encode())
    put_script(cluster, 1, refusal, WRITTEN)
    client = cluster.client()
    monkeypatch.setattr(client._calls.transport, "leave", lambda *args: left.append(1))
    assert cluster.run(client.put("/k", "")) == 7
    assert (not left) is is_kept
