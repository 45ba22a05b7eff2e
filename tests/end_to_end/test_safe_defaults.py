"""A member lets nobody in by accident, by any way in."""

import asyncio
import http.client
import json
import queue
import ssl
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import grpc
import httpx
import pytest
from attrs import define

from kvdb import embed
from kvdb.api.etcd.messages import METHODS
from kvdb.client import TLS, Forbidden, aio, sync
from tests.judges.programs import running
from tests.support.certificates import Authority
from tests.support.etcd_link import PROGRAMS
from tests.support.grpc_methods import method
from tests.support.processes import PATIENCE, LocalCluster, free_ports, until

pytestmark = pytest.mark.slow

OWN, OTHER = "127.0.0.2", "127.0.0.1"
"""The member's address, and the one from which the system connects to it."""

AS_ON_A_NETWORK = """
import kvdb.core.peer.addresses
kvdb.core.peer.addresses.is_loopback = lambda host: False
from kvdb.server.entry import main
main()
"""
"""Runs a member to which the loopback is a network, and `OTHER` another machine."""

TWISTED_CLIENT = """
import sys
from twisted.internet import task
from kvdb.client import Client
async def put(reactor):
    await Client(reactor, sys.argv[1]).put("/k", "v")
task.react(put)
"""

ROOT = {"Authorization": "Basic " + b64encode(b"root:apple").decode()}
KEY = json.dumps({"key": b64encode(b"/k").decode()})
DISABLE = ("POST", "/v3/auth/disable", "{}", ROOT)
ENABLING = [
    ("user/add", {"name": "root", "password": "apple"}),
    ("user/grant", {"user": "root", "role": "root"}),
    ("enable", {}),
]
GUARDED = [
    ("GET", "/k", None),  # the fast path
    ("PUT", "/k", "theirs"),
    ("GET", "/k?consistency=stale", None),
    ("GET", "/_/kv?prefix=/", None),
    ("POST", "/_/leases/1", None),
    ("POST", "/v3/kv/range", KEY),
    ("GET", "/_/watch?prefix=/", None),  # twisted.web
    ("GET", "/_/snapshot", None),
    ("GET", "/_/top", None),
    ("POST", "/2", "http://127.0.0.1:1"),
    ("POST", "/v3/auth/user/add", '{"name": "root", "password": "theirs"}'),
    ("POST", "/v3/watch", '{"create_request": %s}' % KEY),  # noqa: UP031
]
OPEN = [
    *(("GET", path, None) for path in ("/health", "/_/ready", "/_/live", "/version")),
    *(("GET", path, None) for path in ("/metrics", "/_/status")),
    ("POST", "/v3/maintenance/status", "{}"),
]
PUT, WATCH = "etcdserverpb.KV/Put", "etcdserverpb.Watch/Watch"


@define
class Member:
    port: int
    log: Path
    tls: ssl.SSLContext | None = None

    @property
    def url(self):
        return f"{'https' if self.tls else 'http'}://{OWN}:{self.port}"

    def ask(self, verb, path, body=None, headers=(), source=OTHER, tls=None):
        """Return the status of a response, and the body unless it is a success."""
        options = {"timeout": PATIENCE, "source_address": (source, 0)}
        connection = (
            http.client.HTTPSConnection(
                OWN, self.port, context=tls or self.tls, **options
            )
            if self.tls
            else http.client.HTTPConnection(OWN, self.port, **options)
        )
        with closing(connection):
            connection.request(verb, path, body, dict(headers))
            response = connection.getresponse()
            return response.status, b"" if response.status < 300 else response.read()

    def is_ready(self):
        with suppress(OSError):
            return self.ask("GET", "/_/ready")[0] == 200

    def enable_accounts(self, **how):
        for path, body in ENABLING:
            assert (
                self.ask("POST", f"/v3/auth/{path}", json.dumps(body), **how)[0] == 200
            )

    def assert_protected(self, remedy):
        for request in GUARDED:
            status, body = self.ask(*request)
            assert status == 403 and remedy in body.decode(), (request, body)
        assert [self.ask(*request)[0] for request in OPEN] == [200] * len(OPEN)


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:

        def start(*options, tls=None):
            peer_port, port = free_ports(2)
            member = Member(port, tmp_path / "member.log", tls)
            words = [f"--cluster=http://{OWN}:{peer_port}", f"--port={port}", *options]
            command = [sys.executable, "-c", AS_ON_A_NETWORK, *words]
            stack.enter_context(running(command, member.log, cwd=tmp_path))
            until(member.is_ready, "the member is ready")
            return member

        yield start
    assert "Traceback" not in (tmp_path / "member.log").read_text()


