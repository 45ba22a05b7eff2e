"""
The amount of work of a write and a read, counted rather than timed, as times are
unreliable on shared machines.

A test fails if its count has grown by more than `GROWTH` since it was recorded here.
Record the new count after an improvement, and a higher one only for a known reason.
"""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from types import FrameType, SimpleNamespace
from typing import Any

from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.etcd.messages import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvdb.api.etcd.transports.framing import frame
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.core.node.node import Node
from kvdb.core.raft.messages import Message, MessageType
from kvdb.core.store.commands import Put
from simulation.filesystem import SimulatedFile
from tests.api.http2.memory import REQUEST, Client, Response
from tests.core.node import cluster as cluster_module
from tests.core.node.cluster import Cluster

BATCH = 64

GROWTH = 0.05


class Clients:
    """Connections to one node."""

    def __init__(self, cluster: Cluster, node: Node) -> None:
        site = make_site(node, cluster.clock, RestSettings())
        self.cluster = cluster
        self.connections: list[tuple[Any, StringTransport]] = []
        for _ in range(BATCH):
            channel, transport = site.buildProtocol(None), StringTransport()
            channel.makeConnection(transport)
            self.connections.append((channel, transport))

    def ask(self, count: int, request: Callable[[int], bytes]) -> None:
        """Send so many requests at the same time, and wait for all responses."""
        asking = self.connections[:count]
        for number, (channel, transport) in enumerate(asking):
            transport.clear()
            channel.dataReceived(request(number))
        self.cluster.until(lambda: all(t.value() for _, t in asking))
        self.cluster.run(0.01)  # the followers apply it
        for _, transport in asking:
            assert transport.value().startswith(b"HTTP/1.1 20"), transport.value()


def put(number: int) -> bytes:
    head = b"PUT /key/%d HTTP/1.1\r\nHost: n\r\nContent-Length: 64\r\n\r\n" % number
    return head + bytes(64)


def get(number: int) -> bytes:
    return b"GET /key/%d HTTP/1.1\r\nHost: n\r\n\r\n" % number


def stale(number: int) -> bytes:
    return b"GET /key/%d?consistency=stale HTTP/1.1\r\nHost: n\r\n\r\n" % number


Call = tuple[str, Any]
"""A method of `etcdserverpb`, and its request."""


class GrpcClient:
    """One connection with many calls."""

    def __init__(self, cluster: Cluster, node: Node) -> None:
        site = make_site(node, cluster.clock, RestSettings())
        self.cluster = cluster
        server: Any = SimpleNamespace(site=site, clock=cluster.clock)
        self.client = Client(server).exchange()

    def ask(self, count: int, request: Callable[[int], Call]) -> None:
        """Send so many requests at the same time, and wait for all responses."""
        client = self.client
        responses = []
        for number in range(count):
            method, message = request(number)
            headers = {**dict(REQUEST), b":path": b"/etcdserverpb." + method.encode()}
            headers |= {b"content-type": b"application/grpc", b"grpc-timeout": b"5S"}
            stream = client.h2.get_next_available_stream_id()
            client.h2.send_headers(stream, headers.items())
            data = frame(message.SerializeToString())
            client.h2.send_data(stream, data, end_stream=True)
            responses.append(client.responses.setdefault(stream, Response()))
        client.send(client.h2.data_to_send())

        def all_ended() -> bool:
            client.hear(client.wire.value())
            client.wire.clear()
            return all(response.ended for response in responses)

        self.cluster.until(all_ended)
        self.cluster.run(0.01)
        for response in responses:
            assert (b"grpc-status", b"0") in response.trailers, response


def key_of(number: int) -> bytes:
    return b"/key/%d" % number


def grpc_put(number: int) -> Call:
    return "KV/Put", PutRequest(key=key_of(number), value=bytes(64))


def grpc_get(number: int) -> Call:
    return "KV/Range", RangeRequest(key=key_of(number))


