"""Which renewals wait to share a commit, on simulated members."""

from itertools import cycle
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol

from kvdb.api.etcd.calls import Caller
from kvdb.api.etcd.messages import LeaseKeepAliveRequest
from kvdb.api.etcd.services.leases import Leases
from kvdb.api.queries import routine_renewals
from kvdb.client import Client
from kvdb.common.api_limits import ROUTINE_WAIT_SECONDS
from kvdb.core.store.commands import GrantLease
from simulation.machine import CLIENT_PORT
from simulation.recipes.application import Application
from simulation.workload import grpc_calls
from simulation.workload.http_calls import Conversation
from tests.simulation.stable import cluster_of

ROUTINE = {"X-Kvdb-Routine": "true"}
REQUIRES_LEADER = {"hasleader": "true"}
GO_CLIENT = {"client-api-version": "3.5"}
SESSION = REQUIRES_LEADER | GO_CLIENT


class Stream(grpc_calls.GrpcConnection):
    def __init__(self, told):
        super().__init__()
        self.heard = told


class Scene:
    """A cluster, and the responses to all requests in the order of arrival."""

    def __init__(self, members=3):
        self.cluster, self.leader = cluster_of(1, members)
        self.reactor = Application(self.cluster, 1).reactor
        self.responses = []

    def run(self, seconds):
        self.cluster.run(self.cluster.timeline.now + seconds)

    def grant(self, *ttls):
        for lease, ttl in enumerate(ttls, 1):
            self.leader.node.write(GrantLease(lease, ttl))
        self.run(0.05)

    def connect(self, kind, machine=None):
        host, protocol = (machine or self.leader).reactor.host, kind(self._told)
        connectProtocol(TCP4ClientEndpoint(self.reactor, host, CLIENT_PORT), protocol)
        self.run(0.01)
        return protocol

    def _told(self, response):
        self.responses.append(response)

    def stream(self, timeout=0, machine=None):
        stream = self.connect(Stream, machine)
        stream.begin("etcdserverpb.Lease/LeaseKeepAlive", timeout)
        return stream

    def seconds_to_response(self):
        count, begun = len(self.responses), self.cluster.timeline.now
        while len(self.responses) == count:
            assert self.cluster.timeline.now < begun + 5
            self.run(0.005)
        return self.cluster.timeline.now - begun

    def send(self, lease=1, headers=ROUTINE, machine=None):
        talk = self.connect(Conversation, machine)
        talk.ask("POST", f"/_/leases/{lease:x}", b"", headers)

    def post(self, headers=ROUTINE):
        self.send(headers=headers)
        seconds = self.seconds_to_response()
        assert self.responses[-1].status == 200
        return seconds

    def waits(self, stream, lease=1):
        stream.send(LeaseKeepAliveRequest(ID=lease))
        seconds = self.seconds_to_response()
        assert self.responses[-1].TTL, f"lease {lease} has ended"
        return seconds > ROUTINE_WAIT_SECONDS


@pytest.fixture
def scene():
    return Scene()


@pytest.fixture
def metadata(request, monkeypatch):
    """Make all gRPC calls send the metadata that is this fixture's parameter."""
    more = [(name.encode(), text.encode()) for name, text in request.param.items()]
    monkeypatch.setattr(grpc_calls, "_HEADERS", grpc_calls._HEADERS + more)


@pytest.mark.parametrize(
    ("ttl", "age", "headers", "waits"),
    [
        (5, 2, ROUTINE, True),
        (4, 1.5, ROUTINE, False),
        (5, 1.1, ROUTINE, False),
        (5, 1.3, ROUTINE, True),
        (5, 2.6, ROUTINE, False),
        (5, 2, {}, False),
        (5, 2, {"X-Kvdb-Routine": "false"}, False),
    ],
)
def test_only_a_routine_renewal_that_is_neither_early_nor_late_waits(
    scene, ttl, age, headers, waits
):
    scene.grant(ttl)
    scene.run(age)
    expected = ROUTINE_WAIT_SECONDS * waits
    assert expected < scene.post(headers) < expected + 0.05


def test_the_renewals_of_all_members_share_few_entries(scene):
    scene.grant(*[9] * 90)
    scene.run(3)
    before = scene.leader.node.store.applied_index
    for lease in range(1, 91):
        scene.send(lease, machine=scene.cluster.machines[1 + lease % 3])
    scene.run(0.3)
    assert [one.status for one in scene.responses] == [200] * 90
    assert scene.leader.node.store.applied_index - before <= 8


