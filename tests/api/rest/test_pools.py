"""The pools that clients share: their report, and their reserves, in every API."""

import json

import pytest
from twisted.internet.address import IPv4Address, UNIXAddress

from kvdb.api.etcd.messages import METHODS
from kvdb.api.etcd.transports.framing import frame
from kvdb.api.rest.context import RestSettings
from kvdb.common.shared_pool import SharedPool
from kvdb.core.store.commands import GrantLease
from kvdb.core.store.releases import NEWEST
from tests.api.http2.memory import Client, Response, Server, Wire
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


def send(server, method, path, body=b"", peer=None, talk=None):
    """Send a request on `talk` or on a new HTTP/1.1 connection, which stays open."""
    talk = talk or Conversation(server.site, Wire(peerAddress=peer))
    talk.transport.clear()
    head = f"{method} {path} HTTP/1.1\r\nHost: n\r\nContent-Length: {len(body)}\r\n\r\n"
    talk.say(head.encode() + body)
    server.clock.pump([0.001] * 5)
    return talk


def get(server, path, peer=None):
    return send(server, "GET", path, peer=peer)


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
    """
    A client that leaks watches does not keep others from watching: a reserve serves the
    connections that hold few, and one address gets at most a quarter of it.
    """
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
    for refused in leaked[SIZE:]:
        refused.hang_up()
    careful = get(server, "/_/watch?key=/a", host(2))
    assert status_of(careful) == 200
    assert status_of(get(server, "/_/watch?key=/a", host(3))) == 503
    careful.hang_up()
    assert status_of(get(server, "/_/watch?key=/a", host(3))) == 200


def leak(server, count, peer):
    """Try to open `count` watches over HTTP/1.1, and return those that are served."""
    served = []
    for _ in range(count):
        talk = get(server, "/_/watch?key=/a", peer)
        if status_of(talk) == 200:
            served.append(talk)
        else:
            assert talk.transport.disconnecting
            assert b"--max-connections" in talk.transport.value()
            talk.hang_up()
    return served


@pytest.mark.parametrize("peer", [host(1), UNIXAddress(None)], ids=["tcp", "unix"])
@pytest.mark.parametrize(
    ("reserve", "watches", "others"), [(8, 16, 2), (0, 14, 2)], ids=["room", "no-room"]
)
def test_a_leak_of_watches_leaves_connections_for_its_own_address(
    peer, reserve, watches, others
):
    settings = RestSettings(max_connections=16, reserved_connections=reserve)
    server = Server(None, settings)
    leaked = leak(server, 30, peer)
    assert len(leaked) == watches
    careful = [send(server, "PUT", "/b", b"v", peer) for _ in range(others + 1)]
    assert [status_of(talk) for talk in careful] == [204] * others + [503]
    leaked[0].hang_up()
    assert status_of(send(server, "GET", "/_/watch?key=/a", talk=careful[0])) == 200


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/v3/watch", 503),
        ("/v3beta/lock/lock", 503),
        ("/v3/election/campaign", 503),
        ("/v3/election/observe", 503),
        ("/v3/lease/leases", 200),
        ("/v3/nothing", 404),
    ],
)
def test_the_last_connections_refuse_only_calls_that_wait(path, status):
    server = Server(None, RestSettings(max_connections=SIZE, reserved_connections=4))
    leak(server, SIZE, host(1))
    assert status_of(send(server, "POST", path, b"{}", host(1))) == status


def test_the_last_connections_serve_watches_over_http2():
    server = Server(None, RestSettings(max_connections=SIZE, reserved_connections=4))
    leak(server, SIZE, None)
    careful = Client(server).exchange()
    begin(careful, *WATCHES["events"])
    begin(careful, *WATCHES["grpc"])
    assert len(server.database.watches) == SIZE + 2
