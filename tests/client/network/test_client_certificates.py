"""Every client against real members that require a client certificate."""

import select
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partialmethod

import pytest
from OpenSSL import SSL

import kvdb
from kvdb.client import TLS, NotTrusted, sync
from kvdb.client.network import stdlib_tls, twisted_tls
from kvdb.client.network.calls import Attempts
from tests.client.network.transports import connect, over_all_transports
from tests.support.certificates import DAY, SERVER, Authority
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import PATIENCE, free_ports, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


def start(authority, directory, **options):
    """Start a member that requires client certificates."""
    own = authority.issue("127.0.0.1")
    return kvdb.embed.start(
        directory,
        cert_file=own.cert,
        key_file=own.key,
        trusted_ca_file=authority.path,
        client_cert_auth=True,
        timeout=PATIENCE,
        **options,
    )


@pytest.fixture(scope="module")
def member(authority, tmp_path_factory):
    with start(authority, tmp_path_factory.mktemp("data")) as started:
        yield started


@pytest.fixture(params=["TLS 1.2", "TLS 1.3"])
def version(request, monkeypatch):
    """Limit the version that both implementations offer."""

    def limit(module, change):
        def context_of(real=module.context_of, **pems):
            change(context := real(**pems))
            return context

        monkeypatch.setattr(module, "context_of", context_of)

    if request.param == "TLS 1.2":
        highest = ssl.TLSVersion.TLSv1_2
        limit(stdlib_tls, lambda one: setattr(one, "maximum_version", highest))
        limit(twisted_tls, lambda one: one.set_max_proto_version(SSL.TLS1_2_VERSION))


@pytest.mark.usefixtures("version")
@over_all_transports
def test_a_refused_certificate_fails_at_once(kind, authority, member, tmp_path):
    for pair, why, remedy in (
        (None, "requires a client certificate", "Set cert and key"),
        (authority.issue(begins=-2 * DAY, ends=-DAY), "has expired", "Renew"),
        (authority.issue(begins=DAY), "refused the client", "valid now"),
        (authority.issue(usages=(SERVER,)), "refused the client", "clientAuth"),
        (Authority(tmp_path / "a", "other").issue(), "not trust the CA", "trusted-ca"),
        (Authority(tmp_path / "b").issue(), "not trust the CA", "trusted-ca"),
    ):
        files = () if pair is None else (pair.cert, pair.key)
        tls = TLS.from_files(authority.path, *files)
        with connect(kind, member.url, tls=tls) as client:
            for call in (
                client.stream,
                lambda: client.put("/k", "v"),
                *[lambda: client.put("/k", bytes(8 << 20))] * 3,
            ):
                with pytest.raises(NotTrusted, match=why) as caught:
                    call()
                assert remedy in caught.value.hint


@over_all_transports
def test_a_refusal_is_read_although_sending_has_failed(
    kind, authority, member, monkeypatch
):
    """With TLS 1.3, the reset can arrive between a wait and the next write."""

    def send(connection, data, real):
        while len(data) > 1 << 16:  # only the body is so long
            select.select([], [connection], [], PATIENCE)
            with suppress(BlockingIOError, ssl.SSLWantWriteError):
                real(connection, data)
        return real(connection, data)

    for one in (socket.socket, ssl.SSLSocket):
        monkeypatch.setattr(one, "send", partialmethod(send, real=one.send))
    with (
        connect(kind, member.url, tls=TLS.from_files(authority.path)) as client,
        pytest.raises(NotTrusted, match="requires a client certificate"),
    ):
        client.put("/k", bytes(8 << 20))


def test_kvdbctl_says_why_it_is_refused(authority, member, tmp_path):
    expired = authority.issue(begins=-2 * DAY, ends=-DAY)
    common = [KVDBCTL, "--endpoints", member.url, "--cacert", authority.path]
    common += ["--timeout", str(2 * PATIENCE)]
    for options, why in (
        ([], "requires a client certificate"),
        (["--cert", expired.cert, "--key", expired.key], "has expired"),
    ):
        for command in (
            ["put", "/k", "v"],
            ["watch", "/k"],
            ["lock", "/l", "--", "true"],
            ["snapshot", "save", tmp_path / "backup"],
        ):
            done = subprocess.run(
                [*common, *options, *command],
                capture_output=True,
                text=True,
                timeout=PATIENCE,
                check=False,
            )
            assert (done.returncode, why in done.stderr) == (6, True), done


def test_a_blocking_program_needs_neither_treq_nor_pyopenssl(authority, member):
    program = """
import io, sys
from kvdb.client import TLS, sync
with sync.Client(sys.argv[1], tls=TLS.from_files(*sys.argv[2:]), timeout=60) as client:
    with client.watch("/seen") as watch, client.lock("/held"):
        assert client.put("/seen", "v") == next(watch).revision
    queue = client.queue("/jobs")
    queue.put("job")
    assert queue.claim()
    client.snapshot(io.BytesIO())
assert not {"treq", "OpenSSL"} & set(sys.modules)
"""
    pair = authority.issue()
    arguments = [member.url, authority.path, pair.cert, pair.key]
    command = [sys.executable, "-c", program, *arguments]
    subprocess.run(command, check=True, timeout=PATIENCE)


def test_a_watch_and_a_lock_outlast_an_expired_certificate(
    authority, tmp_path, monkeypatch
):
    def record(attempts, endpoint, error, real=Attempts.no_response_from):
        target = attempts.request.target
        if "expired" in str(error) and target != "/k":
            refused.add("watch" if "watched" in target else "lock")
        real(attempts, endpoint, error)

    refused = set()
    monkeypatch.setattr(Attempts, "no_response_from", record)
    pair, expired = authority.issue(), authority.issue(begins=-2 * DAY, ends=-DAY)
    tls = TLS.from_files(authority.path, pair.cert, pair.key)
    [port] = free_ports(1)
    with (
        ThreadPoolExecutor(1) as threads,
        ExitStack() as members,
        start(authority, tmp_path, port=port) as member,
        sync.Client(member.url, tls=tls, timeout=PATIENCE) as client,
        # After a slow restart, a lock would take all turns of a shared back-off.
        sync.Client(member.url, tls=tls, timeout=PATIENCE) as holder,
        holder.lock("/lock", ttl=600) as lock,
        client.watch("/watched") as watch,
    ):
        event = threads.submit(next, watch)
        pair.take(expired)
        member.stop()
        members.enter_context(start(authority, tmp_path, port=port))
        with pytest.raises(NotTrusted):
            client.get("/k")
        until(lambda: refused == {"watch", "lock"}, "both are refused")
        pair.take(authority.issue())
        revision = client.put("/watched", "v")
        assert event.result(PATIENCE).revision == revision
        lock.proclaim("still held")
