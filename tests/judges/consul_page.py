"""
The commands of docs/guides/consul.md work as shown, with the real CoreDNS, dig
and HAProxy.

The page needs a cluster from `kvdbctl init`, so this part of the judge `coredns` runs
on kvdb even if the rest runs on a real etcd.
"""

from __future__ import annotations

import base64
import csv
import json
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from twisted.names import dns

from tests.end_to_end.guide_cluster import GuideCluster, guide_cluster
from tests.judges.checks import POLL_SECONDS, Checks, wait
from tests.judges.coredns import resolve, resolve_in_order
from tests.judges.programs import installed, running
from tests.support import ROOT
from tests.support.console_docs import steps_of
from tests.support.processes import ask, free_ports

PAGE: Final = "docs/guides/consul.md"
NAME: Final = "web.service.consul"
FIRST: Final = "192.0.2.1"
SECOND: Final = "192.0.2.2"

OUTAGE_SECONDS: Final = 20
"""Long enough for the cached record to expire, and for its refresh to time out."""

HAPROXY: Final = """\
defaults
    mode http
    timeout connect 5s
    timeout client 5s
    timeout server 5s
resolvers consul
    nameserver consul 127.0.0.1:{dns}
frontend statistics
    bind 127.0.0.1:{port}
    stats uri /
    stats show-legends
backend web
    server-template web 2 _web._tcp.service.consul resolvers consul init-addr none
"""
"""It has no checks and gets no requests, so it sends nothing to the servers."""

EXPORT: Final = [
    {"key": "config/web/", "flags": 0, "value": ""},
    {
        "key": "config/web/db/host",
        "flags": 42,
        "value": base64.b64encode(b"db.internal").decode(),
    },
]
"""A folder and a key, in the format of `consul kv export`."""


def judge(directory: Path, checks: Checks, program: str) -> None:
    """Type the page; then let a server fall sick, and stop the cluster."""
    directory.mkdir()
    (directory / "consul.json").write_text(json.dumps(EXPORT))
    dns_port, inner_port, *web_ports = free_ports(4)
    query = partial(resolve, dns_port, NAME)
    with guide_cluster(directory) as cluster, ExitStack() as stack:

        def type_section(heading: str) -> None:
            cluster.type(PAGE, heading)  # raises if a command or its output is wrong
            checks.check(f"the page: {heading}", True)

        # Each has its context, since a free port can contain the digits of another.
        cluster.replaced["-p 8600"] = f"-p {dns_port}"
        cluster.replaced[":8600 "] = f":{dns_port} "
        cluster.replaced[":8601"] = f":{inner_port}"
        cluster.replaced[" 8080 "] = f" {web_ports[0]} "
        cluster.run("kvdbctl apply")
        type_section("Copy the keys")
        type_section("Replace envconsul and consul lock")
        type_section("Create the users")
        cluster.run("cp -r kvdb-cluster/client-dns .")
        refusal = cluster.run("! kvdbctl --profile client-dns put /skydns/a b")
        checks.check("CoreDNS may not write", 'role with "write"' in refusal, refusal)

        stack.enter_context(_web_server(cluster, "web1", FIRST, web_ports[0]))
        [corefile] = re.findall(r"```text\n(.*?)```", (ROOT / PAGE).read_text(), re.S)
        (directory / "Corefile").write_text(cluster.shell.here(corefile))
        log = directory / "coredns.log"
        stack.enter_context(running([program], log, cwd=directory))
        wait(lambda: query() == {FIRST}, "the first server is registered")
        type_section("Look up a service")

        second = _web_server(cluster, "web2", SECOND, web_ports[1])
        health = stack.enter_context(second)
        both = {FIRST, SECOND}
        checks.soon("A of two servers", lambda: query() == both)
        checks.soon("SRV of two servers", lambda: query(dns.SRV) == set(web_ports))
        firsts = {resolve_in_order(dns_port, NAME)[0] for _ in range(60)}
        checks.equal("each server is sometimes the first", firsts, both)
        with _haproxy(directory, dns_port) as servers:
            wanted = {f"{FIRST}:{web_ports[0]}", f"{SECOND}:{web_ports[1]}"}
            checks.soon("HAProxy finds the servers", lambda: servers() == wanted)
        health.unlink()
        checks.soon("a sick server is dropped", lambda: query() == {FIRST})
        health.touch()
        checks.soon("a recovered server returns", lambda: query() == both)

        for name, machines in (("a majority", (2, 3)), ("any member", (1,))):
            _systemctl(cluster, "stop", *machines)
            wrong = [one for one in _answers_in_outage(query) if one != both]
            checks.equal(f"the cache answers without {name}", wrong, [])
        _systemctl(cluster, "start", 1, 2, 3)
        health.unlink()
        checks.soon("a change after the outage", lambda: query() == {FIRST})


@contextmanager
def _web_server(
    cluster: GuideCluster, name: str, address: str, port: int
) -> Iterator[Path]:
    """Register a server as the page does; it is healthy while the given file exists."""
    home = cluster.directory / name
    cluster.run(f"mkdir {name}", f"cp -r kvdb-cluster/client-web {name}")
    (home / "health").touch()
    server = home / "server"
    server.write_text(
        f'#!/bin/sh\nexec "{sys.executable}" -m http.server --bind 127.0.0.1 {port}\n'
    )
    server.chmod(0o755)
    [step] = steps_of(PAGE, "Register a service")
    command = step.command.replace("web1", name).replace(FIRST, address)
    command = command.replace("8080", str(port))
    environment = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
    environment["PATH"] = cluster.shell.environment["PATH"]
    shell = ["sh", "-c", f"exec {command}"]
    with running(shell, home / "run.log", cwd=home, env=environment):
        yield home / "health"


@contextmanager
def _haproxy(directory: Path, dns_port: int) -> Iterator[Callable[[], set[str]]]:
    """Run HAProxy, and yield a function that lists the servers that it has found."""
    [port] = free_ports(1)
    (directory / "haproxy.cfg").write_text(HAPROXY.format(port=port, dns=dns_port))

    def servers() -> set[str]:
        table = ask("GET", f"http://127.0.0.1:{port}/;csv").body.decode()
        return {row["addr"] for row in csv.DictReader(table.splitlines())} - {""}

    command = [installed("haproxy", "haproxy"), "-f", directory / "haproxy.cfg"]
    with running(command, directory / "haproxy.log"):
        yield servers


def _answers_in_outage(query: Callable[[], object]) -> Iterator[object]:
    """Keep querying for `OUTAGE_SECONDS`."""
    deadline = time.monotonic() + OUTAGE_SECONDS
    while time.monotonic() < deadline:
        yield query()
        time.sleep(POLL_SECONDS)


def _systemctl(cluster: GuideCluster, verb: str, *machines: int) -> None:
    for number in machines:
        cluster.run(f"MACHINE=kvdb-cluster/kvdb-db{number} systemctl {verb} kvdb")
