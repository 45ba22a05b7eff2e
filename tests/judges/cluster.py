"""
A new cluster for one judge.

Its members take the options of etcd: the same judges can run against a real etcd, which
is how the numbers in the catalogue were counted.
"""

from __future__ import annotations

import base64
import json
import secrets
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from attrs import define, field

from tests.judges.checks import wait
from tests.judges.programs import flags, running
from tests.support.certificates import Authority, Pair
from tests.support.host import cpu_times
from tests.support.processes import Answer, ask, free_ports


@define(eq=False)
class Security:
    """
    The certificates and the password of a cluster that admits only its users.

    @ivar member: the certificate of all members.
    @ivar client: a certificate that logs in over gRPC as a user with the role `root`.
    @ivar tls: has a certificate without a common name, because etcd's JSON gateway
        refuses any other.  It logs nobody in, so such calls need root's password.
    """

    authority: Authority
    member: Pair = field(init=False)
    client: Pair = field(init=False)
    tls: ssl.SSLContext = field(init=False)
    password: str = field(factory=secrets.token_hex)

    def __attrs_post_init__(self) -> None:
        self.member = self.authority.issue("127.0.0.1")
        self.client = self.authority.issue(subject="CN=client")
        nameless = self.authority.issue(subject="O=judge")
        self.tls = self.authority.client_context()
        self.tls.load_cert_chain(nameless.cert, nameless.key)

    def options(self) -> dict[str, object]:
        """The members' options for TLS with clients and with each other."""
        options = {
            "cert-file": self.member.cert,
            "key-file": self.member.key,
            "trusted-ca-file": self.authority.path,
            "client-cert-auth": "true",
        }
        return options | {f"peer-{name}": value for name, value in options.items()}


@define(eq=False)
class Cluster:
    """
    Members, numbered from 0.

    @ivar ports: for clients.
    @ivar peers: the URL of each for the others, by name.
    @ivar security: None for a cluster without TLS and users.
    """

    program: str
    directory: Path
    ports: list[int]
    peers: dict[str, str]
    _stack: ExitStack
    _running: dict[int, subprocess.Popen[bytes]] = field(factory=dict)
    security: Security | None = None
    _has_users: bool = False

    @property
    def addresses(self) -> list[str]:
        return [f"127.0.0.1:{port}" for port in self.ports]

    @property
    def urls(self) -> list[str]:
        scheme = "https" if self.security else "http"
        return [f"{scheme}://{address}" for address in self.addresses]

    def command(self, member: int) -> list[str]:
        """The command that starts a member."""
        name, peer = list(self.peers.items())[member]
        options = {
            "name": name,
            "data-dir": self.directory / name,
            "listen-client-urls": self.urls[member],
            "advertise-client-urls": self.urls[member],
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(map("=".join, self.peers.items())),
            "log-level": "error",
            **(self.security.options() if self.security else {}),
        }
        return [self.program, *flags(options)]

    def start(self, *members: int) -> None:
        """Start members, and wait until each answers a linearizable read."""
        for member in members:
            name = list(self.peers)[member]
            data = self.directory / name
            data.mkdir(mode=0o700, exist_ok=True)
            process = self._running[member] = self._stack.enter_context(
                running(self.command(member), self.directory / f"{name}.log")
            )
            (data / "pid").write_text(f"{process.pid}\n")
        for member in members:
            self._call(member, "kv/range", key="a")

    def stop(self, *, gently: bool = True) -> None:
        """Stop all running members at the same time, or kill them."""
        for process in self._running.values():
            (process.terminate if gently else process.kill)()
        while self._running:
            self._running.popitem()[1].wait(60)

    @contextmanager
    def without(self, *members: int, gently: bool = False) -> Iterator[None]:
        """Kill members, or stop them `gently`, and start them after the block."""
        for member in members:
            process = self._running.pop(member)
            (process.terminate if gently else process.kill)()
            process.wait(60)
        yield
        self.start(*members)

    def leader(self) -> int:
        """The member that leads, once there is one."""

        def leads(member: int) -> bool:
            status = self._call(member, "maintenance/status")
            return status.get("leader") == status["header"]["member_id"]

        return wait(lambda: list(filter(leads, self._running)), "a member leads")[0]

    def put(self, key: str, value: str) -> None:
        self._call(min(self._running), "kv/put", key=key, value=value)

    def delete(self, prefix: str) -> None:
        end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
        self._call(min(self._running), "kv/deleterange", key=prefix, range_end=end)

    def processor_seconds(self) -> float:
        """What the running members have used."""
        return sum(sum(cpu_times(one.pid)) for one in self._running.values())

    def add_users(self) -> None:
        """Create root and the user of `security.client`, and enable authentication."""
        root = {"name": "root", "password": self.security.password}
        client = {"name": "client", "options": {"no_password": True}}
        self._repeat(0, "auth/role/add", {"name": "root"})
        for user in (root, client):
            self._repeat(0, "auth/user/add", user)
            self._repeat(0, "auth/user/grant", {"user": user["name"], "role": "root"})
        self._repeat(0, "auth/enable", {})
        self._has_users = True

    def ask(self, member: int, method: str, body: object, token: str = "") -> Answer:
        """Make one call as JSON, which is anonymous without a token."""
        return ask(
            "POST",
            f"{self.urls[member]}/v3/{method}",
            json.dumps(body).encode(),
            {"Authorization": token} if token else None,
            timeout=5,
            tls=self.security and self.security.tls,
        )

    def _call(self, member: int, method: str, **fields: str) -> Any:
        """Repeat a call whose fields are all bytes until it succeeds."""
        body = {k: base64.b64encode(v.encode()).decode() for k, v in fields.items()}
        return self._repeat(member, method, body)

    def _repeat(self, member: int, method: str, body: object) -> Any:
        """Repeat a call until it succeeds, as root if the cluster has users."""

        def call() -> Any:
            token = ""
            # Each attempt logs in, because an etcd forgets its tokens in a restart.
            if self._has_users:
                root = {"name": "root", "password": self.security.password}
                login = self.ask(member, "auth/authenticate", root)
                if login.status != 200:
                    return None
                token = login.json()["token"]
            answer = self.ask(member, method, body, token)
            return answer.status == 200 and answer.json()

        return wait(call, f"{self.urls[member]}/v3/{method}")


@contextmanager
def running_cluster(
    program: str,
    directory: Path,
    size: int,
    first: int | None = None,
    *,
    is_secured: bool = False,
) -> Iterator[Cluster]:
    """
    A cluster that ends with the block.

    @param first: the port of the first member, if a suite wants a certain one.
    @param is_secured: whether it has TLS and users.
    """
    clients, peers = free_ports(size), free_ports(size)
    if first is not None:
        clients[0] = first
    security = Security(Authority(directory / "store-tls")) if is_secured else None
    host = f"{'https' if is_secured else 'http'}://127.0.0.1"
    # The names are those that some suites expect.
    members = {f"pifpaf{n}": f"{host}:{port}" for n, port in enumerate(peers)}
    with ExitStack() as stack:
        cluster = Cluster(
            program, directory, clients, members, stack, security=security
        )
        cluster.start(*range(size))
        if is_secured:
            cluster.add_users()
        yield cluster