def grpc_txn(number: int) -> Call:
    """Replaces a key if it exists, and reads it otherwise."""
    key = key_of(number)
    exists = Compare(key=key, target=Compare.VERSION, result=Compare.GREATER, version=0)
    put = RequestOp(request_put=PutRequest(key=key, value=bytes(64)))
    get = RequestOp(request_range=RangeRequest(key=key))
    return "KV/Txn", TxnRequest(compare=[exists], success=[put], failure=[get])


def grpc_lock(_: int) -> Call:
    """Takes a lock as etcd's clients do: adds a key, and reads the oldest key."""
    key = b"/lock/7"
    is_new = Compare(key=key, target=Compare.CREATE, create_revision=0)
    put = RequestOp(request_put=PutRequest(key=key, lease=7))
    get = RequestOp(request_range=RangeRequest(key=key))
    oldest = RangeRequest(
        key=b"/lock/",
        range_end=b"/lock0",
        limit=1,
        sort_order=RangeRequest.ASCEND,
        sort_target=RangeRequest.CREATE,
    )
    owner = RequestOp(request_range=oldest)
    request = TxnRequest(compare=[is_new], success=[put, owner], failure=[get, owner])
    return "KV/Txn", request


def grpc_several_puts(_: int) -> Call:
    is_absent = Compare(key=b"/absent", target=Compare.VERSION, version=0)
    puts = [RequestOp(request_put=grpc_put(number)[1]) for number in range(3)]
    return "KV/Txn", TxnRequest(compare=[is_absent], success=puts)


LONE_WRITES: dict[str, Callable[[int], Call]] = {
    "put": grpc_put,
    "update": grpc_txn,
    "several puts": grpc_several_puts,
    "grant": lambda _: ("Lease/LeaseGrant", LeaseGrantRequest(ID=7, TTL=60)),
    "lock": grpc_lock,
    "unlock": lambda _: ("KV/DeleteRange", DeleteRangeRequest(key=b"/lock/7")),
    "put with a lease": lambda _: ("KV/Put", PutRequest(key=b"/service", lease=7)),
    "revoke": lambda _: ("Lease/LeaseRevoke", LeaseRevokeRequest(ID=7)),
}
"""The writes of a program that has one call in flight, in an order that succeeds."""


