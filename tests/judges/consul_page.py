"""
The commands of docs/guides/consul.md work as shown, with the real CoreDNS and dig.

The page needs a cluster from `kvdbctl init`, so this part of the judge `coredns` runs
on kvdb even if the rest runs on a real etcd.
"""

from __future__ import annotations

import base64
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
from tests.judges.coredns import resolve
from tests.judges.programs import running
from tests.support import ROOT
from tests.support.console_docs import steps_of
from tests.support.processes import free_ports

PAGE: Final = "docs/guides/consul.md"
NAME: Final = "web.service.consul"
FIRST: Final = "192.0.2.1"
SECOND: Final = "192.0.2.2"

OUTAGE_SECONDS: Final = 20
"""Long enough for the cached record to expire, and for its refresh to time out."""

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


def _answers_in_outage(query: Callable[[], object]) -> Iterator[object]:
    """Keep querying for `OUTAGE_SECONDS`."""
    deadline = time.monotonic() + OUTAGE_SECONDS
    while time.monotonic() < deadline:
        yield query()
        time.sleep(POLL_SECONDS)


def _systemctl(cluster: GuideCluster, verb: str, *machines: int) -> None:
    for number in machines:
        cluster.run(f"MACHINE=kvdb-cluster/kvdb-db{number} systemctl {verb} kvdb")
