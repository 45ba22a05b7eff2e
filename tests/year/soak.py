"""
Runs three real members on disks of 1 GiB under the workload of `tests.year.workload`.

::

    python -m tests.year.soak --minutes 60 --seed 1

The members have a continuous backup, and one program leaks watches on each of them.
The exit status is 1 if another client gets an error, a member ends, the leak is never
refused, the backup has a gap or cannot restore the last revision, or a member's use of
a resource passes a ceiling or keeps growing (`tests.year.levels`).  It is 2 if the
namespaces that the disks need are not permitted.

The live data stays the same size, while three things pile up: history, at four disks in
the hour, since no client frees space by compacting; leases that puts with `ttl` leave
behind; and the leaked watches.  Rare operations, such as a backup, a change of leader
or `Defragment`, run once in each quarter of the run.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvdb.client.network.exchange import HTTPRequest, NoResponse
from kvdb.client.network.transport import HTTPTransport
from kvdb.core.store.leases import MAX_ABANDONED_LEASES
from kvdb.embed import Option
from tests.chaos.network import entry
from tests.support.kvdbctl import KVDBCTL
from tests.year import http_work, levels
from tests.year.etcd_calls import GrpcChannel
from tests.year.etcd_work import EtcdOperations
from tests.year.small_disks import Cluster, Member, cluster_on_small_disks
from tests.year.watch_leak import WatchLeak
from tests.year.workload import REQUEST_SECONDS, Lane, Operation, Workload

INSIDE: Final = "KVDB_SOAK_INSIDE"
"""The environment variable that is set once the process has its own namespaces."""

MIB: Final = 1 << 20

DISK_BYTES: Final = 1024 * MIB
"""The size of each member's disk, which is the least that the manual asks for."""

MEMBER_OPTIONS: Final = {
    "backup_full_interval": "5m",
    "backup_retention": "10m",
    "memory": 256,
}
"""Times and sizes that let the backup and the caches fill in the first quarter."""

ROUND_SECONDS: Final = 20
"""Seconds for one round through all operations.  This sets the run's CPU load."""

TTL_PUTS_PER_SECOND: Final = 28
"""Enough to abandon more than 20,000 leases in a quarter of an hour."""

LARGE_BYTES: Final = 512 << 10
"""The size of the values that fill the disks with history."""

LANES: Final = 12
"""Operations that may run at a time; enough to keep the rate while some are slow."""

PROGRESS_SECONDS: Final = 60
"""Seconds between two lines about the progress."""

PRINTED_ERRORS: Final = 200
"""The most errors that are printed; further ones are only counted."""

PATIENCE_SECONDS: Final = 120
"""Seconds to wait for a member's metrics, and for the last upload to the backup."""


def paced_operations(etcd: EtcdOperations, mib_per_second: float) -> list[Operation]:
    """All operations, with the weights for a round of `ROUND_SECONDS`."""
    weights = {
        "rewrite_with_ttl": TTL_PUTS_PER_SECOND * ROUND_SECONDS,
        "rewrite_large_value": round(
            mib_per_second * MIB / LARGE_BYTES * ROUND_SECONDS
        ),
    }
    # Rare operations run in this order.  Enabling accounts ends the leaked watches, so
    # it comes early in each quarter, and the leak is at its limit for the rest.
    return [
        _among_others(one)
        if one.name.endswith("_maintain")
        else evolve(one, weight=weights.get(one.name, one.weight))
        for one in reversed((*http_work.OPERATIONS, *etcd.operations()))
    ]


def _among_others(maintenance: Operation) -> Operation:
    """Let `maintenance` run during other operations, which must not notice it."""

    async def run(lane: Lane) -> None:
        async with lane.workload.backup_turn:
            await maintenance.run(lane)
            await lane.sleep(1)  # until the member has noticed an abandoned backup

    run.__name__ = maintenance.name
    return evolve(maintenance, run=run, runs_alone=False)


