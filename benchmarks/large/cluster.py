"""
Members of kvdb that begin with a large store, and the means to operate them.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
from pathlib import Path
from typing import Any, Final

from attrs import define, field

from benchmarks import accounts
from benchmarks.dialect import Request, ask
from benchmarks.process import Failed, clean_environment, run_to_end
from benchmarks.systems.base import Member
from benchmarks.systems.kvdb import Kvdb
from kvdb.core.store import commands
from kvdb.core.store.store import Store
from kvdb.tools.offline.directory import real_disk, write_log
from tests.support.host import children_cpu_seconds

MEMORY_MIB: Final = 512
STEP_SECONDS: Final = 1800.0
"""The time after which a step counts as one that never finishes."""

ROOT_TOKEN: Final = f"root.{accounts.PASSWORD}"


@define(slots=True, eq=False)
class LargeCluster(Kvdb):
    """
    A cluster whose members each begin with a copy of the store in `seed`.

    @ivar first_revision: at least the newest revision of the keys in `seed`.
    @ivar memory_mib: the members' `--memory`.
    @ivar variables: the members' credentials and endpoint for S3.
    @ivar handovers: how often `stop_member` has stopped the leader.
    """

    seed: Path = field(kw_only=True)
    first_revision: int = field(kw_only=True)
    memory_mib: int = field(default=MEMORY_MIB, kw_only=True)
    variables: dict[str, str] = field(factory=dict, kw_only=True)
    handovers: int = field(default=0, init=False)
    _stopped_peak_bytes: int = field(default=0, init=False)

    def member_options(self, number: int) -> list[str]:
        options = ["--memory", str(self.memory_mib), "--data-dir", f"data-{number}"]
        return [*super().member_options(number), *options]

    def prepare(self) -> None:
        super().prepare()
        urls = option(self.members[0], "--cluster").split(",")
        founders = [commands.Member(n, url) for n, url in enumerate(urls, 1)]
        disk = real_disk()
        for member in self.members:
            process = member.process
            process.environment = clean_environment("KVDB_", "AWS_") | self.variables
            data = self.directory / option(member, "--data-dir")
            shutil.copytree(self.seed, data / "store", copy_function=_link_if_table)
            store = Store.open(disk.engines(str(data / "store")))
            try:
                store.begin_anew(1, founders, self.first_revision)
                write_log(disk, str(data), member.number, store)
            finally:
                store.close()

    def call(self, member: Member, request: Request) -> Any:
        """
        Send a request as root, and return the decoded JSON.

        @raise Failed: it has failed.
        """
        request.headers["Authorization"] = f"Bearer {ROOT_TOKEN}"
        answer = ask(member.address, request, STEP_SECONDS, tls=member.tls)
        if answer is None or not answer.done:
            said = "no response" if answer is None else repr(answer.body[:200])
            raise Failed(f"{request.path} at member {member.number}: {said}")
        return answer.json() if answer.body else None

    def call_etcd(self, member: Member, method: str, **fields: object) -> Any:
        """Call a method of etcd's JSON API as root."""
        body = json.dumps(fields).encode()
        return self.call(member, Request("POST", f"/v3/{method}", body))

    def status(self, member: Member) -> Any:
        """The status of a member."""
        return self.call(member, Request("GET", "/_/status"))

    def leads(self, member: Member) -> bool:
        return self.is_ready(member) and self.status(member)["role"] == "leader"

    def kvdbctl(self, *arguments: str) -> Any:
        """
        Run `kvdbctl` as root, and return its decoded JSON.

        @raise Failed: it has failed.
        """
        assert self.certificates is not None, "no TLS"
        environment = clean_environment("KVDB_") | {
            "KVDB_ENDPOINTS": ",".join(f"https://{m.address}" for m in self.members),
            "KVDB_CACERT": str(self.certificates.ca_file),
            "KVDB_TOKEN": ROOT_TOKEN,
            "KVDB_TIMEOUT": f"{STEP_SECONDS:g}",  # a deletion outlasts the default
            "KVDB_CONFIG_DIR": str(self.directory),
        }
        command = [sys.executable, "-m", "kvdb.tools.cli", *arguments, "--json"]
        done = run_to_end(
            command, STEP_SECONDS, directory=self.directory, environment=environment
        )
        return json.loads(done.output)

    def stop_member(self, member: Member) -> None:
        """Stop a member as an operator does."""
        self.handovers += self.leads(member)
        peak = member.process.usage().peak_bytes
        self._stopped_peak_bytes = max(self._stopped_peak_bytes, peak)
        member.process.signal(signal.SIGTERM)
        member.process.wait()

    def restart(self, member: Member) -> None:
        """Stop a member, start it, and wait until it serves."""
        self.stop_member(member)
        member.process.start()
        self.wait_ready_of(member)

    def cpu_seconds(self) -> float:
        """The CPU time of all members, and of all programs that have ended."""
        running = [m.process for m in self.members if m.process.alive]
        return sum(p.usage().cpu_seconds for p in running) + children_cpu_seconds()

    def take_peak_bytes(self) -> int:
        """Return the most resident memory of any member since the last call."""
        peak, self._stopped_peak_bytes = self._stopped_peak_bytes, 0
        for member in self.members:
            member.process.require_alive()
            peak = max(peak, member.process.usage().peak_bytes)
            member.process.reset_peak_memory()
        return peak


def option(member: Member, name: str) -> str:
    """The value of an option in the command of a member."""
    command = member.process.command
    return command[command.index(name) + 1]


def _link_if_table(source: str, target: str) -> None:
    """Copy a file of a store.  Its tables never change, so members can share them."""
    (os.link if source.endswith(".sst") else shutil.copy)(source, target)
