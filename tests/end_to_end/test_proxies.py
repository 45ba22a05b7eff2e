"""The configurations of docs/guides/proxies.md, in real nginx and HAProxy."""

from __future__ import annotations

import http.client
import json
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue

import grpc
import pytest
from attrs import define

from benchmarks.proxies import HAPROXY, configuration
from kvdb.client import TLS, Unavailable
from kvdb.client.sync import Client
from kvdb.etcd.messages import PutRequest, WatchCreateRequest, WatchRequest
from tests.client.network.transports import connect, over_all_transports
from tests.dashboard.browser import chromium, open_page
from tests.support.certificates import Authority
from tests.support.grpc_methods import method
from tests.support.processes import (
    PATIENCE,
    Answer,
    LocalCluster,
    free_ports,
    until,
)

NAME = "db.example.org"
CALL_SECONDS = 10
"""The deadline of a call that meets a dead machine; far below the proxies' defaults."""

NGINX = """
daemon off;
master_process off;
pid {directory}/nginx.pid;
error_log stderr warn;
events {{}}
http {{
    access_log off;
    client_body_temp_path {directory}/body;
    proxy_temp_path {directory}/proxy;
    fastcgi_temp_path {directory}/fastcgi;
    uwsgi_temp_path {directory}/uwsgi;
    scgi_temp_path {directory}/scgi;
    include {directory}/kvdb.conf;
}}
"""
"""What surrounds the configuration: as Debian has it, for any user."""


@define
class Proxy:
    """A running proxy, and how its clients reach it."""

    kind: str
    port: int
    authority: Authority
    log: Path

    def connect(self) -> http.client.HTTPSConnection:
        context = self.authority.client_context()
        return http.client.HTTPSConnection(
            "127.0.0.1", self.port, timeout=PATIENCE, context=context
        )

    def ask(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> Answer:
        """Send a request, as a client that looked up the name."""
        connection = self.connect()
        named = {"Host": f"{NAME}:{self.port}", **headers}
        connection.request(method, path, body, named)
        answer = connection.getresponse()
        found = {name.lower(): value for name, value in answer.headers.items()}
        body = answer.read()
        connection.close()
        return Answer(answer.status, body, found)

    def channel(self) -> grpc.Channel:
        root = Path(self.authority.path).read_bytes()
        credentials = grpc.ssl_channel_credentials(root)
        return grpc.secure_channel(f"127.0.0.1:{self.port}", credentials)


@pytest.fixture(scope="module")
def members_ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("members-ca") / "ca")


@pytest.fixture(scope="module")
def tls_ports() -> list[int]:
    """The members' ports for the proxy.  The test itself uses their plain ports."""
    return list(free_ports(3))


@pytest.fixture(scope="module")
def cluster(
    tmp_path_factory: pytest.TempPathFactory,
    members_ca: Authority,
    tls_ports: list[int],
) -> Iterator[LocalCluster]:
    issued = members_ca.issue(NAME, "127.0.0.1")
    options = ["--cert-file", str(issued.cert), "--key-file", str(issued.key)]
    found = LocalCluster(
        tmp_path_factory.mktemp("members"), ["--allowed-hosts", NAME, *options]
    )
    found.prepare(3)
    for node, port in zip(found.nodes.values(), tls_ports, strict=True):
        at = node.options.index("--port")
        urls = f"{node.url},https://127.0.0.1:{port}"
        node.options[at : at + 2] = ["--listen-client-urls", urls]
    try:
        found.start()
        yield found
    finally:
        found.end()


@pytest.fixture
def upstream_ports(request: pytest.FixtureRequest, tls_ports: list[int]):
    """
    The ports in the configuration.  The parameter "dead" silences the last one, and
    "closed" closes all.
    """
    if getattr(request, "param", None) == "closed":
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            yield [closed.getsockname()[1]] * 3
        return
    if getattr(request, "param", None) != "dead":
        yield tls_ports
        return
    # A listener whose backlog is full ignores connections, as a dead machine does.
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as listener,
        socket.create_connection(listener.getsockname()),
    ):
        yield [*tls_ports[:2], listener.getsockname()[1]]


