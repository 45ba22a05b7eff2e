"""A cluster of real members that requires TLS and credentials."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from attrs import define

from kvdb.tools.cli.access.user import user_entry
from tests.support.certificates import Authority, Pair
from tests.support.processes import LocalCluster, Process, free_ports, until

ACCESS = """
[roles.app]
read = ["/app/"]
write = ["/app/"]

[roles.all]
read = ["/"]
write = ["/"]
admin = true
metrics = true

"""


def access_file(**secrets: str) -> str:
    """An access file: ann has the role app, and root the role all."""
    users = [
        user_entry(name, secret.encode(), ["all" if name == "root" else "app"])
        for name, secret in secrets.items()
    ]
    return ACCESS + "\n".join(users)


@define
class Secured:
    """
    The cluster, and the files and secrets of its clients.

    @ivar probes: the members' ports for probes.
    """

    cluster: LocalCluster
    authority: Authority
    pair: Pair
    access: Path
    probes: list[int]

    def is_ready(self, node: Process) -> bool:
        """Whether it is ready."""
        return bool(self.curl(node, "/_/ready")[0] == 200)

    def curl(self, node: Process, path: str, *more: str, ca: str | None = None) -> Any:
        """Run curl; return the status, or 0 with the error of curl, and the body."""
        done = subprocess.run(
            [
                *("curl", "-sS", "-m", "10", "-w", "\n%{http_code}"),
                *("--cacert", ca or self.authority.path),
                *more,
                f"https://127.0.0.1:{node.port}{path}",
            ],
            capture_output=True,
            check=False,
        )
        body, _, status = done.stdout.rpartition(b"\n")
        return int(status), body if int(status) else done.stderr


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[Secured]:
    """The cluster, running."""
    authority = Authority(tmp_path / "ca")
    pair = authority.issue("127.0.0.1", "localhost", "db.example.org")
    access = tmp_path / "access.toml"
    access.write_text(access_file(ann="apple", root="secret"))
    cluster = LocalCluster(tmp_path)
    ports = free_ports(9)
    urls = ",".join(f"https://127.0.0.1:{port}" for port in ports[:3])
    for number in (1, 2, 3):
        own = authority.issue("127.0.0.1")
        options = [
            *("--id", str(number), "--cluster", urls, "--port", str(ports[2 + number])),
            *("--cert-file", pair.cert, "--key-file", pair.key),
            *("--peer-cert-file", own.cert, "--peer-key-file", own.key),
            *("--peer-trusted-ca-file", authority.path, "--peer-client-cert-auth"),
            *("--access-file", str(access)),
            *("--listen-metrics-urls", f"http://127.0.0.1:{ports[5 + number]}"),
        ]
        cluster.nodes[number] = Process(
            number, ports[2 + number], urls, tmp_path, options
        )
    found = Secured(cluster, authority, pair, access, ports[6:])
    try:
        for node in cluster.nodes.values():
            node.start()
        for node in cluster.nodes.values():
            until(partial(found.is_ready, node), "it serves")
        yield found
    except BaseException:
        for node in cluster.nodes.values():
            print(f"--- node {node.number}\n{node.log[-4000:]}")
        raise
    finally:
        cluster.end()