def call(channel, name, metadata=(), **fields):
    """Make a gRPC call, and return its first response."""
    request = METHODS[name].request(**fields)
    sent = iter([request]) if METHODS[name].client_streaming else request
    response = method(channel, name)(sent, timeout=PATIENCE, metadata=metadata)
    return next(response) if METHODS[name].server_streaming else response


def assert_grpc_protected(channel, remedy):
    for name in (PUT, WATCH, "etcdserverpb.Lease/LeaseKeepAlive"):
        with pytest.raises(grpc.RpcError) as caught:
            call(channel, name)
        assert caught.value.code() == grpc.StatusCode.PERMISSION_DENIED
        assert remedy in caught.value.details()
    assert call(channel, "grpc.health.v1.Health/Check").status == 1
    assert call(channel, "etcdserverpb.Maintenance/Status").leader


def test_only_the_own_machine_is_served_without_accounts(start):
    member = start()
    assert f"--listen-host {OWN}" in member.log.read_text()
    member.assert_protected("--listen-host")
    assert member.ask("PUT", "/k", "ours", source=OWN)[0] == 204
    [warning] = [
        one for one in httpx.get(f"{member.url}/_/status").json()["warnings"]
        if "refuses the clients of other machines" in one
    ]  # fmt: skip
    assert "enable accounts" in warning
    with httpx.Client(http1=False, http2=True) as http2:
        assert http2.get(f"{member.url}/k").status_code == 403
    with grpc.insecure_channel(f"{OWN}:{member.port}") as channel:
        assert_grpc_protected(channel, "--listen-host")

        member.enable_accounts(source=OWN)
        assert member.ask("PUT", "/k", "theirs")[0] == 401
        assert member.ask("PUT", "/k", "theirs", ROOT)[0] == 204
        login = [("authorization", ROOT["Authorization"])]
        call(channel, PUT, login, key=b"/k")

        # A stream that began meanwhile must not outlast the accounts.
        requests = queue.SimpleQueue()
        create = METHODS[WATCH].request(create_request={"key": b"/k"})
        stream = method(channel, WATCH)(iter(requests.get, None), timeout=PATIENCE)
        try:
            requests.put(create)
            assert next(stream).canceled
            status, body = member.ask(*DISABLE)
            assert status == 400 and b"repeat this call there" in body
            assert member.ask(*DISABLE, source=OWN)[0] == 200
            requests.put(create)
            with pytest.raises(grpc.RpcError, match="only its own machine"):
                next(stream)
        finally:
            requests.put(None)
    member.assert_protected("--listen-host")


def test_every_client_shows_the_remedy(start):
    url = start().url

    async def put():
        async with aio.Client(url) as client:
            await client.put("/k", "v")

    with pytest.raises(Forbidden, match="--listen-host"):
        asyncio.run(put())
    with sync.Client(url) as client, pytest.raises(Forbidden, match="--listen-host"):
        client.put("/k", "v")
    for command in (
        [sys.executable, "-c", TWISTED_CLIENT, url],
        [PROGRAMS / "kvdbctl", "--endpoints", url, "put", "/k", "v"],
    ):
        done = subprocess.run(
            command, capture_output=True, timeout=PATIENCE, check=False
        )
        assert done.returncode and b"--listen-host" in done.stderr


def test_a_given_address_serves_programs_but_no_foreign_page(start):
    member = start("--listen-host", OWN, "--allowed-origins", "http://app.example")
    browser = {"Accept-Language": "en"}
    node = {"Accept-Language": "*", "Sec-Fetch-Mode": "cors"}
    foreign = {"Host": "page.example:12380"}
    assert member.ask("PUT", "/k", "v", foreign)[0] == 204
    for headers in (foreign | node, browser, browser | {"Host": "kvdb1:12380"}):
        assert member.ask("GET", "/k", None, headers)[0] == 200
    for page in (
        browser,
        {"Accept-Language": ""},
        {"Origin": "http://page.example:12380"},
    ):
        for request in GUARDED:
            assert member.ask(*request, foreign | page)[0] == 421, request
    listed = {"Origin": "http://app.example"}
    assert member.ask("GET", "/k", None, foreign | browser | listed)[0] == 200
    assert member.ask("GET", "/health", None, foreign | browser)[0] == 200
    member.enable_accounts()
    assert member.ask("GET", "/k", None, foreign | browser | ROOT)[0] == 200


