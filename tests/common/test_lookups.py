"""Name lookups, with a `getaddrinfo` that hangs for some names."""

from __future__ import annotations

import queue
import signal
import socket
import subprocess
import sys
import threading
from unittest.mock import Mock, call

import pytest
from twisted.internet._resolver import GAIResolver
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.error import DNSLookupError
from twisted.web.client import URI

from kvdb.client.network.connecting import EndpointFactory
from kvdb.common import lookups as module
from kvdb.common.lookups import (
    MAX_LOOKUPS,
    MAX_REPEATS,
    Lookups,
    TooManyLookups,
)
from kvdb.common.resolver import Resolver
from tests.support.processes import PATIENCE, free_ports, until


class NameServer:
    """Answers for names that begin with `silent` only once `answers` is set."""

    def __init__(self):
        self.asked = []
        self.answers = threading.Event()

    def getaddrinfo(self, host, port, **_):
        self.asked.append(host)
        if host.startswith("silent"):
            self.answers.wait()
        if host == "unknown":
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [
            (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("::1", port, 0, 0)),
            (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port)),
        ]


@pytest.fixture
def server(monkeypatch):
    made = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", made.getaddrinfo)
    yield made
    made.answers.set()


@pytest.fixture
def queries(monkeypatch):
    """A queue that gets, for each lookup, a function that ends it with an outcome."""
    made, all_answers = queue.SimpleQueue(), []

    def getaddrinfo(*_, **__):
        all_answers.append(answers := queue.SimpleQueue())
        made.put(answers.put)
        if isinstance(outcome := answers.get(), Exception):
            raise outcome
        return outcome

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield made
    for answers in all_answers:
        answers.put([])


@pytest.fixture
def clock(monkeypatch):
    """The time of the lookups, which stands still until a test calls `tick`."""
    made = Mock(return_value=0)

    def tick():
        made.return_value += 1

    made.tick = tick
    monkeypatch.setattr(module, "now", made)
    monkeypatch.setattr(module, "REPEAT_SECONDS", 0.05)
    return made


FOUND = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]
FAILED = socket.gaierror(socket.EAI_AGAIN, "no answer")


@pytest.mark.parametrize("winner", [0, -1], ids=["all are slow", "the name returns"])
def test_a_waiting_caller_gets_the_first_addresses_found(queries, clock, winner):
    lookups, outcomes = Lookups(), queue.SimpleQueue()
    lookups.start("name", 0, outcomes.put)
    ends = [queries.get(timeout=PATIENCE)]
    for _ in range(3):
        with lookups._lock:  # the newest lookup has then recorded its start
            clock.tick()
        ends.append(queries.get(timeout=PATIENCE))
    ends[1](FAILED)
    ends[winner](FOUND)
    assert outcomes.get(timeout=PATIENCE) == FOUND


def test_a_new_caller_is_not_bound_to_an_old_lookup(queries, clock):
    lookups, early, late = Lookups(), queue.SimpleQueue(), queue.SimpleQueue()
    lookups.start("name", 0, early.put)
    end_old = queries.get(timeout=PATIENCE)
    clock.tick()
    lookups.start("name", 0, late.put)
    end_old(FAILED)
    assert early.get(timeout=PATIENCE) is FAILED
    queries.get(timeout=PATIENCE)(FOUND)
    assert late.get(timeout=PATIENCE) == FOUND


