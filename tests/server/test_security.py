"""Warnings about missing protection and unusable files."""

from __future__ import annotations

import json
import resource
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from twisted.internet import reactor as default_reactor
from twisted.internet.defer import Deferred
from twisted.logger import (
    ILogObserver,
    LogEvent,
    LogLevel,
    capturedLogs,
    formatEvent,
    globalLogPublisher,
)
from twisted.python.usage import UsageError
from zope.interface import provider

from kvdb.core.peer.addresses import is_loopback
from kvdb.core.tls.settings import TLSFiles
from kvdb.server.config.listen_urls import is_unspecified
from kvdb.server.host import RealHost
from kvdb.server.preflight import StartupError, allow_open_files, check
from kvdb.server.security import EXPIRY_SECONDS, load_tls
from kvdb.server.service import Kvdb
from tests.server.config.command_lines import settings
from tests.server.machine import Machine, put, security
from tests.server.nodes import Nodes, with_nodes
from tests.support.certificates import DAY, NOW, Authority
from tests.support.processes import free_ports
from tests.support.timeouts import timed


@pytest.fixture
def machine() -> Iterator[Machine]:
    found = Machine()
    yield found
    found.close()


OUTSIDE = ["--cluster", "http://10.0.0.1:1", "--port", "2"]


def test_wildcard_addresses() -> None:
    for host in ("0.0.0.0", "::"):
        assert is_unspecified(host)
    for host in ("127.0.0.1", "::ffff:127.0.0.1", "::1", "localhost", "10.0.0.1", ""):
        assert not is_unspecified(host)


def test_loopback_addresses() -> None:
    for host in ("127.0.0.1", "::ffff:127.0.0.1", "127.1.2.3", "::1", "localhost"):
        assert is_loopback(host)
    for host in ("0.0.0.0", "::", "10.0.0.1", "example.org", ""):
        assert not is_loopback(host)


def test_warnings_without_protection(machine: Machine) -> None:
    assert list(security(machine).warnings(())) == []
    assert next(security(machine, *OUTSIDE).warnings(())) == (
        "no access control: 10.0.0.1:2 refuses the clients of other machines; enable"
        " accounts, or let them read and change everything with --listen-host 10.0.0.1"
    )
    assert list(security(machine, *OUTSIDE, "--listen-host=10.0.0.1").warnings(())) == [
        "no access control: any client that can reach 10.0.0.1:2 may read and change"
        " everything; see --access-file, or use --listen-host 127.0.0.1",
        "no encryption: the network can read what clients send to 10.0.0.1:2; see"
        " --cert-file",
        "no peer authentication: any host that can reach http://10.0.0.1:1 may act as a"
        " member; see --peer-cert-file, and use https:// in peer URLs",
    ]
    [warning] = security(machine, "--allowed-origins", "http://a,*").warnings(())
    assert warning.startswith(
        "--allowed-origins * without access control: any web page"
    )
    machine.held.put("access", b"")
    found = security(machine, "--listen-host", "0.0.0.0", access_file="access")
    assert list(found.warnings(())) == [
        "no encryption: the network can read what clients send to port 12380 on all"
        " addresses of this machine, including secrets; see --cert-file"
    ]
    found.stopService()
    found = security(machine, "--listen-host", "2001:db8::1", access_file="access")
    [warning] = found.warnings(())
    assert "clients send to [2001:db8::1]:12380, including" in warning
    found.stopService()


def test_protection_against_foreign_pages(machine: Machine, tmp_path: Path) -> None:
    """Certificates or secrets are required; listening on the loopback is not enough."""
    machine.held.put("access", b"")
    tls = put(machine, Authority(tmp_path))
    for words, more, trusts in (
        ([], {}, True),
        (["--listen-host", "localhost"], {}, True),
        (["--listen-host", "10.0.0.1"], {}, False),
        ([], {"access_file": "access"}, False),
        ([], {"tls": tls}, False),
    ):
        found = security(machine, *words, **more)
        assert found.trusts_its_machine(*found.listeners) is trusts, (words, more)
        found.stopService()


def test_a_wildcard_peer_url_is_reported(machine: Machine) -> None:
    for url, warned in (
        ("http://0.0.0.0:1", 1),
        ("http://[::]:1", 1),
        ("http://a:1", 0),
    ):
        found = security(machine, "--listen-host", "127.0.0.1")
        found.peer_url = url  # from a membership written by an earlier release
        told = [w for w in found.warnings(()) if f"its peer URL {url}" in w]
        assert len(told) == warned, url
        found.stopService()