@pytest.fixture(params=["nginx", "haproxy"])
def proxy(
    request: pytest.FixtureRequest,
    cluster: LocalCluster,
    members_ca: Authority,
    upstream_ports: list[int],
    tmp_path: Path,
) -> Iterator[Proxy]:
    """One of the proxies, in front of the cluster."""
    program = shutil.which(request.param, path="/usr/sbin:/usr/local/sbin:/usr/bin")
    if program is None:
        pytest.skip(f"{request.param} is not installed (apt-get install nginx haproxy)")
    authority = Authority(tmp_path / "ca")
    issued = authority.issue(NAME, "127.0.0.1")
    pair = tmp_path / NAME
    cert, key = Path(issued.cert).read_bytes(), Path(issued.key).read_bytes()
    for ending, content in ((".crt", cert), (".key", key), (".pem", cert + key)):
        pair.with_name(NAME + ending).write_bytes(content)
    [port] = free_ports(1)
    page = configuration(
        request.param, upstream_ports, port, str(pair), members_ca.path
    )
    main = tmp_path / "main.conf"
    if request.param == "nginx":
        (tmp_path / "kvdb.conf").write_text(page)
        main.write_text(NGINX.format(directory=tmp_path))
        command = [program, "-c", str(main), "-e", "stderr"]
    else:
        main.write_text(HAPROXY.format(page=page))
        command = [program, "-db", "-f", str(main)]
    found = Proxy(request.param, port, authority, tmp_path / "proxy.log")
    with found.log.open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)

    def serves() -> bool:
        assert process.poll() is None, found.log.read_text()
        try:
            is_closed = len(set(upstream_ports)) == 1
            return found.ask("GET", "/_/ready").status == (503 if is_closed else 200)
        except OSError:
            return False

    try:
        until(serves, f"{request.param} serves")
        yield found
    except BaseException:
        print(found.log.read_text()[-4000:])
        raise
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(PATIENCE)


def test_keys(proxy: Proxy) -> None:
    paths = ["/k", "//k", "/k/", "/a%2Fb//c", "/a/./../b", "/%7Ek"]
    for path in paths:
        put = proxy.ask("PUT", path, path.encode())
        got = proxy.ask("GET", path)
        assert (put.status, got.status) == (204, 200), path
        assert got.headers["etag"] == put.headers["etag"]
        assert got.headers["cache-control"] == "no-cache, no-transform"
    bodies = [proxy.ask("GET", path).body.decode() for path in paths]
    assert bodies == paths, "a path was changed"
    longest = bytes(range(256)) * 4096
    assert proxy.ask("PUT", "/long", longest).status == 204
    assert proxy.ask("GET", "/long").body == longest


def test_hosts_and_origins(proxy: Proxy) -> None:
    """The members see those of the client."""
    own = {"Origin": f"https://{NAME}:{proxy.port}"}
    assert proxy.ask("PUT", "/k", b"v", **own).status == 204
    assert proxy.ask("PUT", "/k", b"v", Origin="https://other.example").status == 403
    assert proxy.ask("GET", "/k", Host="other.example").status == 421


def test_a_watch_gets_each_event_at_once(proxy: Proxy) -> None:
    connection = proxy.connect()
    connection.request("GET", "/_/watch?key=/w", headers={"Host": NAME})
    stream = connection.getresponse()
    assert stream.readline() == b"event: ready\n"
    for number in range(3):
        assert proxy.ask("PUT", "/w", b"%d" % number).status == 204
        while not (line := stream.readline()).startswith(b'data: {"key"'):
            assert line, "the stream has ended"
        assert json.loads(line[6:])["value"] == str(number)
    connection.close()


@over_all_transports
def test_the_python_client(kind: str, proxy: Proxy) -> None:
    tls, value = TLS.from_files(proxy.authority.path), bytes(range(256)) * 4096
    with connect(kind, f"127.0.0.1:{proxy.port}", tls=tls) as client:
        revision = client.put("/client", value)
        found = client.get("/client")
        assert (found.value, found.revision) == (value, revision)
        assert client.stream(), "the client has checked that the backup is whole"


def test_grpc(proxy: Proxy) -> None:
    """Calls and streams of etcd's API."""
    with proxy.channel() as channel:
        # Clients of etcd keep the stream of requests open.
        asked: SimpleQueue[WatchRequest | None] = SimpleQueue()
        asked.put(WatchRequest(create_request=WatchCreateRequest(key=b"/g")))
        begin = method(channel, "etcdserverpb.Watch/Watch")
        watch = begin(iter(asked.get, None), timeout=PATIENCE)
        assert next(watch).created
        put = method(channel, "etcdserverpb.KV/Put")
        put(PutRequest(key=b"/g", value=b"v"), timeout=PATIENCE)
        [event] = next(watch).events
        assert event.kv.value == b"v"
        watch.cancel()
        asked.put(None)


def test_the_dashboard(proxy: Proxy) -> None:
    with (
        chromium(f"--host-resolver-rules=MAP {NAME} 127.0.0.1") as browser,
        open_page(browser, ignore_https_errors=True) as page,
    ):
        page.goto(f"https://{NAME}:{proxy.port}/_/ui/")
        page.get_by_text("All 3 members are connected").wait_for()
        write = "fetch('/page', {method: 'PUT', body: 'v'}).then((got) => got.status)"
        assert page.evaluate(write) == 204
    assert proxy.ask("GET", "/page").body == b"v"


def test_a_member_that_fails_is_avoided(proxy: Proxy, cluster: LocalCluster) -> None:
    follower = next(n for n in cluster.nodes.values() if n is not cluster.leader())
    follower.kill()
    try:
        for number in range(12):
            assert proxy.ask("PUT", f"/{number}x", b"v").status == 204
            assert proxy.ask("GET", f"/{number}x").body == b"v"
        if proxy.kind == "haproxy":
            down = f"kvdb/m{follower.number} is DOWN"
            until(lambda: down in proxy.log.read_text(), "the check has failed")
    finally:
        follower.start()
        follower.wait_ready()