class Soak:
    """
    One run of the workload and the leak against `cluster`, with its reports.

    @ivar error_count: the number of errors so far, of clients and of the run's checks.
    @ivar last_revision: the revision when the workload ended; 0 until then.
    @ivar levels: what the members have used.
    """

    def __init__(
        self, reactor: Any, cluster: Cluster, options: argparse.Namespace
    ) -> None:
        self.error_count = 0
        self.last_revision = 0
        self.levels = levels.Levels()
        self._reactor = reactor
        self._cluster = cluster
        self._seconds = options.minutes * 60
        self._started = reactor.seconds()
        self._quarters: list[str] = []
        self._peak_disk_bytes = dict.fromkeys(cluster.members, 0)
        self._transport = HTTPTransport.for_client(reactor, {}, None, None)
        # No client compacts, so that the members must make space by themselves.
        self._etcd = EtcdOperations(kept_revisions=sys.maxsize)
        operations = paced_operations(self._etcd, options.mib_per_second)
        endpoints = [member.process.url for member in cluster.members]
        self._workload = Workload(
            reactor,
            endpoints,
            operations,
            seed=options.seed,
            lanes=LANES,
            rate=sum(one.weight for one in operations) / ROUND_SECONDS,
            rare_seconds=self._seconds / 4,
            large_bytes=LARGE_BYTES,
            spare_peer_urls=cluster.spare_peer_urls,
            on_error=self.fail,
        )
        self._leaks = [
            WatchLeak(reactor, GrpcChannel(reactor, url.hostname, url.port))
            for url in map(urlsplit, endpoints)
        ]

    def say(self, text: str) -> None:
        """Print `text` with the time since the start."""
        minutes, seconds = divmod(int(self._elapsed()), 60)
        print(f"{minutes:3}:{seconds:02}  {text}", flush=True)

    def fail(self, error: str) -> None:
        """Print an error, which fails the run."""
        self.error_count += 1
        if self.error_count <= PRINTED_ERRORS:
            self.say(f"ERROR at {time.strftime('%H:%M:%S')}: {error}")

    async def run(self) -> None:
        """Run for the given time, and then wait until the backup has caught up."""
        background = [self._start(leak.run()) for leak in self._leaks]
        background.append(self._start(self._show_progress()))
        working = self._start(self._workload.run())
        is_long = self._seconds >= 4 * 60 * levels.FILLED_MINUTES
        for quarter in (1, 2, 3, 4):
            while (left := self._seconds * quarter / 4 - self._elapsed()) > 0:
                await deferLater(self._reactor, min(left, 1))
                self._sample_members(quarter)
            await self._report(quarter)
            if is_long and quarter == 2:
                self._check_filled()
        if not is_long:
            self.say("the run is too short to judge growth")
        for fault in self.levels.faults(judges_growth=is_long):
            self.fail(fault)
        self._workload.stop()
        await working
        for task in background:
            task.cancel()
        self._etcd.close()
        await self._workload.close()
        for member, leak in zip(self._cluster.members, self._leaks, strict=True):
            if not leak.refusals:
                self.fail(f"member {member.id} has never refused the leaking program")
        await self._wait_for_backup()

    def table(self, first_row: int = 0) -> str:
        """The figures so far, with a row for each quarter and member."""
        return "\n".join([_row(*_COLUMNS), *self._quarters[first_row:]])

    def _elapsed(self) -> float:
        return float(self._reactor.seconds() - self._started)

    def _start(self, coroutine: Any) -> Deferred[None]:
        def failed(failure: Failure) -> None:
            if not failure.check(CancelledError):
                self.fail(failure.getTraceback())

        return Deferred.fromCoroutine(coroutine).addErrback(failed)

    def _check_filled(self) -> None:
        """Fail a run whose workload was too slow to fill the leases and the disks."""
        counts = self._workload.counts
        written = counts["rewrite_large_value"] * LARGE_BYTES
        if counts["rewrite_with_ttl"] < MAX_ABANDONED_LEASES or written < DISK_BYTES:
            self.fail("the machine is too slow to fill the members in half of the run")

    def _sample_members(self, quarter: int) -> None:
        for member, peak in self._peak_disk_bytes.items():
            if not member.process.is_running:
                ending = member.process.wait(1)
                raise RuntimeError(f"member {member.id} has ended: {ending}")
            self._peak_disk_bytes[member] = max(peak, member.disk_bytes())
        members = self._cluster.members
        used = {
            levels.MEMORY: [one.memory_bytes() / MIB for one in members],
            levels.DISK: [one.disk_bytes() / MIB for one in members],
            levels.FILES: [one.open_files() for one in members],
        }
        self.levels.add(quarter, used)

    async def _show_progress(self) -> None:
        members, counts = self._cluster.members, self._workload.counts

        def cpu_seconds() -> float:
            return time.process_time() + sum(one.cpu_seconds() for one in members)

        while True:
            before = cpu_seconds()
            await deferLater(self._reactor, PROGRESS_SECONDS)
            written = counts["rewrite_large_value"] * LARGE_BYTES // MIB
            disks = "/".join(str(member.disk_bytes() // MIB) for member in members)
            self.say(
                f"{counts.total()} operations, {self.error_count} errors,"
                f" {counts['rewrite_with_ttl']} puts with ttl, {written} MiB written,"
                f" disks {disks} MiB,"
                f" {sum(leak.refusals for leak in self._leaks)} leaked watches refused,"
                f" {(cpu_seconds() - before) / PROGRESS_SECONDS:.2f} cores"
            )

    async def _metrics(self, member: Member) -> dict[str, float]:
        request = HTTPRequest("GET", "/metrics", b"", {})
        # The request is refused while an operation has enabled accounts.
        for _ in range(PATIENCE_SECONDS):
            try:
                response = await self._transport.ask(
                    member.process.url, request, REQUEST_SECONDS
                )
            except NoResponse as error:
                self.fail(f"the metrics of member {member.id}: {error}")
            else:
                if response.status == 200:
                    lines = response.body.decode().splitlines()
                    pairs = (one.rsplit(" ", 1) for one in lines if one[:5] == "kvdb_")
                    return {name: float(value) for name, value in pairs}
            await deferLater(self._reactor, 1)
        raise RuntimeError(f"member {member.id} does not serve its metrics")

    async def _report(self, quarter: int) -> None:
        for member in self._cluster.members:
            metrics = await self._metrics(member)
            kept_revisions = (
                metrics["kvdb_store_revision"]
                - metrics["kvdb_store_compacted_revision"]
            )
            row = _row(
                quarter,
                member.id,
                member.memory_bytes() // MIB,
                member.disk_bytes() // MIB,
                self._peak_disk_bytes[member] // MIB,
                member.open_files(),
                int(metrics["kvdb_store_keys"]),
                int(metrics["kvdb_store_leases"]),
                int(metrics["kvdb_watches"]),
                int(kept_revisions),
                self._cluster.backup_bytes() // MIB,
            )
            self._quarters.append(row)
            self._peak_disk_bytes[member] = 0
        latest = self.table(-len(self._cluster.members))
        self.say(f"quarter {quarter} has ended\n{latest}")

    async def _wait_for_backup(self) -> None:
        async with self._workload.lanes[0].new_client() as client:
            self.last_revision = await client.put("/last", b"")
            for _ in range(PATIENCE_SECONDS):
                backup = (await client.status()).backup
                if backup and (backup.revision or 0) >= self.last_revision:
                    if backup.gaps:
                        self.fail(f"the backup has gaps: {backup}")
                    return
                await deferLater(self._reactor, 1)
        self.fail(f"the backup has not reached revision {self.last_revision}: {backup}")


_COLUMNS: Final = (
    *("quarter", "member", "memory MiB", "disk MiB", "peak disk", "open files"),
    *("   keys", " leases", "watches", "revisions kept", "backup MiB"),
)


def _row(*cells: object) -> str:
    pairs = zip(cells, _COLUMNS, strict=True)
    return "  ".join(f"{cell:>{len(title)}}" for cell, title in pairs)


def verify_backup(soak: Soak, cluster: Cluster) -> None:
    """Stop the members, and check that the backup restores the workload's end."""
    for member in cluster.members:
        member.process.stop()
    soak.say("verifying the backup")
    done = subprocess.run(
        [KVDBCTL, "snapshot", "verify", "--json", cluster.backup],
        env={**os.environ, "TMPDIR": str(cluster.backup.parent)},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        soak.fail(f"the backup does not verify: {done.stdout} {done.stderr}")
        return
    ranges = json.loads(done.stdout.splitlines()[-1])["restorable"]
    for one in ranges:
        first, last = one["first_revision"], one["last_revision"]
        soak.say(f"the backup restores revisions {first} to {last}")
    if not any(one["last_revision"] >= soak.last_revision for one in ranges):
        soak.fail(f"the backup does not restore revision {soak.last_revision}")


def _interrupt_on_signals() -> None:
    """Turn the first SIGINT or SIGTERM into `KeyboardInterrupt`, and ignore others."""

    def interrupt(*_: object) -> None:
        handle(signal.SIG_IGN)
        raise KeyboardInterrupt

    def handle(handler: Any) -> None:
        signal.signal(signal.SIGINT, handler)
        signal.signal(signal.SIGTERM, handler)

    handle(interrupt)


def run(options: argparse.Namespace) -> int:
    """Run in the process's own namespaces, and return the exit status."""
    from twisted.internet import reactor

    options.logs.mkdir(parents=True, exist_ok=True)
    print(
        f"Soaking for {options.minutes:g} minutes with seed {options.seed}."
        f" The members' logs are in {options.logs}.",
        flush=True,
    )
    member_options: dict[str, Option] = MEMBER_OPTIONS | dict(options.option)
    with cluster_on_small_disks(DISK_BYTES, member_options, options.logs) as cluster:
        soak = Soak(reactor, cluster, options)
        outcomes: list[object] = []

        def start() -> None:
            running = Deferred.fromCoroutine(soak.run()).addBoth(outcomes.append)
            running.addCallback(lambda _: reactor.stop())

        reactor.callWhenRunning(start)
        # Twisted stops the reactor on SIGINT only if it finds the default handler.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        reactor.run()
        _interrupt_on_signals()
        if not outcomes:
            raise KeyboardInterrupt
        if isinstance(outcomes[0], Failure):
            print(outcomes[0].getTraceback())
            soak.fail("the run has ended early")
        else:
            verify_backup(soak, cluster)
    print(soak.table(), *soak.levels.lines(), sep="\n")
    print(f"FAILED: {soak.error_count} errors." if soak.error_count else "Passed.")
    return 1 if soak.error_count else 0


def main(arguments: Sequence[str]) -> int:
    """Run the command line `arguments`, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.year.soak")
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--mib-per-second", type=float, default=1.25, help="how fast history grows"
    )
    parser.add_argument(
        "--option",
        type=lambda text: tuple(text.split("=", 1)),
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="an option of the members, such as history=1000",
    )
    parser.add_argument("--logs", type=Path, default=Path("build/soak"))
    options = parser.parse_args(arguments)
    if INSIDE not in os.environ:
        command = entry()
        if command is None:
            print("This requires unshare, ip, and the permission to make namespaces.")
            return 2
        again = [*command, sys.executable, "-m", "tests.year.soak", *arguments]
        os.execvpe(again[0], again, {**os.environ, INSIDE: "1"})
    _interrupt_on_signals()
    try:
        return run(options)
    except KeyboardInterrupt:
        print("Interrupted.")
        return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
