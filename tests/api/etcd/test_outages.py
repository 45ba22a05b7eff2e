"""Calls on a member that has lost its leader, with and without `hasleader`."""

import base64
import json

import pytest

from kvdb.api.etcd.messages import METHODS
from kvdb.core.store.commands import GrantLease, Put
from tests.api.etcd.streams import call
from tests.core.node.health.conditions import settled
from tests.core.node.served import KEY, Served, run_with_reports

REQUIRED = {"hasleader": "true"}
NO_LEADER = b"etcdserver: no leader"
AFTER_CHANGES = b"etcdserver: changes may have been made, and then: no leader"

WATCH = "etcdserverpb.Watch/Watch"
KEEP_ALIVE = "etcdserverpb.Lease/LeaseKeepAlive"
OBSERVE = "v3electionpb.Election/Observe"
WAITING = ["v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign"]


class Member:
    """A follower in a cluster with the key /k and the leases 1 and 2."""

    def __init__(self):
        self.cluster, leader, self.node, _ = settled()
        for lease in (1, 2):
            self.cluster.result(leader.write(GrantLease(lease, 600)))
        self.served = Served(self.cluster, self.node)

    def call(self, name, metadata, /, **fields):
        made = call(self.served.site.calls.begin, name, **metadata)
        return made.say(METHODS[name].request(**fields))

    def run(self, seconds):
        run_with_reports(self.cluster, seconds)

    def lose_the_majority(self, seconds):
        for node in self.cluster.nodes():
            self.cluster.isolate(node.raft.node_id)
        self.run(seconds)

    def recover(self):
        self.cluster.cut.clear()
        self.run(5)

    def put(self, value):
        self.cluster.put(self.node, b"/k", value)
        self.run(0.5)


@pytest.fixture
def member():
    return Member()


def values_of(watch):
    responses = map(METHODS[WATCH].response.FromString, watch.stream.messages())
    return [event.kv.value for one in responses for event in one.events]


def test_every_method_that_requires_a_leader_is_refused_at_once(member):
    member.lose_the_majority(2.5)
    ends = {name: member.call(name, REQUIRED).stream for name in METHODS}
    served = {name: one.text for name, one in ends.items() if one.status != 12}
    assert len(served) > 40 and set(served.values()) == {NO_LEADER}


@pytest.mark.parametrize("path", ["maintenance/status", "kv/put", "watch"])
def test_calls_in_json_that_require_a_leader_are_refused_too(member, path):
    member.lose_the_majority(2.5)
    before = member.cluster.clock.seconds()
    header = "Grpc-Metadata-hasleader: true\r\n"
    talk = member.served.begin("POST", f"/v3/{path}", b"{}", header)
    [reply] = talk.replies()
    assert reply.status == 503 and NO_LEADER in reply.body
    assert member.cluster.clock.seconds() - before < 0.1


def test_streams_that_require_a_leader_end_in_an_outage_only(member):
    streams = [
        member.call(WATCH, REQUIRED, create_request={"key": b"/k"}).stream,
        member.call(WATCH, REQUIRED).stream,  # without a watch
        member.call(KEEP_ALIVE, REQUIRED, ID=1).stream,
        member.call(OBSERVE, REQUIRED, name=b"e").stream,
    ]
    member.run(0.5)
    member.lose_the_majority(2.5)
    assert not any(stream.ended for stream in streams)
    member.run(3)
    assert {stream.text for stream in streams} == {NO_LEADER}
    assert not len(member.node.watches)


def test_a_renewal_in_flight_is_not_reported_as_refused(member):
    renewing = member.call(KEEP_ALIVE, REQUIRED, ID=1)
    member.run(0.5)
    member.lose_the_majority(1)
    renewing.say(METHODS[KEEP_ALIVE].request(ID=1))
    member.run(4.5)
    assert renewing.stream.text == AFTER_CHANGES


def test_a_proposed_write_is_not_reported_as_refused(member):
    """
    A call that requires a leader gets the error `no leader`, with no further text, only
    if the call has proposed no change.
    """
    put = member.call("etcdserverpb.KV/Put", REQUIRED, key=b"/k")
    member.cluster.clock.advance(0)  # it is sent to the leader
    member.lose_the_majority(0)
    member.run(member.node.settings.request_timeout + 1)
    assert put.stream.text == b"etcdserver: request timed out"


@pytest.mark.parametrize("name", WAITING)
def test_a_contender_waits_through_an_outage_unless_it_requires_a_leader(member, name):
    member.cluster.result(member.node.write(Put(b"e/holder", b"")))
    patient = member.call(name, {}, name=b"e", lease=1)
    member.run(0.5)
    impatient = member.call(name, REQUIRED, name=b"e", lease=2)
    member.run(0.5)
    member.lose_the_majority(12)
    assert impatient.stream.text == AFTER_CHANGES
    member.recover()
    assert not patient.stream.ended
    member.call("etcdserverpb.KV/DeleteRange", {}, key=b"e/holder")
    member.run(0.5)
    assert patient.stream.status == 0


@pytest.mark.slow
@pytest.mark.parametrize("created_after", [None, 0, 2.5, 8])
def test_a_watch_survives_an_outage(member, created_after):
    """
    Watches of etcd's API that do not require a leader stay open during an outage.  A
    watch that is created during an outage begins at the member's own revision, and its
    permission is checked against the member's local state.
    """
    if created_after is not None:
        member.lose_the_majority(created_after)
    watch = member.call(WATCH, {}, create_request={"key": b"/k"})
    member.run(0.5)
    member.lose_the_majority(12)
    assert len(watch.stream.messages()) == 1, "it is created without a leader"
    member.recover()
    member.put(b"after")
    assert values_of(watch) == [b"after"] and not watch.stream.ended


def test_in_an_outage_only_the_watches_of_the_http_api_end(member):
    body = json.dumps({"create_request": {"key": KEY}}).encode()
    in_json = member.served.begin("POST", "/v3/watch", body)
    own = member.served.begin("GET", "/_/watch?key=/k")
    observer = member.call(OBSERVE, {}, name=b"e")
    member.run(0.5)
    member.node.write(Put(b"/other", b"in flight")).addErrback(lambda _: None)
    member.lose_the_majority(12)
    assert b"knows no leader" in own.transport.value()
    member.recover()
    member.put(b"after")
    assert base64.b64encode(b"after") in in_json.transport.value()
    assert not observer.stream.ended