def test_warnings_depend_on_the_listening_address(machine: Machine) -> None:
    """
    A host name may resolve to the loopback: Debian maps its own name to 127.0.1.1.
    """
    named = ["--cluster", "http://box:1", "--port", "2"]
    found = security(machine, *named)
    assert len(list(found.warnings(()))) == 3
    assert not found.trusts_its_machine(*found.listeners)
    found.note_peer_address("127.0.1.1")
    [configured] = found.listeners
    found.note_client_listeners([evolve(configured, address="127.0.1.1")])
    assert found.trusts_its_machine(*found.listeners)
    assert list(found.warnings(())) == []
    # "--listen-host 0" is an equivalent of this address.
    found.note_client_listeners([evolve(configured, address="0.0.0.0")])
    assert "port 2 on all addresses of this machine" in next(iter(found.warnings(())))
    found.note_client_listeners([evolve(configured, address="127.0.1.1")])
    other_urls = ["http://box:3", "http://127.0.0.1:4"]
    assert list(found.warnings(other_urls)) == []
    other_urls = ["http://box:3", "http://10.0.0.2:1"]
    [warning] = found.warnings(other_urls)
    assert "(http://box:3, http://10.0.0.2:1) cannot reach this member at" in warning
    assert "it listens on the loopback address 127.0.1.1" in warning
    found.stopService()


def test_a_loopback_url_among_others_is_reported(machine: Machine) -> None:
    found = security(machine, "--cluster", "http://127.0.0.1:1")
    other_urls = ["http://10.0.0.2:1"]
    [warning] = found.warnings(other_urls)
    assert "cannot reach this member at its peer URL http://127.0.0.1:1" in warning
    found.stopService()
    found = security(
        machine, "--cluster", "http://10.0.0.1:1", "--listen-host", "127.0.0.1"
    )
    other_urls = ["http://10.0.0.2:1", "http://[::1]:1"]
    [warning] = [w for w in found.warnings(other_urls) if "[::1]" in w]
    assert warning.startswith("http://[::1]:1 in the membership is a loopback address")
    found.stopService()


def test_what_forwards_connections_may_be_on_this_machine(machine: Machine) -> None:
    own = ["--cluster", "http://10.0.0.1:1", "--listen-host", "127.0.0.1"]
    found = security(machine, *own, "--listen-peer-host", "127.0.0.1")
    found.note_peer_address("127.0.0.1")
    other_urls = ["http://10.0.0.2:1"]
    assert list(found.warnings(other_urls)) == []
    found.stopService()


def test_no_warnings_with_protection(machine: Machine, tmp_path: Path) -> None:
    tls = put(machine, Authority(tmp_path))
    peer = evolve(tls, prefix="peer-")
    outside = ["--listen-host", "10.0.0.1"]
    found = security(machine, *outside, tls=tls, peer_tls=peer)
    [warning] = found.warnings(())
    assert warning.endswith("use https:// in peer URLs")
    found.for_members("https://10.0.0.1:1", found)  # type: ignore[arg-type]
    assert list(found.warnings(())) == []
    found.stopService()


def test_a_certificate_for_another_peer_url_is_reported(
    machine: Machine, tmp_path: Path
) -> None:
    """The member itself would not notice: the others refuse it."""
    peer = evolve(put(machine, Authority(tmp_path)), prefix="peer-")
    found = security(machine, peer_tls=peer)
    [warning] = found.warnings(())  # its URL is not https, so the names do not matter
    assert warning.startswith("no peer authentication: --peer-cert-file and")
    found.for_members("https://127.0.0.1:1", found)  # type: ignore[arg-type]
    [warning] = found.warnings(())
    assert "is valid for 10.0.0.1, not for 127.0.0.1" in warning
    found.stopService()