def test_a_trusted_ca_requires_a_certificate_until_there_are_accounts(start, tmp_path):
    authority = Authority(tmp_path / "ca")
    own, theirs = authority.issue(OWN), authority.issue("client.example")
    files = ["--cert-file", own.cert, "--key-file", own.key]
    member = start(
        *files, "--trusted-ca-file", authority.path, tls=authority.client_context()
    )
    member.assert_protected("certificate")
    assert member.ask("GET", "/k", source=OWN)[0] == 403
    with httpx.Client(http1=False, http2=True, verify=authority.client_context()) as h2:
        assert h2.get(f"{member.url}/k").status_code == 403
    trusted = grpc.ssl_channel_credentials(Path(authority.path).read_bytes())
    with grpc.secure_channel(f"{OWN}:{member.port}", trusted) as channel:
        assert_grpc_protected(channel, "certificate")

    with_certificate = authority.client_context()
    with_certificate.load_cert_chain(theirs.cert, theirs.key)
    assert member.ask("PUT", "/k", "v", tls=with_certificate)[0] == 204
    with httpx.Client(http1=False, http2=True, verify=with_certificate) as h2:
        assert h2.get(f"{member.url}/k").content == b"v"
    member.enable_accounts(tls=with_certificate)
    status, body = member.ask(*DISABLE, source=OWN)
    assert status == 400 and b"cert issue root" in body
    with (
        grpc.secure_channel(f"{OWN}:{member.port}", trusted) as channel,
        pytest.raises(grpc.RpcError, match="cert issue root"),
    ):
        login = [("authorization", ROOT["Authorization"])]
        call(channel, "etcdserverpb.Auth/AuthDisable", login)
    assert member.ask("GET", "/k", None, ROOT)[0] == 200
    assert member.ask(*DISABLE, tls=with_certificate)[0] == 200


def test_an_embedded_member_with_a_trusted_ca_serves_its_own_client(tmp_path):
    authority = Authority(tmp_path / "ca")
    own = authority.issue("127.0.0.1")
    with embed.start(
        data_dir=tmp_path / "data",
        cert_file=own.cert,
        key_file=own.key,
        trusted_ca_file=authority.path,
    ) as member:
        member.client().put("/k", "v")
        with pytest.raises(Forbidden, match="certificate"):
            member.client(tls=TLS.from_files(authority.path)).get("/k")


def test_an_embedded_member_serves_its_own_login_beside_another_ca(tmp_path):
    ours, theirs = (
        Authority(tmp_path / "ours"),
        Authority(tmp_path / "theirs", "theirs"),
    )
    own, pair = ours.issue("127.0.0.1"), theirs.issue("client.example")
    context = ours.client_context()
    context.load_cert_chain(pair.cert, pair.key)
    with embed.start(
        data_dir=tmp_path / "data",
        cert_file=own.cert,
        key_file=own.key,
        trusted_ca_file=theirs.path,
    ) as member:
        for path, body in ENABLING:
            url = f"{member.url}/v3/auth/{path}"
            httpx.post(url, json=body, verify=context).raise_for_status()
        member.client(user="root", password="apple").put("/k", "v")


def test_a_peer_needs_a_certificate_from_the_trusted_ca(tmp_path):
    ours, other = Authority(tmp_path / "ours"), Authority(tmp_path / "other", "other")
    cluster = LocalCluster(tmp_path, ["--peer-trusted-ca-file", ours.path])
    cluster.prepare(2, "https")
    try:
        for node, authority in zip(cluster.nodes.values(), (ours, other), strict=True):
            pair = authority.issue("127.0.0.1")
            node.options += ["--peer-cert-file", pair.cert, "--peer-key-file", pair.key]
            node.start()
        first, second = cluster.nodes.values()
        until(lambda: "the peer URL" in first.log, "the first refuses a handshake")
        assert "connected to member 1" not in second.log
        assert not first.status()["members"][1]["client_url"]
    finally:
        cluster.end()