def test_nothing_waits_while_commits_are_slow(scene):
    scene.grant(9)
    for delay, expected in ((0.15, [True, False]), (0.001, [False, True])):
        for machine in scene.cluster.machines.values():
            machine.filesystem.sync_delay = delay
        for waits in expected:
            scene.run(3)
            assert (scene.post() > ROUTINE_WAIT_SECONDS + delay) == waits


def test_nothing_waits_at_an_overloaded_member(scene):
    scene.grant(9)
    scene.run(3)
    scene.send()
    scene.leader.node.note_pile_up(True)
    assert scene.seconds_to_response() < 0.05


def test_the_waiting_renewals_are_bounded(scene, monkeypatch):
    monkeypatch.setattr(routine_renewals, "MAX_ROUTINE_RENEWALS", 2)
    scene.grant(9)
    scene.run(3)
    scene.send()
    assert scene.post() < 0.05


@pytest.mark.parametrize("timeout", [0, 60])
@pytest.mark.parametrize("metadata", [SESSION], indirect=True)
def test_a_stream_without_a_deadline_waits_after_its_first_renewal(
    scene, metadata, timeout
):
    scene.grant(10)
    stream = scene.stream(timeout)
    scene.run(3)
    assert not scene.waits(stream)
    scene.run(3)
    assert scene.waits(stream) == (not timeout)


@pytest.mark.parametrize(
    ("metadata", "pause", "waits"),
    [
        ({}, 3, False),
        (REQUIRES_LEADER, 3, False),
        (GO_CLIENT, 3, False),
        (SESSION, 0.1, False),
        (SESSION, 0.3, True),
    ],
    indirect=["metadata"],
)
def test_only_a_session_waits_and_only_after_a_pause(scene, metadata, pause, waits):
    scene.grant(20, 20)
    scene.run(6)
    stream = scene.stream()
    assert not scene.waits(stream, 1)
    scene.run(pause)
    assert scene.waits(stream, 2) == waits


def test_the_streams_of_one_connection_share_their_pause(scene):
    leases = Leases(SimpleNamespace(database=scene.leader.node, clock=scene.reactor))
    first, second, other = (
        leases.keep_alive(None, Caller(SESSION, connection=number))._quiet
        for number in (1, 1, 2)
    )
    assert first is second is not other


@pytest.mark.parametrize("metadata", [SESSION], indirect=True)
def test_a_stream_keeps_its_order(scene, metadata):
    scene.grant(10, 4)
    stream = scene.stream()
    scene.waits(stream)
    scene.run(3)
    for lease in (1, 2):
        stream.send(LeaseKeepAliveRequest(ID=lease))
    scene.run(0.05)
    assert [one.ID for one in scene.responses] == [1, 1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("members", [3, 7])
@pytest.mark.parametrize("metadata", [{}, REQUIRES_LEADER], indirect=True)
def test_a_loop_that_renews_what_is_due_keeps_a_short_lease(metadata, members):
    """The streams go to the members in turn, as a proxy distributes them."""
    scene = Scene(members)
    ttls = dict(enumerate([15] * 20 + [2], 1))
    machines = cycle(scene.cluster.machines.values())
    streams = {lease: scene.stream(machine=next(machines)) for lease in ttls}
    scene.grant(*ttls.values())
    timeline, due = scene.cluster.timeline, dict.fromkeys(ttls, 0)
    end = timeline.now + 30
    while timeline.now < end:
        for lease, stream in streams.items():
            if due[lease] <= timeline.now:
                scene.waits(stream, lease)
                due[lease] = timeline.now + ttls[lease] / 3
        scene.run(0.1)
    assert len(scene.leader.node.store.leases.by_id) == len(ttls)


@pytest.mark.parametrize("metadata", [SESSION], indirect=True)
def test_a_loop_that_renews_all_leases_in_each_round_keeps_a_short_one(scene, metadata):
    """Its streams look like those of sessions, and go to the members in turn."""
    ttls = [5] + [60] * 30
    machines = cycle(scene.cluster.machines.values())
    streams = [scene.stream(machine=next(machines)) for _ in ttls]
    scene.grant(*ttls)
    for _ in range(3):
        for lease, stream in enumerate(streams, 1):
            scene.waits(stream, lease)
        scene.run(1)
    assert len(scene.leader.node.store.leases.by_id) == len(ttls)


def test_the_waits_of_one_client_take_few_connections(scene):
    client = Client(
        scene.reactor, [f"http://{scene.leader.reactor.host}:{CLIENT_PORT}"]
    )
    before = len(scene.cluster.network.transports)
    for _ in range(40):
        Deferred.fromCoroutine(client.kept_lease(9).__aenter__())
        scene.run(0.008)
    scene.run(3.5)
    assert 8 <= (len(scene.cluster.network.transports) - before) / 2 <= 12
