"""What a client sends during an outage, and how it comes back."""

from contextlib import suppress

import pytest
from twisted.internet.defer import Deferred

from kvdb.client import ClientError, OutcomeUnknown, Unavailable, txn
from kvdb.client.network.calls import REQUIRE_LEADER
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.testing import FakeCluster

spawn = Deferred.fromCoroutine

OUTAGES = {
    "frozen": ("freeze", "thaw", (1, 2, 3)),
    "killed": ("stop", "start", (1, 2, 3)),
    "majority killed": ("stop", "start", (1, 2)),
}
each_outage = pytest.mark.parametrize("outage", OUTAGES)


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    yield cluster
    cluster.close()


@pytest.fixture
def attempts(monkeypatch):
    """The requests of all attempts, also of those that find no connection."""
    sent, send = [], HTTPTransport._send

    def record(self, endpoint, request, exchange):
        sent.append(request)
        return send(self, endpoint, request, exchange)

    monkeypatch.setattr(HTTPTransport, "_send", record)
    return sent


def begin(cluster, outage):
    """Begin an outage, and return the function that ends it."""
    down, up, members = OUTAGES[outage]

    def call(method):
        for member in members:
            getattr(cluster.members[member], method)()

    call(down)
    return lambda: call(up)


@each_outage
@pytest.mark.parametrize("leads", [True, False])
def test_an_idle_process_sends_no_more_than_in_calm(cluster, attempts, outage, leads):
    """
    In a long outage, an idle Python client whose leases have run out backs off, and
    sends no more requests than in normal operation.  Its registrations keep their
    leases afterwards.
    """
    client = cluster.client(spread=True)
    if not leads:
        cluster.run(client.put("/leader/other", ""))
    registration = cluster.run(client.registration("/services/1", "me").start())
    mapping = cluster.run(client.watched_mapping("/config/").start())
    spawn(client.lead("/leader", lambda leadership: leadership.wait()))
    cluster.advance(1)
    end = begin(cluster, outage)
    cluster.advance(15)
    for _ in range(2):
        attempts.clear()
        cluster.advance(60)
        assert len(attempts) <= 72
        assert sum(one.target.startswith("/_/leases/") for one in attempts) >= 18
    assert not registration.is_registered
    end()
    cluster.advance(5)
    assert registration.is_registered and mapping.is_connected
    cluster.run(client.close())


@pytest.mark.parametrize("meanwhile", ["nothing", "ended", "deleted", "replaced"])
def test_a_registration_goes_on_with_its_lease_if_it_can(cluster, meanwhile):
    client, other = cluster.client(), cluster.client()
    registration = cluster.run(client.registration("/k", "me").start())
    lock = client.lock("/l")
    cluster.run(lock.acquire())
    before = cluster.run(other.get("/k"))
    end = begin(cluster, "killed")
    cluster.advance(31)
    end()
    if meanwhile == "ended":
        cluster.run(other.end_lease(before.lease))
    elif meanwhile != "nothing":
        step = txn.Delete("/k") if meanwhile == "deleted" else txn.Put("/k", "other")
        cluster.run(other.txn([], [step]))
    for _ in range(300):
        cluster.advance(0.1)
        assert not (meanwhile == "replaced" and registration.is_registered)
    after = cluster.run(other.get("/k"))
    assert (
        registration.is_registered
        == (after.value == b"me")
        == (meanwhile != "replaced")
    )
    assert (after.lease == before.lease) == (meanwhile == "nothing")
    assert not lock.is_held


@each_outage
@pytest.mark.parametrize("seconds", [2, 4, 6])
@pytest.mark.parametrize("after_renewal", [0.1, 3.3])
def test_a_short_outage_costs_no_lock(cluster, outage, seconds, after_renewal):
    lock = cluster.client().lock("/l")
    cluster.run(lock.acquire())
    cluster.advance(after_renewal)
    end = begin(cluster, outage)
    cluster.advance(seconds)
    end()
    cluster.advance(10)
    assert lock.is_held