def test_repeats_are_bounded_and_dead_names_leave_some_for_others(server, clock):
    before, lookups, counts = set(threading.enumerate()), Lookups(), []
    for host in ("silent1", "silent2", "silent3"):
        for _ in range(MAX_REPEATS):
            lookups.start(host, 1, lambda _: None)()
            clock.tick()
        counts.append(len(set(threading.enumerate()) - before) - sum(counts))
    # Each name also has its first lookup, and the thread that keeps the time.
    assert counts == [2 + MAX_REPEATS // share for share in (2, 4, 8)]
    assert lookups.wait_for("other", 1, PATIENCE)
    server.answers.set()
    until(lambda: set(threading.enumerate()) <= before, "the threads' end")


@pytest.mark.usefixtures("clock")
def test_the_twisted_client_replaces_only_the_default_resolver(server):
    pool, own = Mock(), Mock()
    for resolver in (GAIResolver(Mock(), lambda: pool), own):
        endpoints = EndpointFactory(Mock(nameResolver=resolver), Mock())
        for _ in range(20):
            endpoints.endpointForURI(URI.fromBytes(b"http://silent:1")).connect(Mock())
    until(lambda: server.asked, "a lookup")
    assert (server.asked, pool.mock_calls) == (["silent"], [])
    assert own.resolveHostName.call_count == 20


@pytest.mark.usefixtures("clock")
def test_retries_share_a_lookup_and_do_not_delay_other_names(server):
    lookups, outcomes = Lookups(), queue.SimpleQueue()
    for _ in range(2 * MAX_LOOKUPS):
        with pytest.raises(TimeoutError):
            lookups.wait_for("silent", 1, 0)
    cancelled = Mock()
    lookups.start("silent", 1, cancelled)()
    lookups.start("silent", 2, outcomes.put)
    assert lookups.wait_for("other", 3, PATIENCE)[1][4] == ("127.0.0.1", 3)
    server.answers.set()
    assert outcomes.get(timeout=PATIENCE)[0][4] == ("::1", 2, 0, 0)
    assert server.asked.count("silent") == 1
    cancelled.assert_not_called()
    lookups.wait_for("silent", 1, PATIENCE)
    assert server.asked.count("silent") == 2, "results are not cached"


def test_lookups_in_flight_are_bounded(server):
    lookups, outcomes = Lookups(), queue.SimpleQueue()
    for number in range(MAX_LOOKUPS):
        lookups.start(f"silent{number}", 1, outcomes.put)
    with pytest.raises(TooManyLookups, match=str(MAX_LOOKUPS)):
        lookups.wait_for("other", 1)
    with pytest.raises(DNSLookupError, match=f"other: {MAX_LOOKUPS} other name"):
        Resolver(Mock(), lookups).resolveHostName(Mock(), "other")
    server.answers.set()
    outcomes.get(timeout=PATIENCE)
    assert lookups.wait_for("other", 1, PATIENCE)


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("known", [IPv6Address("TCP", "::1", 7), IPv4Address("TCP", "127.0.0.1", 7)]),
        ("unknown", []),
    ],
)
@pytest.mark.usefixtures("server")
def test_the_resolver_answers_in_the_thread_of_the_reactor(name, addresses):
    calls, receiver = queue.SimpleQueue(), Mock()
    resolver = Resolver(lambda *work: calls.put(work))
    resolution = resolver.resolveHostName(receiver, name, 7)
    deliver, outcome = calls.get(timeout=PATIENCE)
    assert receiver.mock_calls == [call.resolutionBegan(resolution)]
    deliver(outcome)
    assert receiver.mock_calls[1:] == [
        *map(call.addressResolved, addresses),
        call.resolutionComplete(),
    ]


# Like the real function, this one is not interrupted by signals.
SILENT = """
import os, signal, socket, sys, threading

def getaddrinfo(host, *arguments, real=socket.getaddrinfo, **options):
    if os.fsdecode(host) != "silent.invalid":
        return real(host, *arguments, **options)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM])
    os.write(1, b"looking up\\n")
    threading.Event().wait()

socket.getaddrinfo = getaddrinfo
"""
KVDB = "from kvdb.server.entry import main; main()"
KVDBCTL = "from kvdb.tools.cli.main import main; main()"


def status_after_a_lookup(directory, program, arguments, number=None):
    """Run a program, send it a signal once a lookup hangs, and wait for its exit."""
    command = [sys.executable, "-c", SILENT + program, *arguments]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE) as process:
        try:
            assert b"looking up\n" in process.stdout
            if number is not None:
                process.send_signal(number)
            return process.wait(PATIENCE)
        finally:
            process.kill()


@pytest.mark.parametrize("member", [1, 2], ids=["another name", "its own name"])
@pytest.mark.slow
def test_a_member_stops_while_a_lookup_hangs(tmp_path, member):
    [port] = free_ports(1)
    cluster = f"--cluster=1=http://127.0.0.1:{port},2=http://silent.invalid:{port}"
    arguments = [f"--id={member}", cluster, "--port=0"]
    status = status_after_a_lookup(tmp_path, KVDB, arguments, signal.SIGTERM)
    assert status == -signal.SIGTERM


CLIENTS = {
    "sync": """
from kvdb.client import Unavailable, sync
with sync.Client("http://silent.invalid:1", timeout=0.5) as client:
    try:
        client.get("/k")
    except Unavailable:
        sys.exit(42)
""",
    "aio": """
import asyncio
from kvdb.client import Unavailable, aio
async def main():
    async with aio.Client("http://silent.invalid:1", timeout=0.5) as client:
        await client.get("/k")
try:
    asyncio.run(main())
except Unavailable:
    sys.exit(42)
""",
}


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.slow
def test_a_program_exits_while_a_lookup_of_its_client_hangs(tmp_path, client):
    assert status_after_a_lookup(tmp_path, CLIENTS[client], []) == 42


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(
    ("timeout", "number", "status"), [(600, signal.SIGINT, 130), (0.5, None, 6)]
)
@pytest.mark.slow
def test_kvdbctl_ends_while_a_lookup_hangs(tmp_path, scheme, timeout, number, status):
    endpoint = f"--endpoints={scheme}://silent.invalid:1"
    arguments = [endpoint, f"--timeout={timeout}", "get", "/k"]
    assert status_after_a_lookup(tmp_path, KVDBCTL, arguments, number) == status


def test_clients_share_their_lookups_within_one_process(monkeypatch):
    own = module.shared_lookups()
    assert module.shared_lookups() is own
    monkeypatch.setattr(module.os, "getpid", lambda: -1)
    assert module.shared_lookups() is not own