@pytest.mark.logs_errors
def test_problems_with_files_are_warnings(machine: Machine, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    machine.held.put("access", b"")
    tls = put(machine, authority, ends=20 * DAY)
    told: list[str] = []
    found = security(machine, tls=tls, access_file="access", revoked=told.append)
    assert list(found.warnings(())) == []
    machine.now += (15 * DAY).total_seconds() + 60
    [warning] = found.warnings(())
    assert f"expires on {NOW + 20 * DAY:%Y-%m-%d}" in warning
    assert dict(found.expiries()) == {"client": int((NOW + 20 * DAY).timestamp())}
    put(machine, authority)
    machine.held.put("k", b"x")
    machine.held.put("access", b"[users]\nann = 1")
    machine.reactor.advance(5)
    warnings = list(found.warnings(()))
    assert warnings[0].startswith("--key-file: k has no private key")
    assert warnings[-1].startswith("--access-file: access: users.ann is not a table")
    assert told == []
    machine.held.put("access", b"")
    machine.hang_up()
    assert told == ["the access file has changed"]
    assert "users.ann" not in str(list(found.warnings(())))
    assert EXPIRY_SECONDS == 60 * 86400
    found.stopService()


def test_an_expiry_is_logged_when_it_arises_and_then_daily(machine, tmp_path):
    def lines_after(days):
        machine.now += (days * DAY).total_seconds()
        with capturedLogs() as events:
            machine.reactor.pump([5] * 3)
        return sum("expires on" in formatEvent(one) for one in events)

    tls = put(machine, Authority(tmp_path), ends=20 * DAY)
    running = security(machine, tls=tls)
    steps = (14, 2, 0.6, 0.6, -1.1, 10)
    assert [lines_after(days) for days in steps] == [0, 1, 0, 1, 1, 1]
    running.stopService()
    assert lines_after(1) == 0
    restarted = security(machine, tls=tls)  # whose start logs the warning anyway
    assert [lines_after(days) for days in (0, 1)] == [0, 1]
    restarted.stopService()


def test_missing_packages(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    tls = put(machine, Authority(tmp_path))
    monkeypatch.setitem(sys.modules, "kvdb.core.tls.files", None)
    with pytest.raises(Exception, match=r"pip install cryptography service-identity"):
        load_tls(machine.files, tls)


def test_options(tmp_path: Path) -> None:
    told = settings("--cert-file", "c", "--key-file", "k")
    assert told.tls == TLSFiles(
        prefix="",
        cert=str(Path("c").absolute()),
        key=str(Path("k").absolute()),
        ca=None,
        client_cert_auth=False,
    )
    told = settings(
        *("--cluster", "https://a:1", "--peer-cert-file", "c"),
        *("--peer-key-file", "k", "--peer-trusted-ca-file", "ca"),
        *("--peer-client-cert-auth", "--access-file", "x", "--max-connections", "7"),
    )
    assert told.peer_tls is not None
    assert told.peer_tls.paths == [
        str(Path(name).absolute()) for name in ("c", "k", "ca")
    ]
    assert told.peer_tls.client_cert_auth
    assert told.access_file == str(Path("x").absolute())
    assert told.max_connections == 7
    for words, reason in (
        (["--cert-file", "c"], "--cert-file and --key-file: each requires the other"),
        (["--peer-key-file", "k"], "--peer-cert-file and --peer-key-file"),
        (["--trusted-ca-file", "c"], "--trusted-ca-file: requires"),
        (["--client-cert-auth"], "--client-cert-auth: requires"),
        (["--peer-client-cert-auth"], "requires --peer-cert-file"),
        (["--cluster", "https://a:1"], "--peer-cert-file: required, as https://a:1"),
        (
            ["--peer-cert-file", "c", "--peer-key-file", "k"],
            "--peer-trusted-ca-file: required",
        ),
        (
            ["--cert-file", "c", "--key-file", "k", "--client-cert-auth"],
            "--client-cert-auth: requires --trusted-ca-file",
        ),
        (
            ["--initial-accounts", "a", "--access-file", "b"],
            "--initial-accounts: cannot be combined with --access-file",
        ),
        (["--max-connections", "0"], "--max-connections: '0'"),
    ):
        with pytest.raises(UsageError) as caught:
            settings(*words)
        assert reason in str(caught.value)


def test_flags_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (
        ("PEER_CLIENT_CERT_AUTH", "true"),
        ("PEER_CERT_FILE", "c"),
        ("PEER_KEY_FILE", "k"),
        ("PEER_TRUSTED_CA_FILE", "ca"),
    ):
        monkeypatch.setenv("KVDB_" + name, value)
    told = settings()
    assert told.peer_tls is not None
    assert told.peer_tls.client_cert_auth
    assert not told.join


def test_unusable_settings_are_refused_before_the_start(tmp_path: Path) -> None:
    ports = free_ports(2)
    told = settings(
        *("--cluster", f"http://127.0.0.1:{ports[0]}", "--port", str(ports[1])),
        *("--data-dir", str(tmp_path / "data")),
    )
    access = tmp_path / "access"
    access.write_text("[users.ann]")
    tls = TLSFiles(prefix="", cert="/c", key="/k", ca=None, client_cert_auth=False)
    for more, reason in (
        ({"access_file": str(access)}, "users.ann has no secret"),
        ({"tls": tls}, "--cert-file: /c cannot be read"),
        ({"peer_tls": evolve(tls, prefix="peer-")}, "--peer-cert-file: /c cannot"),
    ):
        with pytest.raises(StartupError, match=reason):
            check(evolve(told, **more))
    assert not (tmp_path / "data").exists()


def test_the_limit_of_open_files_is_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    set_: list[Any] = []
    for limits, expected in (
        ((1024, 1 << 20), (1 << 20) - 1024),
        ((100, 1024), 672),
        ((100, 256), 64),
        ((1024, resource.RLIM_INFINITY), 1_000_000),
    ):
        monkeypatch.setattr(
            "kvdb.server.preflight.resource.getrlimit", lambda _, found=limits: found
        )
        monkeypatch.setattr(
            "kvdb.server.preflight.resource.setrlimit",
            lambda _, limit: set_.append(limit),
        )
        assert allow_open_files() == expected
        assert set_.pop() == (limits[1], limits[1])

    def refuse(_: int, limit: Any) -> None:
        raise OSError("may not")

    monkeypatch.setattr(
        "kvdb.server.preflight.resource.getrlimit", lambda _: (3000, 9000)
    )
    monkeypatch.setattr("kvdb.server.preflight.resource.setrlimit", refuse)
    assert allow_open_files() == 3000 - 598


@timed
async def test_sighup_and_threads() -> None:
    reactor: Any = default_reactor
    before = signal.getsignal(signal.SIGHUP)
    host = RealHost(reactor, None)
    told: Deferred[None] = Deferred()
    host.on_hangup(lambda: told.callback(None))
    signal.raise_signal(signal.SIGHUP)
    await told
    assert await host.in_thread(lambda: 6 * 7) == 42
    with pytest.raises(ZeroDivisionError):
        await host.in_thread(lambda: 1 / 0)
    host.close()
    assert signal.getsignal(signal.SIGHUP) is before


@with_nodes(1)
async def test_a_new_access_file_ends_watches(nodes: Nodes) -> None:
    """The right to watch may have changed."""
    await nodes.stop(1)
    access = nodes.directory / "access"
    access.write_text("[roles.a]\nread=['/']\n[anonymous]\nroles=['a']\n")
    nodes.start(1, "--access-file", str(access))
    await nodes.ready(1)
    assert (await nodes.ask("GET", 1, "/k"))[0] == 404
    status, body, _ = await nodes.ask("PUT", 1, "/k", b"v")
    assert status == 401
    assert b'\\"write\\" on /k' in body
    node: Any = nodes.running[1].node_service.node
    ended: list[Any] = []

    class Listener:
        def changed(self, change: Any) -> None: ...

        def progress(self, revision: int) -> None: ...

        def ended(self, error: Exception) -> None:
            ended.append(str(error))

    from kvdb.core.database import Selection

    node.watch(Selection(), None, Listener())
    access.write_text("")
    signal.raise_signal(signal.SIGHUP)
    await nodes.until(lambda: ended)
    assert ended == ["the access file has changed"]
    assert (await nodes.ask("GET", 1, "/k"))[0] == 401


@with_nodes(1)
async def test_an_unprotected_node_logs_a_warning(nodes: Nodes) -> None:
    """In its status, and in its log at the start; the node keeps running."""
    status = json.loads((await nodes.ask("GET", 1, "/_/status"))[1])
    assert status["warnings"] == []
    await nodes.stop(1)
    said: list[str] = []

    @provider(ILogObserver)
    def observe(event: LogEvent) -> None:
        if event["log_level"] is LogLevel.warn:
            said.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    try:
        nodes.start(1, "--listen-host", "0.0.0.0")
    finally:
        globalLogPublisher.removeObserver(observe)
    await nodes.ready(1)
    status = json.loads((await nodes.ask("GET", 1, "/_/status"))[1])
    assert len(status["warnings"]) == 2
    assert "may read and change everything" in status["warnings"][0]
    assert said == [f"WARNING: {warning}" for warning in status["warnings"]]


@with_nodes(1)
async def test_fewer_connections_than_configured(nodes: Nodes) -> None:
    """The limit of open files is too low: the status has a warning."""
    await nodes.stop(1)
    told = nodes.options(1, "--max-connections", "100").settings()
    for limit, warned in ((100, False), (99, True)):
        kvdb = Kvdb(
            evolve(told, room_for_connections=limit), RealHost(nodes.loops[1], None)
        )
        nodes.running[1] = kvdb
        kvdb.startService()
        status = kvdb.status()
        assert [w.partition(" (")[0] for w in status.warnings] == [
            "only 99 client connections are allowed, not 100"
        ] * warned
        assert kvdb.http.site is not None
        assert kvdb.http.site.pool_use().limit == limit
        await nodes.stop(1)
