"""The configurations of docs/guides/proxies.md, in real nginx and HAProxy."""

from __future__ import annotations

import json
import re
import signal
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from typing import Any

import grpc
import pytest
from attrs import evolve

from kvdb.api.etcd.messages import (
    LockRequest,
    PutRequest,
    WatchCreateRequest,
    WatchRequest,
)
from kvdb.api.http.checks import IDEMPOTENCY_KEY
from kvdb.api.rest.endpoints import ENDPOINTS
from kvdb.client import TLS, OutcomeUnknown, Unavailable
from kvdb.client.sync import Client
from tests.api.dashboard.browser import chromium, open_page
from tests.client.network.transports import connect, over_all_transports
from tests.end_to_end.guide_cluster import MACHINES, guide_cluster, toml_blocks
from tests.end_to_end.proxies import (
    CURRENT,
    DEFAULT_SILENCE_SECONDS,
    EXAMPLES,
    NAME,
    PAGE,
    Proxy,
    running_proxy,
)
from tests.support import ROOT
from tests.support.certificates import Authority, Pair
from tests.support.grpc_methods import method
from tests.support.processes import PATIENCE, LocalCluster, Process, free_ports, until

CALL_SECONDS = 10
"""The deadline of a call that meets a dead machine; far below the proxies' defaults."""

CUT_OFF_SECONDS = 9
"""The guide's 6 s in which HAProxy cuts off a member, with a margin for slow CPUs."""

Members = list[tuple[str, int]]
"""For each member, its address for the proxy and its port for probes."""


def through(*names: str) -> pytest.MarkDecorator:
    """Run a test only with these configurations, instead of all `EXAMPLES`."""
    return pytest.mark.parametrize("proxy", names, indirect=True)


@pytest.fixture(scope="module")
def members_ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("members-ca") / "ca")


@pytest.fixture(scope="module")
def members() -> Members:
    """The proxy uses TLS.  The test itself uses the members' plain ports."""
    ports = free_ports(6)
    return [(f"127.0.0.1:{ports[index]}", ports[index + 3]) for index in range(3)]


@pytest.fixture(scope="module")
def cluster(
    tmp_path_factory: pytest.TempPathFactory, members_ca: Authority, members: Members
) -> Iterator[LocalCluster]:
    issued = members_ca.issue(NAME, "127.0.0.1")
    options = ["--cert-file", str(issued.cert), "--key-file", str(issued.key)]
    found = LocalCluster(
        tmp_path_factory.mktemp("members"), ["--allowed-hosts", NAME, *options]
    )
    found.prepare(3)
    for node, (address, probe_port) in zip(found.nodes.values(), members, strict=True):
        at = node.options.index("--port")
        urls = f"{node.url},https://{address}"
        node.options[at : at + 2] = ["--listen-client-urls", urls]
        node.options += ["--listen-metrics-urls", f"http://127.0.0.1:{probe_port}"]
    try:
        found.start()
        yield found
    finally:
        found.end()


@pytest.fixture
def upstreams(request: pytest.FixtureRequest, members: Members) -> Iterator[Members]:
    """
    The members in the configuration.  The parameter "dead" silences the last one, and
    "closed" closes the ports of all.
    """
    fault = getattr(request, "param", None)
    if fault == "closed":
        [port] = free_ports(1)
        yield [(f"127.0.0.1:{port}", port)] * 3
    elif fault == "dead":
        # A listener whose backlog is full ignores connections, as a dead machine does.
        with (
            socket.create_server(("127.0.0.1", 0), backlog=0) as listener,
            socket.create_connection(listener.getsockname()),
        ):
            port = listener.getsockname()[1]
            yield [*members[:2], (f"127.0.0.1:{port}", port)]
    else:
        yield members


@pytest.fixture(params=EXAMPLES)
def proxy(
    request: pytest.FixtureRequest,
    cluster: LocalCluster,
    members_ca: Authority,
    upstreams: Members,
    tmp_path: Path,
) -> Iterator[Proxy]:
    """A proxy in front of the cluster."""
    example = EXAMPLES[request.param]
    with running_proxy(example, upstreams, members_ca.path, tmp_path) as found:
        yield found


