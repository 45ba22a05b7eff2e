"""
A client that has reached a member keeps its leases, however long new connections wait.

The members have TLS and a narrow role, and each is behind a gate.  Every test runs the
three clients side by side.
"""

import contextlib
import signal
import threading
import time
from functools import partial

import pytest

from kvdb.client import TLS, ClientError, sync
from tests.client.holders import KINDS, holder, in_thread, outlast_ttl
from tests.end_to_end.proxies import CURRENT, running_proxy
from tests.support.gate import gate_to
from tests.support.processes import PATIENCE, until
from tests.support.secured import secured

__all__ = ["secured"]  # a fixture

pytestmark = pytest.mark.slow

TTL = 6


class Fleet:
    """The gates in front of the members, and the clients behind them."""

    def __init__(self, secured, stack):
        self.secured, self.stack = secured, stack
        self.members = list(secured.cluster.nodes.values())
        self.gates = [stack.enter_context(gate_to(one.port)) for one in self.members]
        self.login = {
            "tls": TLS.from_files(secured.authority.path),
            "token": "ann.apple",
        }

    def join(self, ports=None):
        """Return one `Holder` of each kind, which begin at different members."""
        urls = [f"https://127.0.0.1:{port}" for port in ports or self.ports]
        return [
            self.stack.enter_context(holder(kind, urls[n:] + urls[:n], **self.login))
            for n, kind in enumerate(KINDS)
        ]

    @property
    def ports(self):
        return [gate.port for gate in self.gates]

    def shut(self):
        for gate in self.gates:
            gate.shut()

    def open(self):
        for gate in self.gates:
            gate.open()

    @contextlib.contextmanager
    def frozen(self):
        for member in self.members:
            member.signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for member in self.members:
                member.signal(signal.SIGCONT)

    def enter(self, one, make):
        """Enter a block, which is left at the test's end, once the gates are open."""
        block = one.enter(make)
        self.stack.callback(one.exit, block)
        self.stack.callback(self.open)
        return block

    def keys(self):
        """Return the keys with their revisions, read past the gates."""
        url = f"https://127.0.0.1:{self.members[0].port}"
        with sync.Client(url, timeout=PATIENCE, **self.login) as client:
            return list(client.list("/app/"))


@pytest.fixture
def run_fleet(secured):
    """Gives a `Fleet` in a block, so that it ends in the test's thread."""

    @contextlib.contextmanager
    def running():
        with contextlib.ExitStack() as stack:
            yield Fleet(secured, stack)

    return running


def lease(client):
    return client.kept_lease(TTL)


def lock(number, client):
    return client.lock(f"/app/lock{number}", ttl=TTL)


def registration(number, client):
    return client.registration(f"/app/service{number}", "here", ttl=TTL)


def start_busy_calls(fleet, holders):
    """Let watches and puts take all connections that they can."""

    def keep_busy(one):
        with contextlib.suppress(ClientError):
            one.exit(one.enter(lambda client: client.watch("/app/config")))
            one.run(one.client.put, "/app/config", "")

    for one in holders * 4:
        thread = threading.Thread(target=keep_busy, args=(one,))
        thread.start()
        fleet.stack.callback(thread.join, PATIENCE)
    fleet.stack.callback(fleet.open)


@in_thread
def test_watches_and_calls_take_no_connection_that_renewals_need(run_fleet):
    """
    A Python client that has reached a healthy member keeps its leases, however long new
    connections wait.
    """
    with run_fleet() as fleet:
        holders, leases = fleet.join(), []
        for number, one in enumerate(holders):
            leases.append(fleet.enter(one, lease))
            leases.append(fleet.enter(one, partial(lock, number)).lease)
        fleet.shut()
        start_busy_calls(fleet, holders)
        outlast_ttl(*leases)
        assert any(gate.waiting for gate in fleet.gates)


@in_thread
def test_calls_get_the_connection_back_with_the_end_of_the_last_lease(run_fleet):
    with run_fleet() as fleet:
        holders = fleet.join()
        for one in holders:
            one.run(one.client.put, "/app/config", "")
        fleet.shut()
        fleet.stack.callback(fleet.open)
        for one in holders:
            one.run(one.client.end_lease, one.run(one.client.create_lease, TTL))
            one.exit(one.enter(lease))
            one.run(one.client.put, "/app/config", "")
        assert not any(gate.waiting for gate in fleet.gates)


@in_thread
def test_registrations_outlast_a_freeze_without_a_new_connection(run_fleet):
    with run_fleet() as fleet:
        registered, others = [], []
        for number, one in enumerate(fleet.join()):
            # This lease's renewal comes first, and so takes the connection.
            others.append((one, one.enter(lease)))
            registered.append(fleet.enter(one, partial(registration, number)))
        keys = fleet.keys()
        fleet.shut()
        with fleet.frozen():
            until(lambda: not any(one.is_registered for one in registered), "all doubt")
            until(lambda: all(kept.is_lost for _, kept in others), "all are lost")
            for one, kept in others:
                one.exit(kept)
            later = time.monotonic() + TTL / 2
            until(lambda: time.monotonic() > later, "their connections could be closed")
        # A lease that begins after the freeze outlives those that nobody has renewed.
        url = f"https://127.0.0.1:{fleet.members[0].port}"
        with sync.Client(url, timeout=PATIENCE, **fleet.login) as client:
            client.put("/app/clock", "", lease=client.create_lease(TTL + 3))
        until(lambda: len(fleet.keys()) <= len(keys), "a whole TTL has passed")
        assert fleet.keys() == keys


@in_thread
def test_renewals_do_not_fill_the_queues_of_frozen_members(run_fleet):
    with run_fleet() as fleet:
        leases = [fleet.enter(one, lease) for one in fleet.join()]
        opened = sum(gate.opened for gate in fleet.gates)
        with fleet.frozen():
            until(lambda: all(one.is_lost for one in leases), "all are lost")
        opened = sum(gate.opened for gate in fleet.gates) - opened
        assert opened <= len(leases) * len(fleet.members)


@pytest.mark.parametrize("program", ["haproxy", "nginx"])
@in_thread
def test_a_proxy_lets_no_other_program_take_a_renewals_connection(
    run_fleet, program, tmp_path
):
    def watch(proxy, stack):
        with contextlib.suppress(OSError):
            connection = stack.enter_context(contextlib.closing(proxy.connect(TTL)))
            login = {"Authorization": "Bearer ann.apple"}
            connection.request("GET", "/_/watch?prefix=/app/", headers=login)

    with run_fleet() as fleet:
        members = [
            (f"127.0.0.1:{gate.port}", probes)
            for gate, probes in zip(fleet.gates, fleet.secured.probes, strict=True)
        ]
        ca_file = fleet.secured.authority.path
        proxy = fleet.stack.enter_context(
            running_proxy(CURRENT[program], members, ca_file, tmp_path / "proxy")
        )
        leases = [fleet.enter(one, lease) for one in fleet.join([proxy.port])]
        fleet.shut()
        for _ in range(30):
            thread = threading.Thread(target=watch, args=(proxy, fleet.stack))
            thread.start()
            fleet.stack.callback(thread.join, PATIENCE)
        outlast_ttl(*leases)
