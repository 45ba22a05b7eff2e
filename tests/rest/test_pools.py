"""The pools that clients share: their report, and their reserves, in every API."""

import json

import pytest
from twisted.internet.address import IPv4Address, UNIXAddress

from kvdb.common.shared_pool import SharedPool
from kvdb.etcd.messages import METHODS
from kvdb.etcd.transports.framing import frame
from kvdb.rest.context import RestSettings
from kvdb.store.commands import GrantLease
from kvdb.store.releases import NEWEST
from tests.http2.memory import Client, Response, Server, Wire
from tests.support.local_database import Conversation

SIZE = 8
GRPC = "application/grpc"


def grpc(name, /, **fields):
    body = frame(METHODS[name].request(**fields).SerializeToString())
    return "POST", f"/{name}", GRPC, body


WATCHES = {
    "events": ("GET", "/_/watch?key=/a", "text/plain", b""),
    "json": (
        "POST",
        "/v3/watch",
        "application/json",
        b'{"create_request": {"key": "YQ=="}}',
    ),
    "grpc": grpc("etcdserverpb.Watch/Watch", create_request={"key": b"a"}),
    "lock": grpc("v3lockpb.Lock/Lock", name=b"held"),
    "campaign": grpc("v3electionpb.Election/Campaign", name=b"held"),
    "observe": grpc("v3electionpb.Election/Observe", name=b"held"),
}


@pytest.fixture
def server():
    server = Server(None)
    server.database.write(NEWEST)
    server.database.watches.pool = SharedPool(SIZE)
    return server


def begin(client, method, path, kind, body):
    """Send a whole request on a new HTTP/2 stream."""
    number = client.h2.get_next_available_stream_id()
    head = [(":method", method), (":scheme", "http"), (":path", path)]
    client.h2.send_headers(number, [*head, (":authority", "n"), ("content-type", kind)])
    client.h2.send_data(number, body, end_stream=True)
    client.responses[number] = Response()
    client.exchange()
    client.server.clock.pump([0.001] * 5)
    client.exchange()


def get(server, path, peer=None):
    """Send a request on a new HTTP/1.1 connection, which stays open."""
    talk = Conversation(server.site, Wire(peerAddress=peer))
    talk.say(f"GET {path} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
    server.clock.pump([0.001] * 5)
    return talk


def status_of(talk):
    return int(talk.transport.value().split()[1])


def host(number):
    return IPv4Address("TCP", f"192.0.2.{number}", 1000)


def test_the_status_has_the_use_of_each_pool(server):
    server.database.write(GrantLease(1, 60))
    get(server, "/_/watch?key=/a")
    pools = json.loads(get(server, "/_/status").replies()[0].body)["pools"]
    assert pools["watches"] == {"used": 1, "limit": SIZE}
    assert pools["leases"] == {"used": 1, "limit": 500_000}
    assert pools["connections"] == {"used": 2, "limit": 16_384}
    assert pools["sort_memory"] == {"used": 0, "limit": 128 << 20}


@pytest.mark.parametrize("api", WATCHES)
def test_a_leak_of_watches_leaves_some_for_another_connection(server, api):
    watches = server.database.watches
    leaky, careful = Client(server).exchange(), Client(server).exchange()
    begin(leaky, *WATCHES["lock"])  # takes the lock, for which later calls wait
    for _ in range(SIZE + 2):
        begin(leaky, *WATCHES[api])
    assert len(watches) == SIZE
    begin(careful, *WATCHES[api])
    assert len(watches) == SIZE + 1
    leaky.hang_up()
    careful.hang_up()
    server.clock.pump([0.001] * 5)
    assert not len(watches) and not watches.by_client


@pytest.mark.parametrize("peer", [host(1), UNIXAddress(None)], ids=["tcp", "unix"])
def test_a_connection_for_each_watch_does_not_take_the_reserve(server, peer):
    statuses = [status_of(get(server, "/_/watch?key=/a", peer)) for _ in range(20)]
    assert statuses.count(200) == SIZE + 1
    assert status_of(get(server, "/_/watch?key=/a", host(2))) == 200
    holders = json.loads(get(server, "/_/top").replies()[0].body)["watch_holders"]
    assert [(one["address"], one["watches"]) for one in holders] == [
        (getattr(peer, "host", ""), SIZE + 1),
        ("192.0.2.2", 1),
    ]


def test_a_leak_of_connections_leaves_some_for_another_address():
    server = Server(None, RestSettings(max_connections=SIZE, reserved_connections=1))
    leaked = [get(server, "/_/watch?key=/a", host(1)) for _ in range(SIZE + 2)]
    assert [status_of(talk) for talk in leaked] == [200] * SIZE + [503] * 2
    careful = get(server, "/_/watch?key=/a", host(2))
    assert status_of(careful) == 200
    assert status_of(get(server, "/_/watch?key=/a", host(3))) == 503
    careful.hang_up()
    assert status_of(get(server, "/_/watch?key=/a", host(3))) == 200
