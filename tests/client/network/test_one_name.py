"""One host name stands for all members, and perhaps for a stranger."""

import socket
import ssl
import threading
import time
from contextlib import ExitStack
from random import Random

import pytest

from kvdb.client import TLS, NotTrusted, Unavailable
from kvdb.client.network.exchange import NoResponse
from kvdb.client.network.hosts.address_order import AddressOrder
from kvdb.client.network.hosts.address_round import AddressRound
from tests.client.network.transports import connect, over_all_transports
from tests.client.network.web_server import Handler, Server
from tests.support.certificates import Authority
from tests.support.processes import PATIENCE

HOSTS = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]


class PostHandler(Handler):
    def do_POST(self):
        """Respond with what passes for a new lease, and for a result of etcd's API."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.values[self.path] = (
            b'{"header": {}, "id": "0000000000000001", "ttl": 10, "remaining": 10,'
            b' "keys": [], "count": 0}'
        )
        self.do_GET()


class Name:
    """Servers at one port of the `HOSTS`, which every name resolves to."""

    hosts = HOSTS

    def __init__(self, stack, directory):
        self.own = Authority(directory / "own")
        self.other = Authority(directory / "other")
        self.tls = TLS.from_files(self.own.path)
        self.port = 0
        self._stack = stack
        self.may_fail = threading.Event()  # lookups without `hosts` hang until then
        stack.callback(self.may_fail.set)

    def resolve(self, _, port, *__, **___):
        if not self.hosts:
            self.may_fail.wait(PATIENCE)
            raise socket.gaierror(socket.EAI_AGAIN, "no name server")
        return [
            (socket.AF_INET6, socket.SOCK_STREAM, 0, "", (host, port, 0, 0))
            if ":" in host
            else (socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))
            for host in self.hosts
        ]

    def serve(self, host, authority, trusted=None):
        """Serve with a certificate of `authority`, and return the puts."""
        server = self._stack.enter_context(Server((host, self.port), PostHandler))
        server.values, server.closed = {}, threading.Semaphore(0)
        self.port = server.server_port
        pair = authority.issue("db.test")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.cert, pair.key)
        if trusted is not None:
            context.load_verify_locations(trusted.path)
            context.verify_mode = ssl.CERT_REQUIRED
        server.socket = context.wrap_socket(
            server.socket, server_side=True, do_handshake_on_connect=False
        )
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        self._stack.callback(server.shutdown)
        return server.values

    def put(self, kind, **options):
        url = f"https://db.test:{self.port}"
        with connect(kind, url, tls=self.tls, **{"spread": False, **options}) as client:
            client.put("/k", "")


@pytest.fixture
def name(tmp_path, monkeypatch):
    with ExitStack() as stack:
        name = Name(stack, tmp_path)
        monkeypatch.setattr(socket, "getaddrinfo", name.resolve)
        yield name


@over_all_transports
def test_strangers_are_passed_over_and_get_no_request(kind, name):
    authorities = name.other, name.other, name.own
    puts = [name.serve(*pair) for pair in zip(HOSTS, authorities, strict=True)]
    name.put(kind)
    assert puts == [{}, {}, {"/k": b""}]


@over_all_transports
def test_addresses_that_refuse_the_clients_certificate_are_passed_over(kind, name):
    pair = name.own.issue()
    name.tls = TLS.from_files(name.own.path, pair.cert, pair.key)
    for host in HOSTS[:2]:
        name.serve(host, name.own, trusted=name.other)
    puts = name.serve(HOSTS[2], name.own, trusted=name.own)
    name.put(kind)
    assert puts == {"/k": b""}


@over_all_transports
def test_a_name_is_untrusted_if_all_of_its_addresses_are(kind, name):
    for host in HOSTS:
        name.serve(host, name.other)
    with pytest.raises(NotTrusted, match=r"\d: its certificate is not signed"):
        name.put(kind)


@over_all_transports
def test_a_stranger_beside_members_that_are_down_is_an_outage(kind, name):
    name.serve(HOSTS[1], name.other)
    with pytest.raises(Unavailable) as raised:
        name.put(kind, timeout=1)
    assert type(raised.value) is Unavailable


@over_all_transports
@pytest.mark.parametrize("hosts", [["::1", HOSTS[0]], [HOSTS[0], "::1"]])
def test_a_family_at_which_nothing_listens_does_not_count(kind, name, hosts):
    name.hosts = hosts
    name.serve(HOSTS[0], name.other)
    with pytest.raises(NotTrusted):
        name.put(kind)


@over_all_transports
@pytest.mark.parametrize("hangs", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_known_address_serves_while_the_name_server_is_down(kind, name, hangs):
    puts = name.serve(HOSTS[0], name.own)
    with connect(kind, f"https://db.test:{name.port}", tls=name.tls) as client:
        client.create_lease(10)  # which reserves the one connection
        name.hosts = []
        if not hangs:
            name.may_fail.set()
        client.put("/new", "")
    assert "/new" in puts


@pytest.mark.slow
@over_all_transports
@pytest.mark.parametrize("has_moved", [False, True])
def test_a_late_answer_ends_a_handshake_only_for_another_address(
    kind, name, has_moved, monkeypatch
):
    puts = [name.serve(host, name.own) for host in HOSTS[:2]]
    accepted, is_accepted, is_answered = [], threading.Event(), threading.Event()

    def resolve_late(*arguments, **options):
        is_accepted.wait(PATIENCE)
        is_answered.set()
        return name.resolve(*arguments, **options)

    def accept_slowly(server, request, _):
        accepted.append(server.server_address[0])
        is_accepted.set()
        is_answered.wait(PATIENCE)
        time.sleep(0.3)  # a slow handshake, during which the client sees the answer
        return True

    options = {"tls": name.tls, "spread": False, "attempt_timeout": PATIENCE}
    with connect(kind, f"https://db.test:{name.port}", **options) as client:
        client.create_lease(60)  # which reserves the one connection
        name.hosts = HOSTS[has_moved:2]
        monkeypatch.setattr(socket, "getaddrinfo", resolve_late)
        monkeypatch.setattr(Server, "verify_request", accept_slowly)
        client.put("/new", "")
    assert accepted == HOSTS[: 1 + has_moved]
    assert "/new" in puts[has_moved]


@over_all_transports
def test_a_request_that_cannot_be_repeated_passes_a_hung_address(kind, name):
    puts = name.serve(HOSTS[1], name.own)
    options = {"tls": name.tls, "spread": False, "attempt_timeout": 0.2}
    with (
        socket.create_server((HOSTS[0], name.port)),
        connect(kind, f"https://db.test:{name.port}", **options) as client,
    ):
        client.call_etcd("kv/put", {})
    assert "/v3/kv/put" in puts


def test_a_family_that_has_served_counts_while_it_is_down():
    order = AddressOrder()
    order.connected("10.0.0.1")
    addresses = AddressRound(order)
    addresses.connected(addresses.arrange(["::1", "10.0.0.1"])[0])
    addresses.go_on_after(NoResponse("not signed", False, hopeless=True), 0)
    assert addresses.arrange(["::1", "10.0.0.1"]) == ["10.0.0.1"]
    with pytest.raises(NoResponse, match=r"not signed.*refused") as raised:
        addresses.go_on_after(NoResponse("refused", False), 0)
    assert not raised.value.hopeless


@pytest.mark.slow
@over_all_transports
def test_clients_spread_over_the_addresses(kind, name):
    puts = [name.serve(host, name.own) for host in HOSTS]
    name.put(kind)
    assert list(map(len, puts)) == [1, 0, 0]
    for _ in range(60):
        name.put(kind, spread=True)
    assert all(puts)


def test_spreading_keeps_the_order_of_the_families_and_each_choice():
    found = ["::1", "::2", "10.0.0.1", "::3", "10.0.0.2"]
    orders = [AddressOrder(Random(seed).randbytes) for seed in range(30)]
    arranged = [order.arrange(found) for order in orders]
    assert {one[0] for one in arranged} == {"::1", "::2", "::3"}
    for order, one in zip(orders, arranged, strict=True):
        assert [":" in address for address in one] == [True, True, False, True, False]
        assert order.arrange(found) == one