def a_follower(cluster: LocalCluster) -> Process:
    leader = cluster.leader()
    return next(node for node in cluster.nodes.values() if node is not leader)


@contextmanager
def hung(member: Process) -> Iterator[None]:
    """Stop a member's process.  Its kernel still accepts connections."""
    member.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        member.signal(signal.SIGCONT)
        member.wait_ready()


def encoded(text: str) -> str:
    """A key, name or value in etcd's JSON API."""
    return b64encode(text.encode()).decode()


def call_json(proxy: Proxy, path: str, **fields: object) -> Any:
    """Call etcd's JSON API, and return its response."""
    answer = proxy.ask("POST", f"/v3/{path}", json.dumps(fields).encode())
    assert answer.status == 200, answer
    return answer.json()


def begin_json(
    stack: ExitStack, proxy: Proxy, path: str, **fields: object
) -> HTTPConnection:
    """Send a call of etcd's JSON API on a connection that `stack` closes."""
    connection = stack.enter_context(closing(proxy.connect()))
    connection.request("POST", f"/v3/{path}", json.dumps(fields))
    return connection


def json_stream(
    stack: ExitStack, proxy: Proxy, path: str, **fields: object
) -> HTTPResponse:
    """Begin a streaming call of etcd's JSON API, which `stack` ends."""
    return stack.enter_context(begin_json(stack, proxy, path, **fields).getresponse())


def next_result(stream: HTTPResponse) -> Any:
    return json.loads(stream.readline())["result"]


def grpc_watch(stack: ExitStack, proxy: Proxy, key: str) -> Any:
    """Open a watch on a channel of its own, which `stack` closes."""
    channel = stack.enter_context(proxy.channel())
    # Clients of etcd keep the stream of requests open.
    requests: SimpleQueue[WatchRequest | None] = SimpleQueue()
    requests.put(WatchRequest(create_request=WatchCreateRequest(key=key.encode())))
    stack.callback(requests.put, None)
    begin = method(channel, "etcdserverpb.Watch/Watch")
    watch = begin(iter(requests.get, None), timeout=PATIENCE)
    assert next(watch).created
    return watch


def test_each_configuration_of_the_guide_is_tested() -> None:
    linked = re.findall(r"\(\.\./\.\./examples/(.+?)\)", (ROOT / PAGE).read_text())
    assert set(linked) == {example.file for example in CURRENT.values()}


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


