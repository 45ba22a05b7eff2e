"""Real nginx and HAProxy, with the configurations of the guide to proxies."""

from __future__ import annotations

import contextlib
import functools
import http.client
import re
import socket
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import grpc
import pytest
from attrs import frozen

from benchmarks import proxies
from tests.support import ROOT
from tests.support.certificates import Authority, Pair
from tests.support.processes import PATIENCE, Answer, end_with_tests, free_ports, until

NAME: Final = "db.example.org"
PAGE: Final = "docs/guides/proxies.md"

DEFAULT_SILENCE_SECONDS: Final = 1
"""The silence after which an impatient proxy ends a call, unless the guide's
configuration allows more.  It stands for the proxies' defaults of 50 s or more."""


@frozen
class Example:
    """
    One configuration of the guide.

    @ivar program: "nginx" or "haproxy".
    @ivar file: its name in examples/.
    @ivar commit: in place of `file`, an earlier commit whose guide shows it.
    """

    program: str
    passes_tcp: bool
    file: str = ""
    commit: str | None = None

    def text(self) -> str:
        """The configuration as a user copies it."""
        if self.commit is None:
            return (proxies.EXAMPLES / self.file).read_text()
        block = rf"(?ms)^```{self.program}\n(.*?)^```$"
        return str(re.findall(block, _page(self.commit))[0])


CURRENT: Final = {
    "haproxy": Example("haproxy", passes_tcp=True, file="haproxy.cfg"),
    "nginx": Example("nginx", passes_tcp=True, file="nginx-tcp.conf"),
    "nginx-tls": Example("nginx", passes_tcp=False, file="nginx-tls.conf"),
}
"""The configurations to which the guide links."""

EXAMPLES: Final = CURRENT | {
    "haproxy-0.9.0": Example("haproxy", passes_tcp=False, commit="fc37846"),
    "nginx-0.9.0": Example("nginx", passes_tcp=False, commit="fc37846"),
}
"""The guide's configurations, and those that users of release 0.9.0 have copied."""


@functools.cache
def _page(commit: str) -> str:
    command = ["git", "show", f"{commit}:{PAGE}"]
    shown = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if shown.returncode:
        pytest.skip(f"this checkout lacks the commit {commit}")
    return shown.stdout.decode()


@frozen
class Proxy:
    """
    A running proxy, and how its clients reach it.

    @ivar ca_file: verifies the certificate that clients see.
    @ivar login: the certificate that clients present, if any.
    """

    example: Example
    port: int
    ca_file: str
    log: Path
    login: Pair | None = None

    @property
    def address(self) -> str:
        """The host and port at which the proxy listens."""
        return f"127.0.0.1:{self.port}"

    def connect(self, timeout: float = PATIENCE) -> http.client.HTTPConnection:
        """Open a connection, as a client that has looked up `NAME`."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca_file)
        if self.login is not None:
            context.load_cert_chain(self.login.cert, self.login.key)
        connection = http.client.HTTPConnection(NAME, self.port)
        connection.auto_open = 0  # the name must never be looked up
        with socket.create_connection(("127.0.0.1", self.port), timeout) as plain:
            connection.sock = context.wrap_socket(plain, server_hostname=NAME)
        return connection

    def ask(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> Answer:
        """Send a request on a new connection."""
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            found = {name.lower(): value for name, value in answer.headers.items()}
            return Answer(answer.status, answer.read(), found)

    def channel(self) -> grpc.Channel:
        """A channel of gRPC that shares its connection with no other."""
        files = [self.ca_file]
        if self.login is not None:
            files += [self.login.key, self.login.cert]
        credentials = grpc.ssl_channel_credentials(
            *(Path(file).read_bytes() for file in files)
        )
        options = [
            ("grpc.ssl_target_name_override", NAME),
            ("grpc.use_local_subchannel_pool", 1),
        ]
        return grpc.secure_channel(self.address, credentials, options)

    def wait_for_log(self, text: str) -> None:
        """Wait until the proxy has logged `text`."""
        until(lambda: text in self.log.read_text(), f"the proxy logs `{text}`")


@contextlib.contextmanager
def running_proxy(
    example: Example,
    members: Sequence[tuple[str, int]],
    members_ca: str,
    directory: Path,
    is_impatient: bool = False,
) -> Iterator[Proxy]:
    """
    Run a proxy, and yield it once it listens.  If the test fails, its log is printed.

    @param members: for each member, its address for clients and its port for probes.
    @param members_ca: the file of the CA that has signed the members' certificates.
    @param is_impatient: whether the proxy's defaults are `DEFAULT_SILENCE_SECONDS`.
    """
    if problem := proxies.absence(example.program):
        pytest.skip(problem)
    directory.mkdir(exist_ok=True)
    [port] = free_ports(1)
    text, ca_file = proxies.localized(example.text(), port, members), members_ca
    if not example.passes_tcp:
        ca_file = _issue_certificate(directory)
        text = text.replace(f"/etc/ssl/{NAME}", str(directory / NAME))
        text = text.replace("/etc/ssl/kvdb-ca.crt", members_ca)
        if example.program == "nginx":
            text = _in_http_block(text, directory)
    if is_impatient:
        text = _with_short_defaults(example, text)
    command = proxies.prepare(example.program, text, directory)
    proxy = Proxy(example, port, ca_file, directory / proxies.LOG_NAME)
    with proxy.log.open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    end_with_tests(process.pid)

    def listens() -> bool:
        assert process.poll() is None, "the proxy has ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        until(listens, f"{example.program} listens")
        yield proxy
    except BaseException:
        print(proxy.log.read_text()[-4000:])
        raise
    finally:
        process.kill()
        process.wait(PATIENCE)


def _issue_certificate(directory: Path) -> str:
    """Write the proxy's own certificate and key, and return the file of their CA."""
    authority = Authority(directory / "ca")
    issued = authority.issue(NAME, "127.0.0.1")
    cert, key = Path(issued.cert).read_bytes(), Path(issued.key).read_bytes()
    for suffix, content in (("crt", cert), ("key", key), ("pem", cert + key)):
        (directory / f"{NAME}.{suffix}").write_bytes(content)
    return authority.path


def _in_http_block(text: str, directory: Path) -> str:
    """Surround a file of `conf.d` as Debian does, with paths for any user."""
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    paths = "".join(f"{kind}_temp_path {directory / kind};\n" for kind in kinds)
    return f"http {{\naccess_log off;\n{paths}{text}}}\n"


def _with_short_defaults(example: Example, text: str) -> str:
    """Set short timeouts at the outer level, where the guide's own override them."""
    short = f"{DEFAULT_SILENCE_SECONDS}s"
    if example.program == "haproxy":
        return f"    timeout client {short}\n    timeout server {short}\n{text}"
    names = ["proxy_timeout"]
    if not example.passes_tcp:
        names = ["proxy_read_timeout", "grpc_read_timeout", "client_body_timeout"]
    defaults = "".join(f"\n{name} {short};" for name in names)
    text, count = re.subn(r"(?m)^(stream|http) \{$", rf"\g<0>{defaults}", text)
    assert count == 1
    return text
