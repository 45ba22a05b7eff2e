"""The plain calls of the blocking and asyncio clients, over real sockets."""

import asyncio
import datetime
import ipaddress
import os
import pickle
import signal
import socket
import ssl
import subprocess
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import attrs
import pytest
import uvloop
from cryptography import x509

from kvdb.client import TLS, NotTrusted, Unavailable, Value, aio, sync
from kvdb.client.network.calls import MAX_REQUESTS
from tests.support.identities import LONG_AGO, identity
from tests.support.processes import PATIENCE, until

PATIENT = {"timeout": PATIENCE, "attempt_timeout": PATIENCE}


class Handler(BaseHTTPRequestHandler):
    """Serves the value that was last put, or else the key, at the port's revision."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        value = self.server.values.get(self.path, self.path.encode())
        self.send_response(200)
        self.send_header("ETag", f'"{self.client_address[1]}"')
        self.send_header("Content-Length", str(len(value)))
        self.end_headers()
        self.wfile.write(value)

    def do_PUT(self):
        size = int(self.headers["Content-Length"])
        self.server.values[self.path] = self.rfile.read(size)
        self.do_GET()

    def handle(self):
        with suppress(OSError):
            super().handle()
        self.server.closed.release()

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


@contextmanager
def serving(context=None):
    with Server(("127.0.0.1", 0), Handler) as server:
        server.values, server.closed = {}, threading.Semaphore(0)
        server.url = f"127.0.0.1:{server.server_port}"
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def server():
    with serving() as server:
        yield server


@pytest.fixture
def hung():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE)
        yield listener


def url_of(listener):
    return f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.slow
def test_a_program_with_plain_calls_does_not_import_twisted(server):
    program = f"""
import asyncio, sys, threading
from kvdb.client import NotFound, TLS, aio, sync, txn
with sync.Client(["{server.url}", "127.0.0.1:1"]) as client:
    client.put("/k", client.get("/k").value)
asyncio.run(aio.Client("{server.url}").get("/k"))
sync.Client("{server.url}", tls=TLS())
assert not {{"twisted", "OpenSSL", "cryptography"}} & set(sys.modules)
assert threading.active_count() == 1
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)


def test_each_thread_gets_its_own_response(server):
    keys = [f"/k{number}" for number in range(100)]
    with sync.Client(server.url, **PATIENT) as client, ThreadPoolExecutor(8) as threads:
        assert [one.value.decode() for one in threads.map(client.get, keys)] == keys


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_tasks_wait_for_slots_and_cancelled_ones_lose_none(server, loop):
    keys = [f"/k{number}" for number in range(2 * MAX_REQUESTS)]

    async def story():
        async with aio.Client(server.url, **PATIENT) as client:
            tasks = [asyncio.ensure_future(client.get(key)) for key in keys]
            await asyncio.sleep(0)
            for task in tasks[1::2]:
                task.cancel()
            found = await asyncio.gather(*tasks[::2])
            assert [one.value.decode() for one in found] == keys[::2]
            assert client._idle._calls._slots._free == MAX_REQUESTS

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(story())


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_its_parent_s_connection_alone(server):
    with sync.Client(server.url, **PATIENT) as client:
        port = client.get("/k").revision
        if (child := os.fork()) == 0:
            try:
                os._exit(int(client.get("/k").revision == port))
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert client.get("/k").revision == port


def test_event_loops_in_a_row_leave_no_connections_behind(server):
    client = aio.Client(server.url, **PATIENT)
    assert len({asyncio.run(client.get("/k")).revision for _ in range(3)}) == 1

    async def recipe():
        return await client.counter("/n").get()

    server.values["/n"] = b"5"
    assert asyncio.run(recipe()) == 5
    asyncio.run(client.close())
    assert server.closed.acquire(timeout=PATIENCE)
    assert not server.closed.acquire(blocking=False), "all calls had one connection"


def test_a_task_with_a_short_limit_leaves_a_hung_member(server, hung):
    async def story():
        urls = [url_of(hung), server.url]
        async with aio.Client(urls, spread=False, **PATIENT) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.get("/k"), 0.02)
            assert (await client.get("/k")).value == b"/k"

    asyncio.run(story())