def test_each_of_many_calls_is_tried_and_few_are_repeated(cluster, attempts):
    client = cluster.client()
    begin(cluster, "majority killed")
    with pytest.raises(Unavailable):
        cluster.run(client.get("/k"))
    attempts.clear()
    for number in range(100):
        spawn(client.get(f"/{number}")).addErrback(lambda one: one.trap(Unavailable))
    cluster.advance(11)
    assert len({one.target for one in attempts}) == 100
    assert len(attempts) < 160


@pytest.mark.parametrize("seconds", [1, 5, 8.5])
def test_a_call_outlasts_an_outage_that_ends_within_its_timeout(cluster, seconds):
    begin(cluster, "killed")
    putting = spawn(cluster.client().put("/k", ""))
    cluster.advance(seconds)
    for member in (2, 3):
        cluster.members[member].start()
    assert cluster.run(putting)


def test_only_a_first_attempt_at_a_write_asks_to_be_refused(cluster, attempts):
    client = cluster.client()
    counter, queue = client.counter("/c"), client.queue("/q")
    lease = cluster.run(client.create_lease(60))

    def asks(call):
        with suppress(ClientError):
            cluster.run(call)
        return REQUIRE_LEADER.items() <= attempts[-1].headers.items()

    for write in (
        client.put("/k", ""),
        client.delete("/k"),
        counter.add(),
        queue.put(""),
    ):
        assert asks(write)
    assert not asks(client.put("/k", "", idempotency_key="mine"))
    assert not asks(counter.add(retry_of=OutcomeUnknown("", "counter:s1:1:0")))
    assert not asks(queue.put("", retry_of=OutcomeUnknown("", "queue:1:1")))
    assert not asks(client.renew_lease(lease))
    assert asks(client.txn([], [txn.Put("/k", "")]))
    assert not asks(client.txn([], [txn.Get("/k")]))


@pytest.mark.parametrize("dead", [1, 2, 3])
def test_a_short_call_finds_the_majority_that_is_back(cluster, dead):
    client = cluster.client(timeout=1)
    end = begin(cluster, "killed")
    for _ in range(15):
        with pytest.raises(Unavailable):
            cluster.run(client.get("/k"))
    end()
    cluster.members[dead].stop()
    assert cluster.run(client.get("/k", default=None)) is None


def test_stale_reads_do_not_end_the_back_off(cluster, attempts):
    client = cluster.client()
    cluster.run(client.watched_mapping("/config/").start())
    begin(cluster, "majority killed")
    for _ in range(30):
        cluster.run(client.get("/k", default=None, stale=True))
        cluster.advance(2)
    assert sum(one.target.startswith("/_/watch") for one in attempts) < 72


def test_nothing_waits_for_the_renewal_of_a_lost_lease(cluster):
    queue = cluster.client().queue("/q")
    cluster.run(queue.put("job"))
    job = cluster.run(queue.claim())
    end = begin(cluster, "killed")
    acknowledging = spawn(job.ack())
    cluster.advance(10.5)
    end()
    cluster.advance(4.5)
    assert acknowledging.called


@pytest.mark.parametrize("hung", [1, 2, 3])
def test_a_hung_member_does_not_hold_up_a_registration(cluster, hung):
    registration = cluster.run(cluster.client().registration("/k", "", ttl=60).start())
    end = begin(cluster, "killed")
    cluster.advance(70)
    end()
    cluster.members[hung].freeze()
    cluster.advance(6)
    assert registration.is_registered


def test_slow_renewals_after_an_outage_are_not_doubled(cluster, attempts):
    registration = cluster.run(cluster.client().registration("/k", "").start())
    end = begin(cluster, "killed")
    cluster.advance(20)
    for member in cluster.members.values():
        member.latency = 0.8
    end()
    cluster.advance(10)
    attempts.clear()
    cluster.advance(30)
    assert registration.is_registered
    assert sum(one.target.startswith("/_/leases/") for one in attempts) <= 10