@contextmanager
def losing_responses(member: Process, issued: Pair, keys: list[str]) -> Iterator[int]:
    """
    Yield the port of a relay to `member` that loses every other response, and adds each
    request's idempotency key to `keys`.
    """

    class Relay(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            answer = member.ask(self.command, self.path, body, dict(self.headers))
            keys.append(self.headers["Idempotency-Key"])
            if len(keys) % 2 == 0:
                self.send_response(answer.status)
                self.send_header("Content-Length", "0")
                self.end_headers()

        do_DELETE = do_PUT

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(issued.cert, issued.key)
    with ThreadingHTTPServer(("127.0.0.1", 0), Relay) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def test_a_write_that_nginx_repeats_is_applied_once(
    cluster: LocalCluster, members_ca: Authority, tmp_path: Path
) -> None:
    keys: list[str] = []
    with losing_responses(a_follower(cluster), members_ca.issue(NAME), keys) as port:
        relays = [(f"127.0.0.1:{port}", port)] * 3
        example = CURRENT["nginx-tls"]
        with running_proxy(example, relays, members_ca.path, tmp_path) as proxy:
            absent = {"If-None-Match": "*"}
            assert proxy.ask("PUT", "/once", b"1", **absent).status == 204
            assert proxy.ask("DELETE", "/once", **{"If-Match": "*"}).status == 204
            own = {"Idempotency-Key": "own", **absent}
            assert proxy.ask("PUT", "/once", b"2", **own).status == 204
    assert keys[::2] == keys[1::2]
    assert (len(set(keys)), keys[-1]) == (3, "own")


def test_no_route_refuses_the_idempotency_key_that_nginx_adds() -> None:
    repeated = [one for one in ENDPOINTS if one.method in ("PUT", "DELETE")]
    assert repeated
    assert [one.path for one in repeated if IDEMPOTENCY_KEY not in one.heeds] == []


def test_hosts_and_origins(proxy: Proxy) -> None:
    """The members see those of the client."""
    own = {"Origin": f"https://{NAME}:{proxy.port}"}
    assert proxy.ask("PUT", "/k", b"v", **own).status == 204
    assert proxy.ask("PUT", "/k", b"v", Origin="https://other.example").status == 403
    assert proxy.ask("GET", "/k", Host="other.example").status == 421


def test_a_watch_gets_each_event_at_once(proxy: Proxy) -> None:
    with closing(proxy.connect()) as connection:
        connection.request("GET", "/_/watch?key=/w")
        with connection.getresponse() as stream:
            assert stream.readline() == b"event: ready\n"
            for number in range(3):
                assert proxy.ask("PUT", "/w", b"%d" % number).status == 204
                while not (line := stream.readline()).startswith(b'data: {"key"'):
                    assert line, "the stream has ended"
                assert json.loads(line[6:])["value"] == str(number)


def test_a_json_watch_gets_each_event_at_once(proxy: Proxy) -> None:
    key = encoded("/json")
    with ExitStack() as stack:
        watch = json_stream(stack, proxy, "watch", create_request={"key": key})
        assert next_result(watch)["created"]
        for value in map(encoded, "abc"):
            call_json(proxy, "kv/put", key=key, value=value)
            [event] = next_result(watch)["events"]
            assert event["kv"]["value"] == value


def test_a_proxy_may_buffer_downloads(cluster: LocalCluster) -> None:
    """Otherwise a slow client holds the member, and its restart breaks the download."""
    node = cluster.nodes[1]
    for number in range(10):
        assert node.put(f"large/{number}", bytes(1_000_000)).status == 204
    large = {"key": encoded("/large/"), "range_end": encoded("/large0")}
    for answer in (
        node.ask("GET", "/_/snapshot"),
        node.ask("POST", "/v3/maintenance/snapshot", b"{}"),
        node.ask("POST", "/v3/kv/range", json.dumps(large).encode()),
    ):
        names = {name.lower() for name in answer.headers}
        assert answer.status == 200 and "x-accel-buffering" not in names
    assert "transfer-encoding" in names, "the range was streamed"


@over_all_transports
def test_the_python_client(kind: str, proxy: Proxy) -> None:
    tls, value = TLS.from_files(proxy.ca_file), bytes(range(256)) * 4096
    with connect(kind, proxy.address, tls=tls) as client:
        revision = client.put("/client", value)
        found = client.get("/client")
        assert (found.value, found.revision) == (value, revision)
        assert client.stream(), "the client has checked that the backup is whole"


def test_grpc(proxy: Proxy) -> None:
    """Calls and streams of etcd's API."""
    with ExitStack() as stack, proxy.channel() as channel:
        watch = grpc_watch(stack, proxy, "/g")
        put = method(channel, "etcdserverpb.KV/Put")
        put(PutRequest(key=b"/g", value=b"v"), timeout=PATIENCE)
        [event] = next(watch).events
        assert event.kv.value == b"v"


@pytest.mark.parametrize("name", CURRENT)
def test_calls_may_stay_silent(
    name: str,
    cluster: LocalCluster,
    members: Members,
    members_ca: Authority,
    tmp_path: Path,
) -> None:
    """Watches, locks and elections wait for longer than the proxy's defaults allow."""
    with ExitStack() as stack:
        proxy = stack.enter_context(
            running_proxy(
                CURRENT[name], members, members_ca.path, tmp_path, is_impatient=True
            )
        )
        key, election = f"/{name}/key", encoded(f"/{name}/election")
        json_lock, grpc_lock = f"/{name}/json-lock", f"/{name}/grpc-lock"
        waiter = call_json(proxy, "lease/grant", TTL=int(PATIENCE))["ID"]
        holder = call_json(proxy, "lease/grant", TTL=int(PATIENCE))["ID"]
        call_json(proxy, "kv/put", key=encoded(key), lease=holder)
        for lock in (json_lock, grpc_lock):
            call_json(proxy, "lock/lock", name=encoded(lock), lease=holder)
        call_json(proxy, "election/campaign", name=election, lease=holder)

        watch = json_stream(stack, proxy, "watch", create_request={"key": encoded(key)})
        assert next_result(watch)["created"]
        observer = json_stream(stack, proxy, "election/observe", name=election)
        assert next_result(observer)["kv"]["lease"] == holder
        waits = [
            begin_json(stack, proxy, path, name=wanted, lease=waiter)
            for path, wanted in (
                ("lock/lock", encoded(json_lock)),
                ("election/campaign", election),
            )
        ]
        watch_over_grpc = grpc_watch(stack, proxy, key)
        locking = method(stack.enter_context(proxy.channel()), "v3lockpb.Lock/Lock")
        request = LockRequest(name=grpc_lock.encode(), lease=int(waiter))
        lock_over_grpc = locking.future(request, timeout=PATIENCE)
        with pytest.raises(grpc.FutureTimeoutError):
            lock_over_grpc.result(2 * DEFAULT_SILENCE_SECONDS)

        call_json(proxy, "lease/revoke", ID=holder)
        assert next_result(watch)["events"][0]["type"] == "DELETE"
        assert next_result(observer)["kv"]["lease"] == waiter
        statuses = [stack.enter_context(one.getresponse()).status for one in waits]
        assert statuses == [200, 200]
        assert next(watch_over_grpc).events
        assert lock_over_grpc.result().key


@through(*CURRENT)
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


def test_the_steps_for_a_cluster_from_init(tmp_path: Path) -> None:
    """Passwords log in through each proxy, and certificates where TCP passes."""
    names, options = toml_blocks(PAGE)
    admin, web = tmp_path / "kvdb-cluster/admin", tmp_path / "kvdb-cluster/client-web"
    ca_file = str(admin / "ca.crt")
    with guide_cluster(tmp_path) as cluster:
        # The Python client would look the name up, so it uses the proxy's address.
        names = names.replace("]", ', "127.0.0.1"]')
        description = admin / "cluster.toml"
        description.write_text(names + description.read_text())
        members = []
        for number, probe_port in zip(MACHINES, free_ports(3), strict=True):
            host = f"127.0.0.{number}"
            own = options.replace("0.0.0.0:12381", f"{host}:{probe_port}")
            cluster.add_machine_options(own.replace("[", "[machines.", 1), number)
            members.append((host + cluster.replaced[":12380"], probe_port))
        cluster.run(
            "kvdbctl apply",
            "kvdbctl cert issue web",
            "kvdbctl user add web --no-password --role root",
        )
        token = "root." + (admin / "password").read_text().strip()
        login = Pair(str(web / "client.crt"), str(web / "client.key"))
        for name, example in CURRENT.items():
            with running_proxy(example, members, ca_file, tmp_path / name) as proxy:
                for _ in members:
                    assert proxy.ask("PUT", "/k", b"v").status == 401
                for _ in members:
                    answer = proxy.ask("PUT", "/k", Authorization=f"Bearer {token}")
                    assert answer.status == 204
                if example.passes_tcp:
                    write_with_certificate(evolve(proxy, login=login))
                assert "DOWN" not in proxy.log.read_text()


def write_with_certificate(proxy: Proxy) -> None:
    """Write through each API, with no other credentials than `proxy.login`."""
    assert proxy.login is not None
    assert proxy.ask("PUT", "/k", b"v").status == 204
    call_json(proxy, "kv/put", key=encoded("/k"))
    with proxy.channel() as channel:
        method(channel, "etcdserverpb.KV/Put")(PutRequest(key=b"/k"), timeout=PATIENCE)
    tls = TLS.from_files(proxy.ca_file, proxy.login.cert, proxy.login.key)
    with Client(proxy.address, tls=tls, timeout=PATIENCE) as client:
        client.put("/k", "v")


@through(*CURRENT)
def test_a_member_that_fails_is_avoided(proxy: Proxy, cluster: LocalCluster) -> None:
    follower = a_follower(cluster)
    follower.kill()
    try:
        for number in range(12):
            assert proxy.ask("PUT", f"/{number}x", b"v").status == 204
            assert proxy.ask("GET", f"/{number}x").body == b"v"
        if proxy.example.program == "haproxy":
            proxy.wait_for_log(f"kvdb/m{follower.number} is DOWN")
    finally:
        follower.start()
        follower.wait_ready()


@pytest.mark.parametrize("upstreams", ["dead"], indirect=True)
@pytest.mark.parametrize(
    ("proxy", "api"),
    [
        ("haproxy", "http"),
        ("nginx", "http"),
        ("nginx-tls", "http"),
        ("nginx-tls", "grpc"),
    ],
    indirect=["proxy"],
)
def test_a_dead_machine_is_taken_out_of_service(proxy: Proxy, api: str) -> None:
    """nginx counts a failure only if it gives up sooner than the client does."""
    tls = TLS.from_files(proxy.ca_file)
    is_haproxy = proxy.example.program == "haproxy"
    logged = "kvdb/m3 is DOWN" if is_haproxy else "temporarily disabled"

    def write_to_each_member() -> None:
        # A proxy that passes TCP chooses a member for each connection.
        for _ in range(3):
            if api == "http":
                with Client(proxy.address, tls=tls, timeout=CALL_SECONDS) as client:
                    client.put("/dead", "v")
            else:
                with proxy.channel() as channel:
                    put = method(channel, "etcdserverpb.KV/Put")
                    put(PutRequest(key=b"/dead", value=b"v"), timeout=CALL_SECONDS)

    def is_out() -> bool:
        write_to_each_member()
        return logged in proxy.log.read_text()

    until(is_out, "the machine is out of service", 2 * CALL_SECONDS)
    for _ in range(5):
        write_to_each_member()
    assert proxy.log.read_text().count("upstream timed out") <= 2


@pytest.mark.parametrize("upstreams", ["closed"], indirect=True)
@through("haproxy", "nginx", "haproxy-0.9.0")
def test_a_write_that_reaches_no_member_is_unavailable(proxy: Proxy) -> None:
    if proxy.example.program == "haproxy":
        proxy.wait_for_log("no server available")
    tls = TLS.from_files(proxy.ca_file)

    def is_unavailable() -> bool:
        with (
            Client(proxy.address, tls=tls, timeout=1) as client,
            pytest.raises((Unavailable, OutcomeUnknown)) as raised,
        ):
            client.put("/k", "v")
        # The timeout may end a last attempt that was sent, which is rightly in doubt.
        return raised.type is Unavailable

    until(is_unavailable, "the write has certainly failed")


@through("haproxy")
def test_haproxy_cuts_off_a_member_that_hangs(
    proxy: Proxy, cluster: LocalCluster
) -> None:
    follower = a_follower(cluster)

    def outcome(watch: Any) -> object:
        try:
            return next(watch).events[0].kv.value
        except grpc.RpcError as error:
            return error.code()

    with ExitStack() as stack:
        watches = [grpc_watch(stack, proxy, "/hung") for _ in cluster.nodes]
        with hung(follower):
            began = time.monotonic()
            proxy.wait_for_log(f"kvdb/m{follower.number} is DOWN")
            assert time.monotonic() - began < CUT_OFF_SECONDS
            for _ in range(6):
                assert proxy.ask("PUT", "/hung", b"v").status == 204
            outcomes = [outcome(watch) for watch in watches]
    assert outcomes.count(b"v") == 2
    assert grpc.StatusCode.UNAVAILABLE in outcomes
    proxy.wait_for_log(f"kvdb/m{follower.number} is UP")


@through("nginx")
def test_behind_nginx_clients_leave_a_hung_member_by_themselves(
    proxy: Proxy, cluster: LocalCluster
) -> None:
    tls = TLS.from_files(proxy.ca_file)

    def write(_: object) -> None:
        with Client(proxy.address, tls=tls, timeout=PATIENCE) as client:
            client.put("/hung", "v")

    def gets_no_handshake() -> bool:
        with suppress(TimeoutError):
            proxy.connect(timeout=1).close()
            return False
        return True

    with hung(a_follower(cluster)), ThreadPoolExecutor(3) as threads:
        list(threads.map(write, cluster.nodes))
        until(gets_no_handshake, "nginx sends a connection to the hung member")
    assert "temporarily disabled" not in proxy.log.read_text()


@through("nginx-tls")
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