class Work(SynchronousTestCase):
    """Of three members together."""

    def setUp(self) -> None:
        self.cluster = Cluster(3)
        self.clients = Clients(self.cluster, self.cluster.leader())
        self.grpc = GrpcClient(self.cluster, self.cluster.leader())
        for _ in range(3):
            self.clients.ask(BATCH, put)
        self.cluster.run(0.5)

    def calls(
        self, count: int, request: Callable[[int], Any], client: Any = None
    ) -> float:
        """
        Function calls per request, for so many concurrent requests, without those of
        the test's own network and disk.
        """
        found: Counter[str] = Counter()

        def note(frame: FrameType, event: str, argument: object) -> None:
            if event in ("call", "c_call"):
                found[frame.f_globals.get("__name__", "")] += 1

        sys.setprofile(note)
        try:
            (client or self.clients).ask(count, request)
        finally:
            sys.setprofile(None)
        ours = (n for name, n in found.items() if name.startswith("kvdb."))
        theirs = sum(n for name, n in found.items() if "simulation" in name)
        return (sum(ours) - theirs) / count

    def assert_not_grown(self, calls: float, recorded: float) -> None:
        self.assertLessEqual(calls, recorded * (1 + GROWTH))

    def test_concurrent_writes(self) -> None:
        self.assert_not_grown(self.calls(BATCH, put), 211)

    def test_single_write(self) -> None:
        self.assert_not_grown(self.calls(1, put), 1415)

    def test_concurrent_reads(self) -> None:
        self.assert_not_grown(self.calls(BATCH, get), 71)

    def test_a_stale_read(self) -> None:
        self.assert_not_grown(self.calls(BATCH, stale), 78)

    def test_concurrent_grpc_writes(self) -> None:
        self.assert_not_grown(self.calls(BATCH, grpc_put, self.grpc), 245)

    def test_concurrent_grpc_reads(self) -> None:
        self.assert_not_grown(self.calls(BATCH, grpc_get, self.grpc), 126)

    def test_concurrent_grpc_transactions(self) -> None:
        self.assert_not_grown(self.calls(BATCH, grpc_txn, self.grpc), 262)

    def test_single_transaction(self) -> None:
        self.assert_not_grown(self.calls(1, grpc_txn, self.grpc), 1537)

    def test_single_lock(self) -> None:
        self.grpc.ask(1, LONE_WRITES["grant"])
        self.assert_not_grown(self.calls(1, grpc_lock, self.grpc), 2109)
        self.assert_not_grown(self.calls(1, LONE_WRITES["unlock"], self.grpc), 1641)

    def test_a_lone_write_takes_one_round_between_the_members(self) -> None:
        sent: Counter[str] = Counter()
        real_send = cluster_module.Wire.send

        def send(wire: Any, to: int, messages: Sequence[Message]) -> None:
            for message in messages:
                is_beat = message.type in (
                    MessageType.HEARTBEAT,
                    MessageType.HEARTBEAT_RESP,
                )
                # A heartbeat with a context belongs to a read barrier.
                if message.context or not is_beat:
                    sent[message.type.name] += 1
            real_send(wire, to, messages)

        self.patch(cluster_module.Wire, "send", send)
        for node in self.cluster.nodes():
            client = GrpcClient(self.cluster, node)
            forwards = 0 if node is self.cluster.leader() else 1
            for name, request in LONE_WRITES.items():
                sent.clear()
                client.ask(1, request)
                # For each follower: the entry, its response, and the commit index.
                self.assertEqual(sent, Counter(APP=4, APP_RESP=2, PROP=forwards), name)

    def test_a_deletion_of_a_missing_key_has_the_revision_of_its_moment(self) -> None:
        client, store = self.grpc.client, self.cluster.leader().store
        before = store.revision
        deletion = "KV/DeleteRange", DeleteRangeRequest(key=b"/new")
        calls = [deletion, ("KV/Put", PutRequest(key=b"/new")), deletion]
        self.grpc.ask(3, calls.__getitem__)
        first, _, last = (one.body[5:] for one in list(client.responses.values())[-3:])
        found = map(DeleteRangeResponse.FromString, (first, last))
        self.assertEqual(
            [(one.deleted, one.header.revision) for one in found],
            [(0, before), (1, before + 2)],
        )

    def test_each_key_of_a_page(self) -> None:
        def page(keys: int) -> float:
            request = RangeRequest(key=b"/page/", range_end=b"/page/%03d" % keys)
            return self.calls(1, lambda _: ("KV/Range", request), self.grpc)

        for number in range(500):
            self.cluster.leader().write(Put(b"/page/%03d" % number, bytes(64)))
        self.cluster.run(0.5)
        self.assert_not_grown(page(500) / 500, 17.3)  # also fills the tables of numbers
        self.assert_not_grown(page(500) / 500, 9.75)  # fills the cache of blocks
        self.assert_not_grown(page(500) / 500, 2.36)

    def test_requests_leave_nothing_to_the_garbage_collector(self) -> None:
        # Which takes a fifth of the time of gRPC's writes if they are in a cycle.
        clients: list[tuple[Any, Any]] = [
            (self.clients, put),
            (self.clients, get),
            (self.grpc, grpc_put),
            (self.grpc, grpc_get),
            (self.grpc, grpc_txn),
        ]
        for client, request in clients:
            gc.collect()
            gc.disable()
            self.addCleanup(gc.enable)
            client.ask(BATCH, request)
            self.assertLess(gc.collect(), 2 * BATCH, request.__name__)

    def test_a_batch_takes_one_write_one_sync_and_one_frame(self) -> None:
        done: Counter[str] = Counter()

        def counted(where: Any, name: str) -> None:
            before = getattr(where, name)

            def count(*args: Any, **kwargs: Any) -> Any:
                done[name] += 1
                return before(*args, **kwargs)

            self.patch(where, name, count)

        counted(SimulatedFile, "write")
        counted(SimulatedFile, "sync_later")
        counted(cluster_module.Wire, "_deliver")
        self.clients.ask(BATCH, put)
        # An append and its response for each follower, and the update of the commit
        # index.
        self.assertEqual(done, {"write": 3, "sync_later": 3, "_deliver": 6})
