"""etcd's API on the members of a cluster in virtual time, without a transport."""

import os

from twisted.internet.defer import maybeDeferred

from kvdb.api.etcd.calls import Caller, call_unary
from kvdb.api.etcd.errors import error_of
from kvdb.api.etcd.messages import METHODS
from kvdb.api.etcd.server import make_services
from kvdb.api.rights.accounts import EnforcedAccounts
from kvdb.common.lanes import Turns
from kvdb.core.access.guard import Guard
from tests.api.etcd.calling import Stream
from tests.core.node.cluster import Cluster

BY_NAME = {
    name.rpartition("/")[2]: method
    for name, method in METHODS.items()
    if name.startswith("etcdserverpb.")
}


def parsed(method, message):
    return (
        method.response.FromString(message) if isinstance(message, bytes) else message
    )


class Client:
    """A client of one run of one member."""

    def __init__(self, cluster, node):
        self.cluster, self.node, self.caller = cluster, node, Caller({})
        guard = Guard(
            None, cluster.clock, maybeDeferred, os.urandom, revoked=lambda why: None
        )
        EnforcedAccounts(node, guard).start()
        self.services = make_services(node, cluster.clock, Turns(cluster.clock), guard)

    def log_in(self, user):
        token = self.call("Authenticate", name=user, password=user).token
        self.caller = Caller({"token": token})

    def begin(self, rpc, **fields):
        """A Deferred with the response of a unary call, or the text of its error."""
        method = BY_NAME[rpc]
        service = self.services[method.name]
        return call_unary(service, method.request(**fields), self.caller).addCallbacks(
            lambda response: parsed(method, response),
            lambda failure: error_of(failure).text.removeprefix("etcdserver: "),
        )

    def call(self, rpc, **fields):
        return self.cluster.result(self.begin(rpc, **fields))

    def put(self, key, value=b"", **fields):
        """Set a key, and return the revision."""
        return self.call("Put", key=key, value=value, **fields).header.revision

    def keys(self):
        found = self.call("Range", key=b"\0", range_end=b"\0")
        return {one.key: one.value for one in found.kvs}

    def stream(self, rpc):
        return Call(self, BY_NAME[rpc])

    def watch(self, **fields):
        """A stream with one watch, whose creation was confirmed."""
        stream = self.stream("Watch")
        stream.send(create_request=fields)
        self.cluster.until(lambda: stream.responses.sent)
        created = parsed(stream.method, stream.responses.sent.pop(0))
        assert created.created and not created.canceled, created
        return stream


class Call:
    """A streaming call."""

    def __init__(self, client, method):
        self.cluster, self.method, self.responses = client.cluster, method, Stream()
        self.requests = client.services[method.name](self.responses, client.caller)

    def send(self, **fields):
        self.requests.received(self.method.request(**fields))

    def receive(self):
        """The responses since the last call, after some time for the members."""
        self.cluster.run(0.2)
        sent, self.responses.sent = self.responses.sent, []
        return [parsed(self.method, one) for one in sent]

    def events(self):
        """The type, key and revision of each event of a watch since the last call."""
        return [
            (event.EventType.Name(event.type), event.kv.key, event.kv.mod_revision)
            for response in self.receive()
            for event in response.events
        ]


def single(**settings):
    """A client of a cluster with one member."""
    cluster = Cluster(1, **settings)
    return Client(cluster, cluster.leader())


def three(**settings):
    """A cluster of three, a client of its leader, and a client of a follower."""
    cluster = Cluster(3, snapshot_count=20, catch_up_entries=5, **settings)
    leader = cluster.leader()
    cluster.settle()
    follower = next(node for node in cluster.nodes() if node is not leader)
    return cluster, Client(cluster, leader), Client(cluster, follower)


def after_power_loss(client, *, flushed=False):
    """
    Cut the power of a client's member, start it again, and return a new client.

    @param flushed: whether to flush the store first, so that nothing is replayed.
    """
    machine = client.cluster.machines[client.node.raft.node_id]
    if flushed:
        machine.engines.current.flush()
    machine.crash()
    return Client(client.cluster, machine.start())


def catch_up_by_snapshot(leader, follower):
    """Write until an isolated follower needs a snapshot, and let it get one."""
    cluster, before = leader.cluster, leader.cluster.snapshots
    lacks = follower.node.log.last_index() + 1
    while leader.node.log.first_index() <= lacks + 1:
        leader.put(b"filler")
    cluster.cut.clear()
    cluster.settle()
    assert cluster.snapshots == before + 1
