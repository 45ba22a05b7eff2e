"""
The Go client in `goload/`: all loads over gRPC, and the HTTP loads that wrk lacks.
To kvdb's HTTP API it sends the same requests as kvdb's Python client.

It is built locally, without network access, and requires Go; gRPC also requires the
sources of etcd's client (Debian's `golang-etcd-server-dev`).
"""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Final

from attrs import define, field

from benchmarks import accounts
from benchmarks.latency import Histogram
from benchmarks.load import Figures, Load
from benchmarks.process import Failed, run_to_end
from kvdb import __version__

SOURCE: Final = Path(__file__).with_name("goload")
LIBRARIES: Final = Path("/usr/share/gocode")
ETCD_CLIENT: Final = LIBRARIES / "src/go.etcd.io/etcd/clientv3"
BUILD_SECONDS: Final = 300.0
MARGIN_SECONDS: Final = 60.0
"""How much longer than the measurement the program may run."""

LONGEST_SECONDS: Final = 600.0
"""How long a single request for any number of keys may take."""

MAX_ERROR_CHARACTERS: Final = 80
"""Maximum length of an error's text."""


@define(slots=True)
class Goload:
    """
    @ivar directory: where it is built.
    @ivar problem: why it cannot be used, or None.
    """

    directory: Path
    problem: str | None = None
    _program: Path | None = field(default=None, repr=False)

    @property
    def grpc_problem(self) -> str | None:
        """Why gRPC cannot be used, or None."""
        if not ETCD_CLIENT.is_dir():
            return "the sources of etcd's Go client are not installed"
        return self.usable()

    def usable(self) -> str | None:
        """Build it if necessary; return why it cannot be used, or None."""
        if self._program is None and self.problem is None:
            if shutil.which("go") is None:
                self.problem = "Go is not installed"
            else:
                try:
                    self._program = self._build()
                except Failed as error:
                    self.problem = f"the Go client cannot be built: {error}"
        return self.problem

    def _build(self) -> Path:
        program = self.directory / "goload"
        tags = ["-tags", "etcd"] if ETCD_CLIENT.is_dir() else []
        run_to_end(
            ["go", "build", *tags, "-o", str(program), "."],
            BUILD_SECONDS,
            directory=SOURCE,
            environment={
                **os.environ,
                "GO111MODULE": "off",
                "GOPATH": str(LIBRARIES),
                "GOPROXY": "off",
                "GOFLAGS": "",
            },
        )
        return program

    def program(self) -> str:
        """
        The path of the client, which is built if necessary.

        @raise Failed: the client cannot be used.
        """
        if self.usable() is not None:
            raise Failed(str(self.problem))
        return str(self._program)

    def run(
        self,
        address: str,
        load: Load,
        seconds: int,
        *,
        over_grpc: bool,
        ca_file: Path | None = None,
    ) -> Figures:
        """
        Run a load.

        @param seconds: for how long; 0 for one request of each caller.
        @param over_grpc: whether to use etcd's API rather than kvdb's HTTP API.
        @param ca_file: the CA of the members; None without TLS.
        @raise Failed: the client failed.
        """
        command = self._command(address, load, seconds, over_grpc=over_grpc)
        if ca_file is not None:
            command += ["-ca-file", str(ca_file)]
        most = seconds + MARGIN_SECONDS if seconds else LONGEST_SECONDS
        done = run_to_end(command, most)
        return parse(done.output, load, done.cpu_seconds)

    def _command(
        self, address: str, load: Load, seconds: int, *, over_grpc: bool
    ) -> list[str]:
        keys = load.filled_keys if load.kind.reads else load.keys
        command = [self.program(), "-address", address]
        if over_grpc:
            command += ["-transport", "grpc"]
        else:
            command += ["-transport", "http"]
            command += ["-user-agent", f"kvdb-client/{__version__}"]
        if load.logs_in:
            command += ["-user", accounts.USER, "-password", accounts.PASSWORD]
        command += ["-kind", load.kind.value, "-skew", load.skew.value]
        command += ["-connections", str(load.connections), "-seconds", str(seconds)]
        command += ["-value-bytes", str(load.value_bytes), "-keys", str(keys)]
        command += ["-seed", str(load.seed), "-ttl", str(load.ttl)]
        command += ["-callers", str(load.callers), "-span", str(load.span)]
        command += ["-watchers", str(load.watchers), "-starts", str(load.starts)]
        return [*command, "-prefix", load.prefix]


def parse(output: str, load: Load, client_cpu_seconds: float | None = None) -> Figures:
    """
    Parse the output of the client.

    @raise Failed: it has no figures.
    """
    try:
        told = json.loads(output)
    except ValueError as error:
        raise Failed("the Go client printed no figures") from error
    histogram = Histogram.read(told["histogram"])
    requests = told["requests"]
    rounds = max(1, requests // (load.callers or load.connections))
    histogram = histogram.corrected(told["microseconds"] // rounds)
    return Figures(
        requests,
        told["microseconds"] / 1e6,
        histogram.latency(),
        {name[:MAX_ERROR_CHARACTERS]: count for name, count in told["errors"].items()},
        client_cpu_seconds,
    )
