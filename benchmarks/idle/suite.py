"""
Measures idle fleets, each on a new cluster.

Every client has a registration, a watch and a place in one election.  One more fleet
runs with TLS and a narrow role, and its Python form must recover from a freeze.

Clients and members share the CPUs here, so a fleet of 200 can lose registrations in the
freeze.  For the manual's largest fleets, the members had one CPU and the clients
another, and a run counted only if the clients' event loops were less than a third of
the TTL late.
"""

from __future__ import annotations

import contextlib
import os
import re
import resource
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from benchmarks import accounts
from benchmarks.dialect import Request
from benchmarks.process import Failed, Process
from benchmarks.rounds import Cost
from benchmarks.run import Run
from benchmarks.systems.base import HttpCluster
from benchmarks.systems.kvdb import Kvdb
from kvdb.client import TLS, ClientError
from kvdb.client.sync import Client

SUITE: Final = "idle"
PREFIX: Final = "/app/"
TTL_SECONDS: Final = 10
FREEZE_SECONDS: Final = 15
RECOVERY_SECONDS: Final = 60

CLIENTS_PER_PROCESS: Final = 75
"""The most Python clients in one event loop, which falls behind with many more."""

CPU: Final = "CPU time of all members"
SYNCS: Final = "syncs of a member"
REQUESTS: Final = "requests of a client"
WRITTEN: Final = "written by a member"

_UNITS: Final = {
    CPU: "% of a CPU",
    SYNCS: "a minute",
    REQUESTS: "a minute",
    WRITTEN: "GB a day",
}
_METRICS: Final = {
    SYNCS: r"disk_wal_fsync_duration_seconds_count (\S+)",
    REQUESTS: r'http_requests_total\{(?![^}]*metrics")[^}]*\} (\S+)',
}


def row_name(what: str, size: int, is_secured: bool = False) -> str:
    """Return the name under which the figure `what` of a fleet is reported."""
    return f"{size} clients{' with TLS and a role' * is_secured}: {what}"


def idle(run: Run) -> None:
    """Run the suite idle.  The system `kvdb` stands for the Python clients."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    sizes = run.settings.idle_clients
    fleets = [*((size, False) for size in sizes), (run.settings.secured_clients, True)]
    kinds: list[type[HttpCluster]] = [*run.over_grpc().values(), Kvdb]
    for size, is_secured in fleets:
        for kind in kinds:
            try:
                for what, value in _measure(run, kind, size, is_secured):
                    name, unit = row_name(what, size, is_secured), _UNITS.get(what, "s")
                    cost = Cost(SUITE, name, kind.name, unit, 1, value)
                    run.results.costs.append(cost)
                    run.progress.say(f"{kind.name}, {name}: {value:,.1f} {unit}")
            except (Failed, ClientError, OSError) as error:
                name = row_name("the fleet", size, is_secured)
                cost = Cost(SUITE, name, kind.name, "", 1, None, str(error))
                run.results.costs.append(cost)


def _measure(
    run: Run, kind: type[HttpCluster], size: int, is_secured: bool
) -> Iterator[tuple[str, float]]:
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(run.serving(kind, tls=is_secured))
        assert isinstance(cluster, HttpCluster), kind
        fleet = fleet_of(cluster, size)
        for process in fleet:
            stack.callback(process.kill)
            process.start()
        report_of(fleet)
        time.sleep(TTL_SECONDS / 2 if size else 0)  # first renewals are not typical
        os.sync()  # or earlier writes would count
        # Reading the metrics takes the members' time, so it is not in their window.
        counts, counted_at = _counts(cluster, fleet), time.monotonic()
        cpu, seconds = _cpu_seconds(cluster), run.settings.idle_seconds
        time.sleep(seconds)
        cpu = _cpu_seconds(cluster) - cpu
        grown = {k: v - counts[k] for k, v in _counts(cluster, fleet).items()}
        minutes = (time.monotonic() - counted_at) / 60
        if lost := report_of(fleet)[0]:
            raise Failed(f"the idle fleet has lost {lost} leases")
        yield CPU, 100 * cpu / seconds
        yield SYNCS, grown[SYNCS] / cluster.size / minutes
        if WRITTEN in grown:
            yield WRITTEN, grown[WRITTEN] / cluster.size / minutes * 24 * 60 / 1e9
        if size:
            yield REQUESTS, grown[REQUESTS] / size / minutes
        if size and is_secured and kind is Kvdb:
            yield "calm after a freeze", _recovery_seconds(cluster, fleet, size)


def fleet_of(cluster: HttpCluster, size: int) -> list[Process]:
    """Prepare the cluster, and return the fleet's processes without starting them."""
    options = ["-address", ",".join(member.address for member in cluster.members)]
    options += ["-prefix", PREFIX, "-ttl", str(TTL_SECONDS)]
    if cluster.certificates is not None:
        leader = cluster.leader()
        accounts.enable_accounts(leader.address, leader.tls, PREFIX)
        options += ["-ca-file", str(cluster.certificates.ca_file)]
        options += ["-user", accounts.USER, "-password", accounts.PASSWORD]
    if type(cluster) is Kvdb:
        program = [sys.executable, str(Path(__file__).with_name("fleet.py"))]
        step = CLIENTS_PER_PROCESS
    else:
        program, step = [cluster.goload.program()], max(size, 1)
    return [
        Process(
            "the fleet",
            [*program, *options, "-idle", str(min(step, size - first))],
            cluster.directory,
            cluster.directory / "fleet.log",
            talks=True,
        )
        for first in range(0, size, step)
    ]


