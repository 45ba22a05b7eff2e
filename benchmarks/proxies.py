"""
Runs nginx or HAProxy with the configuration in docs/guides/proxies.md.

Rules:

* Only addresses, names and paths of the guide are replaced, and none of its options.
"""

from __future__ import annotations

import contextlib
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks.dialect import Request, ask
from benchmarks.process import LOOPBACK, Failed, Process
from benchmarks.systems.base import HttpCluster
from benchmarks.systems.kvdb import Kvdb
from tests.support.host import free_ports, until

GUIDE: Final = Path(__file__).parent.parent / "docs/guides/proxies.md"
NAME: Final = "db.example.org"
LOG_NAME: Final = "proxy.log"

NGINX: Final = """
daemon off;
master_process off;
pid {directory}/nginx.pid;
error_log stderr warn;
events {{ worker_connections 16000; }}
http {{
    access_log off;
    client_body_temp_path {directory}/body;
    proxy_temp_path {directory}/proxy;
    fastcgi_temp_path {directory}/fastcgi;
    uwsgi_temp_path {directory}/uwsgi;
    scgi_temp_path {directory}/scgi;
{page}
}}
"""
"""What surrounds nginx's block.  Debian's 768 connections would stop a flood early."""

HAPROXY: Final = """
defaults
    mode http
    timeout connect 5000
    timeout client 50000
    timeout server 50000

{page}
"""
"""What precedes HAProxy's block, as Debian has it."""


def configuration(kind: str, members: list[int], port: int, pair: str, ca: str) -> str:
    """
    The guide's block for the proxy `kind`, with local ports and files.

    @param pair: the path of the proxy's certificate and key, without their suffixes.
    @raise Failed: the block has an address or port that is not replaced.
    """
    pattern = rf"^```{kind}\n(.*?)^```$"
    [text] = re.findall(pattern, GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    replaced = {
        f"10.0.0.{n}:12380": f"{LOOPBACK}:{p}" for n, p in enumerate(members, 1)
    }
    replaced |= {
        "listen 443 ": f"listen {LOOPBACK}:{port} ",
        "bind :443 ": f"bind {LOOPBACK}:{port} ",
        f"/etc/ssl/{NAME}": pair,
        "/etc/ssl/kvdb-ca.crt": ca,
    }
    for old, new in replaced.items():
        text = text.replace(old, new)
    if left := re.search(r"10\.0\.0\.\S+|\bport \d+", text):
        raise Failed(f"{GUIDE.name} has `{left[0]}`: replace it in {__name__}")
    return str(text)


@contextlib.contextmanager
def proxy_for(cluster: HttpCluster, kind: str) -> Iterator[str]:
    """
    Run "nginx" or "haproxy" in front of a cluster with TLS, and yield its address.

    @raise Failed: the proxy is not installed, does not start, or ends early.
    """
    program = shutil.which(kind) or shutil.which(kind, path="/usr/sbin")
    if program is None:
        raise Failed(f"{kind} is not installed: apt-get install {kind}")
    certificates, directory = cluster.certificates, cluster.directory
    assert certificates is not None, "the guide's proxies require TLS"
    pair = str(certificates.directory / LOOPBACK)
    both = Path(f"{pair}.crt").read_bytes() + Path(f"{pair}.key").read_bytes()
    Path(f"{pair}.pem").write_bytes(both)
    [port] = free_ports(1)
    ports = [int(member.address.rpartition(":")[2]) for member in cluster.members]
    page = configuration(kind, ports, port, pair, str(certificates.ca_file))
    ready_path = "/_/ready" if isinstance(cluster, Kvdb) else "/health"
    # The members' certificate has no DNS name, so proxies verify its common name.
    page = page.replace(NAME, "kvdb").replace("/_/ready", ready_path)
    main = directory / "proxy.conf"
    if kind == "nginx":
        main.write_text(NGINX.format(directory=directory, page=page))
        command = [program, "-c", str(main), "-e", "stderr"]
    else:
        main.write_text(HAPROXY.format(page=page))
        command = [program, "-db", "-f", str(main)]
    process = Process(kind, command, directory, directory / LOG_NAME)
    address, tls = f"{LOOPBACK}:{port}", certificates.client_context()

    def serves() -> bool:
        process.require_alive()
        answer = ask(address, Request("GET", ready_path), tls=tls)
        return answer is not None and answer.done

    process.start()
    try:
        until(serves, f"{kind} serves")
        yield address
        process.require_alive()
    finally:
        process.kill()


def count_downs(log: str) -> int:
    """
    How often a proxy's log says that it took a member out of service.  A member that
    nginx avoids still serves as a backup, so only the lack of any member counts.
    """
    return log.count("is DOWN, reason") + log.count("no live upstreams")
