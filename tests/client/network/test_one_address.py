"""Every client leaves a bad member that shares its endpoint with good ones."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred

from kvdb.client import NoSpace, sync
from kvdb.client.client import ATTEMPT_TIMEOUT
from kvdb.client.network.blocking import run
from kvdb.client.network.calls import NO_SPACE_ATTEMPTS, Calls
from kvdb.client.network.exchange import HTTPRequest
from kvdb.client.network.hosts.address_order import AddressOrder
from kvdb.client.network.on_reactor import ReactorTransport
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.settings import Clock
from kvdb.tools.cli.runtime.command_client import CommandClient
from tests.client.network.transports import connect, over_all_transports
from tests.support.processes import PATIENCE


class Handler(BaseHTTPRequestHandler):
    """Responds with the status that the server chooses for this connection."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        self.send_response(self.server.status(self.number))
        self.send_header("ETag", '"7"')
        self.send_header("Content-Length", "0")
        self.end_headers()

    def handle(self):
        self.number = len(self.server.connections)
        self.server.connections.append(self.number)
        with suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass


@contextmanager
def serving(status):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.status, server.connections = status, []
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


def put(kind, url, times=1, **more):
    """Put a key so many times with one client of a `kind`; return the revisions."""
    with connect(kind, url, **more) as client:
        return [client.put("/k", "") for _ in range(times)]


@pytest.mark.parametrize("status", [503, 507])
@over_all_transports
def test_a_connection_that_has_refused_is_not_used_again(kind, status):
    with serving(lambda number: status if number < 2 else 204) as server:
        assert put(kind, f"127.0.0.1:{server.server_port}", 3) == [7, 7, 7]
    assert len(server.connections) == 3


@over_all_transports
def test_no_space_is_raised_after_a_few_connections(kind):
    with serving(lambda _: 507) as server, pytest.raises(NoSpace):
        put(kind, f"127.0.0.1:{server.server_port}")
    assert len(server.connections) == NO_SPACE_ATTEMPTS


def test_one_refusal_closes_all_idle_connections():
    together, refusals = threading.Barrier(4), []

    def status(number):
        if not together.broken:
            together.wait(PATIENCE)
        elif number < 4:
            refusals.append(number)
            return 503
        return 204

    with (
        serving(status) as server,
        sync.Client(f"127.0.0.1:{server.server_port}", attempt_timeout=PATIENCE) as one,
        ThreadPoolExecutor(4) as threads,
    ):
        assert list(threads.map(lambda _: one.put("/k", ""), range(4))) == [7] * 4
        together.abort()
        assert one.put("/k", "") == 7
    assert len(refusals) == 1


@pytest.mark.parametrize("kind", ["treq", "sockets"])
@pytest_twisted.ensureDeferred
async def test_a_connection_whose_response_comes_late_is_kept(kind):
    if kind == "treq":
        transport = HTTPTransport.over_sockets(reactor, {}, None)
    else:
        transport = ReactorTransport(reactor, {})
    request, arrived, go_on = HTTPRequest("PUT", "/k"), Deferred(), threading.Event()

    def status(_):
        if not go_on.is_set():
            reactor.callFromThread(arrived.callback, None)
        go_on.wait(PATIENCE)
        return 204

    with serving(status) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        busy = Deferred.fromCoroutine(transport.ask(url, request, PATIENCE))
        await arrived
        transport.leave(url, 0)
        go_on.set()
        assert (await busy).status == 204
        for _ in range(2):
            await transport.ask(url, request, PATIENCE)
        await transport.close()
    assert len(server.connections) == 1


def test_a_retry_takes_no_connection_that_another_call_has_left(monkeypatch):
    """Reads succeed at a full disk, and would hand their connections to the writes."""
    statuses, used = iter([507, 204, 204]), []

    def status(number):
        used.append(number)
        return next(statuses)

    def pause(*_):
        client.put("/other", "")
        return 0

    monkeypatch.setattr(Calls, "_pause_seconds", pause)
    with (
        serving(status) as server,
        sync.Client(f"127.0.0.1:{server.server_port}") as client,
    ):
        assert client.put("/k", "") == 7
    assert used == [0, 1, 2]


def resolve_to_two_addresses(monkeypatch):
    def addresses(_, port, *__, **___):
        hosts = ("127.0.0.2", "127.0.0.1")
        return [
            (socket.AF_INET, socket.SOCK_STREAM, 0, "", (one, port)) for one in hosts
        ]

    monkeypatch.setattr(socket, "getaddrinfo", addresses)


@pytest.mark.slow
@over_all_transports
def test_an_address_that_hangs_is_left(kind, monkeypatch):
    resolve_to_two_addresses(monkeypatch)
    with ExitStack() as stack:
        port = stack.enter_context(serving(lambda _: 204)).server_port
        stack.enter_context(socket.create_server(("127.0.0.2", port)))
        url = f"members.test:{port}"
        assert put(kind, url, 2, attempt_timeout=0.2) == [7, 7]


@over_all_transports
def test_an_address_that_refuses_is_passed_over(kind, monkeypatch):
    resolve_to_two_addresses(monkeypatch)
    with serving(lambda _: 204) as server:
        assert put(kind, f"members.test:{server.server_port}") == [7]


@pytest.mark.slow
def test_a_command_with_a_short_timeout_leaves_an_address_that_hangs(monkeypatch):
    resolve_to_two_addresses(monkeypatch)
    with serving(lambda _: 204) as server:
        port = server.server_port
        client = CommandClient(Clock(), f"members.test:{port}", timeout=ATTEMPT_TIMEOUT)
        with socket.create_server(("127.0.0.2", port)):
            assert run(client.put("/k", "")) == 7
        run(client.close())


def test_requests_that_fail_together_leave_only_their_address():
    order = AddressOrder()
    order.connected("a")
    order.failed(begun=1, now=4)
    assert order.arrange("abc") == ["b", "c", "a"]
    order.connected("b")
    order.failed(begun=2, now=5)
    assert order.arrange("abc") == ["b", "c", "a"]
    order.failed(begun=6, now=7)
    assert order.arrange("abc") == ["c", "a", "b"]
