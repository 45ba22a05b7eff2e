"""A waiter for a lock outlasts an outage, and a holder does not."""

from functools import partial

import pytest
from twisted.internet.defer import Deferred

from kvdb.client import LeaseLost, Unavailable
from kvdb.client.testing import FakeCluster

TTL = 5

KINDS = {
    "lock": lambda client, ttl: client.lock("/l", ttl=ttl),
    "shared": lambda client, ttl: client.lock("/l", ttl=ttl, shared=True),
    "semaphore": lambda client, ttl: client.semaphore("/l", 1, ttl=ttl),
    "election": lambda client, ttl: client.elect("/l", "me", ttl=ttl),
}


class Line:
    """A holder that outlasts any outage, and a waiter behind it."""

    def __init__(self, kind="lock", ttl=TTL):
        self.cluster = cluster = FakeCluster()
        self.holder = cluster.client().lock("/l", ttl=3600)
        cluster.run(self.holder.acquire())
        self.client = cluster.client()
        self.waiter = KINDS[kind](self.client, ttl)
        self.outcomes = []

    def wait(self, **options):
        waiting = Deferred.fromCoroutine(self.waiter.acquire(**options))
        waiting.addErrback(lambda failure: failure.type).addBoth(self.outcomes.append)
        self.cluster.advance(1)

    def stop(self, seconds):
        for member in self.cluster.members.values():
            member.stop()
        self.cluster.advance(seconds)

    def start(self, seconds=4):
        for member in self.cluster.members.values():
            member.start()
        self.cluster.advance(seconds)

    def hand_over(self):
        self.cluster.run(self.holder.release())
        self.cluster.advance(0.1)


@pytest.mark.parametrize("timeout", [None, 500])
@pytest.mark.parametrize("kind", KINDS)
def test_a_waiter_queues_again_with_a_new_lease(kind, timeout):
    line = Line(kind, ttl=30)
    line.wait(timeout=timeout)
    for _ in range(2):
        old = line.waiter.lease.id
        line.stop(90)
        line.start()
        assert line.waiter.lease.id not in ("", old)
        assert line.cluster.run(line.client.count("/l/")) == 2, "no old key is left"
    assert line.outcomes == []
    line.hand_over()
    assert line.outcomes == [True] and line.waiter.is_held


async def take_a_lock(name, client):
    await (lock := client.lock(name, ttl=TTL)).acquire()
    return lock.lease


async def take_a_job(client):
    await client.queue("/outer", ttl=TTL).put("job")
    return (await client.queue("/outer", ttl=TTL).claim()).lease


async def keep_a_lease(client):
    return await client.kept_lease(TTL).__aenter__()


@pytest.mark.parametrize(
    ("kind", "take"),
    [
        *((kind, partial(take_a_lock, "/m")) for kind in KINDS),
        *(("lock", partial(take_a_lock, name)) for name in ("m", "/long", "/l/below")),
        ("lock", take_a_job),
        ("lock", keep_a_lease),
    ],
)
def test_a_wait_ends_if_it_began_under_something_that_is_lost(kind, take):
    """Otherwise `with outer, inner:` would run its block without the outer lock."""
    line = Line(kind)
    outer = line.cluster.run(take(line.client))
    line.wait()
    line.stop(3 * TTL)
    line.start(20)
    assert (line.outcomes, outer.is_lost) == ([LeaseLost], True)
    line.hand_over()
    assert line.cluster.run(line.client.owner("/l")) is None


def test_a_registration_does_not_end_a_wait():
    line = Line()
    line.cluster.run(line.client.registration("/here", "", ttl=TTL).start())
    line.wait()
    line.stop(3 * TTL)
    line.start(20)
    line.hand_over()
    assert line.outcomes == [True]


@pytest.mark.parametrize("case", ["later", "released", "kept", "same lock"])
def test_other_locks_of_its_client_do_not_end_a_wait(case):
    line = Line()
    if case == "same lock":
        line.hand_over()
    name = "/l" if case == "same lock" else "/other"
    other = line.client.lock(name, ttl=3600 if case == "kept" else TTL)
    if case == "later":
        line.wait()
    line.cluster.run(other.acquire())
    if case != "later":
        line.wait()
    line.stop(3 * TTL)
    if case == "released":
        with pytest.raises(LeaseLost):
            line.cluster.run(other.release())
    line.start(20)
    if case != "same lock":
        line.hand_over()
    assert line.outcomes == [True]


def test_a_waiter_whose_lease_lives_outlasts_failed_reads():
    line = Line(ttl=600)
    line.wait()
    line.cluster.run(line.holder.lease._key._end_lease())
    line.stop(60)
    line.start()
    assert line.outcomes == [True]


def test_a_candidate_queues_again_with_its_latest_value():
    line = Line("election")
    line.wait()
    line.cluster.run(line.waiter.proclaim("moved"))
    line.stop(3 * TTL)
    line.start()
    line.hand_over()
    assert line.cluster.run(line.client.owner("/l")).value == b"moved"


def test_only_the_loss_of_the_lock_is_announced():
    line, losses = Line(), []
    line.waiter.lease.when_lost().addCallback(losses.append)
    line.wait()
    line.stop(3 * TTL)
    line.start()
    line.hand_over()
    assert (line.outcomes, losses) == ([True], [])
    line.stop(3 * TTL)
    line.start()
    assert losses == [None] and not line.waiter.is_held


@pytest.mark.parametrize(("outage", "outcome"), [(3 * TTL, False), (60, LeaseLost)])
def test_the_timeout_ends_the_wait(outage, outcome):
    line = Line()
    line.wait(timeout=40)
    line.stop(outage)
    line.start(max(41 - outage, 0))
    assert line.outcomes == [outcome]


def test_a_waiter_that_never_joined_the_line_raises():
    line = Line()
    line.wait(timeout=0.5)  # an earlier place does not count
    line.stop(0)
    line.wait()
    line.cluster.advance(15)
    assert line.outcomes == [False, Unavailable]


def test_a_waiter_whose_lease_is_ended_raises():
    line = Line()
    line.wait()
    line.cluster.run(line.client.end_lease(line.waiter.lease.id))
    line.cluster.advance(TTL)
    assert line.outcomes == [LeaseLost]


def test_closing_the_client_ends_the_wait_in_an_outage():
    line = Line()
    line.wait()
    line.stop(3 * TTL)
    line.cluster.run(line.client.close())
    line.cluster.advance(0)
    assert line.outcomes == [LeaseLost]


def test_a_lease_that_the_program_keeps_is_not_replaced():
    line = Line()
    line.cluster.run(line.waiter.lease.__aenter__())
    line.wait()
    line.stop(3 * TTL)
    assert line.outcomes == [LeaseLost]