@pytest.mark.parametrize("upstream_ports", ["dead"], indirect=True)
@pytest.mark.parametrize("api", ["http", "grpc"])
def test_a_dead_machine_is_taken_out_of_service(proxy: Proxy, api: str) -> None:
    """nginx counts a failure only if it gives up sooner than the client does."""
    tls = TLS.from_files(proxy.authority.path)
    with (
        Client(f"127.0.0.1:{proxy.port}", tls=tls, timeout=CALL_SECONDS) as client,
        proxy.channel() as channel,
    ):
        put = method(channel, "etcdserverpb.KV/Put")

        def write_to_each_member() -> None:
            for _ in range(3):
                if api == "http":
                    client.put("/dead", "v")
                else:
                    put(PutRequest(key=b"/dead", value=b"v"), timeout=CALL_SECONDS)

        def is_out() -> bool:
            try:
                write_to_each_member()
            except grpc.RpcError as error:
                # HAProxy ends a call that is still connecting when the checks fail.
                if (proxy.kind, error.code()) != (
                    "haproxy",
                    grpc.StatusCode.UNAVAILABLE,
                ):
                    raise
            backend = "kvdb" if api == "http" else "kvdb-grpc"
            said = "temporarily disabled", f"{backend}/m3 is DOWN"
            return said[proxy.kind == "haproxy"] in proxy.log.read_text()

        until(is_out, "the machine is out of service", 2 * CALL_SECONDS)
        for _ in range(5):
            write_to_each_member()
    assert proxy.log.read_text().count("upstream timed out") <= 2


@pytest.mark.parametrize("upstream_ports", ["closed"], indirect=True)
@pytest.mark.parametrize("proxy", ["haproxy"], indirect=True)
def test_a_write_that_haproxy_cannot_forward_is_unavailable(proxy: Proxy) -> None:
    until(lambda: "no server available" in proxy.log.read_text(), "the checks fail")
    tls = TLS.from_files(proxy.authority.path)
    with (
        Client(f"127.0.0.1:{proxy.port}", tls=tls, timeout=3) as client,
        pytest.raises(Unavailable, match="503"),
    ):
        client.put("/k", "v")


@pytest.mark.parametrize("proxy", ["haproxy"], indirect=True)
def test_haproxy_leaves_a_member_that_hangs(
    proxy: Proxy, cluster: LocalCluster
) -> None:
    follower = next(n for n in cluster.nodes.values() if n is not cluster.leader())

    def write(_: int) -> int | None:
        with suppress(ConnectionError):
            return proxy.ask("PUT", "/other", b"v").status
        return None

    def outcome(watch) -> object:
        try:
            return next(watch).events[0].kv.value
        except grpc.RpcError as error:
            return error.code()

    with ThreadPoolExecutor(3) as threads, proxy.channel() as channel:
        begin = method(channel, "etcdserverpb.Watch/Watch")
        create = WatchRequest(create_request=WatchCreateRequest(key=b"/hung"))
        watches = [begin(iter([create]), timeout=3 * CALL_SECONDS) for _ in range(3)]
        assert all(next(watch).created for watch in watches)  # one on each member
        follower.signal(signal.SIGSTOP)
        try:
            # The member may yet apply its write, so that must not get 503.
            assert set(threads.map(write, range(3))) <= {204, 502, None}
            down = f"kvdb-grpc/m{follower.number} is DOWN"
            until(lambda: down in proxy.log.read_text(), "the check has failed")
            put = method(channel, "etcdserverpb.KV/Put")
            for number in range(6):
                assert write(number) == 204
                put(PutRequest(key=b"/hung", value=b"v"), timeout=CALL_SECONDS)
            outcomes = [outcome(watch) for watch in watches]
            assert outcomes.count(b"v") == 2
            assert grpc.StatusCode.DEADLINE_EXCEEDED not in outcomes, "it stayed open"
        finally:
            follower.signal(signal.SIGCONT)
        up = f"kvdb/m{follower.number} is UP"
        until(lambda: up in proxy.log.read_text(), "the member is back in service")


@pytest.mark.parametrize("proxy", ["nginx"], indirect=True)
def test_refusals_do_not_outlast_their_cause(
    proxy: Proxy, cluster: LocalCluster
) -> None:
    nodes = list(cluster.nodes.values())
    for node in nodes[1:]:
        node.kill()
    try:
        until(lambda: proxy.ask("GET", "/_/ready").status != 200, "the leader is lost")
        assert {proxy.ask("GET", "/_/ready").status for _ in range(6)} == {503}
    finally:
        for node in nodes[1:]:
            node.start()
        for node in nodes:
            node.wait_ready()
    assert proxy.ask("PUT", "/again", b"v").status == 204
    assert "no live upstreams" not in proxy.log.read_text()