def test_an_interrupted_call_closes_its_connection_and_leaves_the_member(server, hung):
    def is_waiting():
        frame = sys._current_frames()[threading.main_thread().ident]
        names = [one.f_code.co_name for one, _ in traceback.walk_stack(frame)]
        return "_attempt" in names and names[names.index("_attempt") - 1] == "wait"

    def interrupt():
        with hung.accept()[0] as connection:
            connection.recv(1000)
            # An interrupt while the request is being sent says nothing of the member.
            until(is_waiting, "the call waits for its response")
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR2)
            return connection.recv(1000)

    before = signal.signal(signal.SIGUSR2, signal.default_int_handler)
    client = sync.Client([url_of(hung), server.url], spread=False, **PATIENT)
    try:
        with client, ThreadPoolExecutor(1) as threads:
            rest = threads.submit(interrupt)
            with pytest.raises(KeyboardInterrupt):
                client.get("/k")
            assert rest.result() == b""
            assert client.get("/k").value == b"/k"
    finally:
        signal.signal(signal.SIGUSR2, before)


def test_recipes_avoid_the_member_that_plain_calls_have_left(server):
    server.values["/n"] = b"5"
    with sync.Client(["127.0.0.1:1", server.url], spread=False) as client:
        client.get("/k")
        assert client._session()[0]._calls.endpoints.current == client.endpoints[1]
        assert client.counter("/n").get() == 5


def test_a_value_behaves_like_the_other_results():
    value = Value(b"v", 2)
    assert attrs.asdict(value) == {"value": b"v", "revision": 2}
    assert attrs.evolve(value, revision=3) == Value(b"v", 3) != value
    assert {pickle.loads(pickle.dumps(value))} == {value}
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        value.revision = 3


# TLS.

LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))


@pytest.fixture(scope="module")
def authority():
    return identity("authority.test")


def serving_tls(directory, own, trusted=None):
    (directory / "own").write_bytes(own.cert + own.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "own")
    if trusted is not None:
        context.load_verify_locations(cadata=trusted.cert.decode())
        context.verify_mode = ssl.CERT_REQUIRED
    return serving(context)


def test_large_values_with_a_client_certificate(authority, tmp_path):
    mine, value = identity("me.test", authority), os.urandom(4 << 20)
    own = identity("localhost", authority, LOOPBACK)
    tls = TLS(cacert=authority.cert, cert=mine.cert, key=mine.key)
    with serving_tls(tmp_path, own, authority) as server:
        with sync.Client(server.url, tls=tls, **PATIENT) as client:
            assert client.put("/k", value) == client.get("/k").revision
        named = aio.Client(f"localhost:{server.server_port}", tls=tls, **PATIENT)
        assert asyncio.run(named.get("/k")).value == value
        without = sync.Client(server.url, tls=TLS(cacert=authority.cert), **PATIENT)
        with pytest.raises(Unavailable, match=r"TLS failed|connection"):
            without.status(server.url)


@pytest.mark.parametrize(
    ("more", "why"),
    [
        ({}, "is for another host name: elsewhere.test"),
        ({"is_named": False}, "is for another host name: (none)"),
        ({"ends": LONG_AGO + datetime.timedelta(1)}, "has expired"),
    ],
)
def test_nothing_is_sent_to_an_untrusted_member(authority, tmp_path, more, why):
    with serving_tls(tmp_path, identity("elsewhere.test", authority, **more)) as server:
        url = f"https://{server.url}"
        for cacert, said in (
            (authority.cert, why),
            (identity("another.test").cert, "is not signed by a trusted CA"),
        ):
            with pytest.raises(NotTrusted) as caught:
                sync.Client(url, tls=TLS(cacert=cacert), **PATIENT).put("/k", "secret")
            assert str(caught.value) == f"{url}: its certificate {said}"
        assert not server.values


def test_a_wildcard_and_a_changed_ca_file(authority, tmp_path, monkeypatch):
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 0))]
    (tmp_path / "ca").write_bytes(identity("old.test").cert)
    tls = TLS.from_files(tmp_path / "ca")
    with serving_tls(tmp_path, identity("*.db.kvdb.test", authority)) as server:
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        client = sync.Client(f"a.db.kvdb.test:{server.server_port}", tls=tls, **PATIENT)
        with pytest.raises(NotTrusted):
            client.get("/k")
        (tmp_path / "ca").write_bytes(authority.cert)
        assert client.get("/k").value == b"/k"
