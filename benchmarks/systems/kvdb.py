"""
kvdb: real nodes, started with `twistd`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar, Final

from attrs import define, field

from benchmarks import dialect
from benchmarks.dialect import Dialect, Request
from benchmarks.process import Process, clean_environment
from benchmarks.systems.base import GrpcCluster, HttpCluster, Member
from tests.support.host import free_ports

TWISTD: Final = str(Path(sys.executable).parent / "twistd")


@define(slots=True, eq=False)
class Kvdb(HttpCluster):
    """
    A kvdb cluster.

    @cvar twistd: the program that starts a member, which selects the installation.
    @ivar options: further options of each member.
    """

    twistd: ClassVar[str] = TWISTD
    name: ClassVar[str] = "kvdb"
    dialect: ClassVar[Dialect] = dialect.Kvdb()
    options: Sequence[str] = field(default=(), kw_only=True)

    def prepare(self) -> None:
        ports = free_ports(2 * self.size)
        urls = self.peer_urls(ports[: self.size])
        for number, port in enumerate(ports[self.size :], 1):
            command = [self.twistd, "-n", "--pidfile=", "kvdb", "--id", str(number)]
            command += ["--cluster", ",".join(urls), "--port", str(port)]
            if self.relay is not None:
                command += ["--listen-peer-port", str(ports[number - 1])]
            command += self.member_options(number)
            process = Process(
                f"kvdb member {number}",
                command,
                self.directory,
                self.directory / f"{number}.log",
                clean_environment("KVDB_"),
            )
            self.add_member(number, port, process)

    def member_options(self, number: int) -> list[str]:
        """The options of the member `number`, besides its id and addresses."""
        return [*self.tls_options(), *self.options]

    def leads(self, member: Member) -> bool:
        status = member.told(Request("GET", "/_/status"))
        return status is not None and status["role"] == "leader"

    def is_ready(self, member: Member) -> bool:
        answer = member.ask(Request("GET", "/_/ready"))
        return answer is not None and answer.done


@define(slots=True, eq=False)
class KvdbGrpc(GrpcCluster, Kvdb):
    """kvdb over the API of etcd v3."""

    name: ClassVar[str] = "kvdb-grpc"


BASELINES: Final = {Kvdb.name: "baseline", KvdbGrpc.name: "baseline-grpc"}
"""For each system of kvdb, the name of that system in the installation `--baseline`."""


def baseline_of(kind: type[Kvdb], environment: Path) -> type[Kvdb]:
    """The system `kind` as it is installed in another virtual environment."""
    attributes = {
        "name": BASELINES[kind.name],
        "twistd": str(environment.absolute() / "bin" / "twistd"),
    }
    return type("Baseline", (kind,), attributes)