def report_of(fleet: Sequence[Process]) -> tuple[int, int]:
    """Return the fleet's lost leases, and its requests that no metric counts."""
    lost = requests = 0
    for process in fleet:
        pipes = process.running
        assert pipes.stdin is not None and pipes.stdout is not None, "no pipes"
        pipes.stdin.write(b"\n")
        pipes.stdin.flush()
        if not (numbers := pipes.stdout.readline().split()):
            process.wait()
            process.require_alive()
        lost, requests = lost + int(numbers[0]), requests + int(numbers[1])
    return lost, requests


def _cpu_seconds(cluster: HttpCluster) -> float:
    return sum(usage.cpu_seconds for usage in cluster.usage().values())


def _counts(cluster: HttpCluster, fleet: Sequence[Process]) -> dict[str, float]:
    """Return the syncs, requests and written bytes of all members so far."""
    counts = {SYNCS: 0.0, REQUESTS: float(report_of(fleet)[1])}
    store = "kvdb" if isinstance(cluster, Kvdb) else "etcd"
    login = {"Authorization": f"Bearer root.{accounts.PASSWORD}"}
    for member in cluster.members:
        answer = member.ask(Request("GET", "/metrics", headers=login))
        if answer is None or not answer.done:
            raise Failed(f"{member.process.name} does not serve its metrics")
        text = answer.body.decode()
        for what, pattern in _METRICS.items():
            found = re.findall(f"^{store}_{pattern}", text, re.MULTILINE)
            counts[what] += sum(map(float, found))
    # A process's own count is of dirtied memory, which can be thirty times as much.
    device = cluster.directory.stat().st_dev
    stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if stat.exists():
        counts[WRITTEN] = 512 * int(stat.read_text().split()[6])
    return counts


def _recovery_seconds(
    cluster: HttpCluster, fleet: Sequence[Process], size: int
) -> float:
    """
    Freeze all members, and return the seconds from their return until the fleet has all
    its keys, and loses no lease for two TTLs.

    @raise Failed: that has not happened, or a registration was deleted.
    """
    assert cluster.certificates is not None, "the members use TLS"
    tls = TLS.from_files(cluster.certificates.ca_file)
    urls = [f"https://{member.address}" for member in cluster.members]
    with Client(urls, tls=tls, token=accounts.TOKEN, timeout=60) as client:
        registered = list(client.list(f"{PREFIX}services/"))
        for member in cluster.members:
            member.process.signal(signal.SIGSTOP)
        time.sleep(FREEZE_SECONDS)
        for member in cluster.members:
            member.process.signal(signal.SIGCONT)
        returned = calm_since = time.monotonic()
        lost = 0
        while time.monotonic() < calm_since + 2 * TTL_SECONDS:
            time.sleep(1)
            before, lost = lost, report_of(fleet)[0]
            if lost > before or client.count(PREFIX) != 2 * size:
                calm_since = time.monotonic()
            if calm_since > returned + RECOVERY_SECONDS:
                raise Failed(f"no calm within {RECOVERY_SECONDS} s of a freeze")
        if list(client.list(f"{PREFIX}services/")) != registered:
            raise Failed("a freeze has cost a living client its registration")
    return calm_since - returned
