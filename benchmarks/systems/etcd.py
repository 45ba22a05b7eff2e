"""
etcd with its default settings, over its JSON gateway and over gRPC.

The etcd on `PATH` is measured, such as that of Debian's package `etcd-server`.
"""

from __future__ import annotations

import re
import shutil
from functools import cache
from pathlib import Path
from typing import ClassVar, Final

from attrs import define, field

from benchmarks import dialect
from benchmarks.dialect import Dialect, Request
from benchmarks.goload import Goload
from benchmarks.process import Failed, Process, clean_environment, run_to_end
from benchmarks.systems.base import GrpcCluster, HttpCluster, Member
from tests.support.host import free_ports

QUOTA_BYTES: Final = 8 << 30
"""Some suites write more than the default of 2 GiB."""

VERSION_SECONDS: Final = 10.0
_VERSION: Final = re.compile(r"etcd Version: (\S+)")


@cache
def installed_etcd() -> tuple[str, str] | None:
    """The path and the version of the etcd on `PATH`; None if none there runs."""
    program = shutil.which("etcd")
    if program is None:
        return None
    try:
        output = run_to_end([program, "--version"], VERSION_SECONDS).output
    except Failed:
        return None
    match = _VERSION.search(output)
    # Members run in their own directories, where a relative path would not be found.
    return None if match is None else (str(Path(program).absolute()), match[1])


@define(slots=True, eq=False)
class EtcdHttp(HttpCluster):
    """
    etcd over its JSON gateway.

    @ivar options: further options of each member, which override the usual ones.
    """

    name: ClassVar[str] = "etcd-http"
    dialect: ClassVar[Dialect] = dialect.EtcdGateway()
    options: list[str] = field(factory=list, kw_only=True)

    @classmethod
    def server_absence(cls) -> str | None:
        if installed_etcd() is None:
            return "there is no working etcd on PATH: apt-get install etcd-server"
        return None

    @classmethod
    def absence(cls, goload: Goload) -> str | None:
        return cls.server_absence() or super().absence(goload)

    def notes(self) -> list[str]:
        found = installed_etcd()
        return [] if found is None else [f"etcd {found[1]}: {found[0]}"]

    def prepare(self) -> None:
        found = installed_etcd()
        assert found is not None, "etcd is not installed"
        ports = free_ports(2 * self.size)
        peers = self.peer_urls(ports[: self.size])
        cluster = ",".join(f"m{n}={url}" for n, url in enumerate(peers, 1))
        for number, port in enumerate(ports[self.size :], 1):
            url, peer = self.url(port), peers[number - 1]
            command = [found[0], "--name", f"m{number}"]
            command += ["--data-dir", str(self.directory / f"m{number}")]
            command += ["--listen-client-urls", url, "--advertise-client-urls", url]
            command += ["--listen-peer-urls", self.url(ports[number - 1])]
            command += ["--initial-advertise-peer-urls", peer]
            command += ["--initial-cluster", cluster]
            command += ["--initial-cluster-state", "new"]
            command += ["--quota-backend-bytes", str(QUOTA_BYTES), *self.options]
            command += self.tls_options()
            process = Process(
                f"etcd member {number}",
                command,
                self.directory,
                self.directory / f"{number}.log",
                clean_environment("ETCD_"),
            )
            self.add_member(number, port, process)

    def leads(self, member: Member) -> bool:
        told = member.told(Request("POST", "/v3/maintenance/status", b"{}"))
        return told is not None and told.get("leader") == told["header"]["member_id"]

    def is_ready(self, member: Member) -> bool:
        told = member.told(Request("GET", "/health"))
        return told is not None and told.get("health") == "true"


@define(slots=True, eq=False)
class EtcdGrpc(GrpcCluster, EtcdHttp):
    """etcd over gRPC."""

    name: ClassVar[str] = "etcd-grpc"
