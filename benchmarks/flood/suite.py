"""
Runs the suite flood.

Each flood gets a new cluster and two processes of the Go client: one floods, and the
other holds the bystanders' sessions.

A flood has these steps, without TLS:

1. Twenty bystanders open sessions of 5 to 10 s.
2. A closed loop of 256 callers measures the capacity in puts of 1,000 bytes.
3. An open loop offers a multiple of it.  A put has a deadline of 1 s, and is not
   retried.  The first 2 s do not count, because the queues begin empty.
4. The loop goes on at half the capacity until three seconds in a row are normal: 99% of
   their puts succeed, and 90% within 0.3 s.

One CPU of load cannot reliably overwhelm etcd, so its members are stopped with SIGSTOP
for a part of every 20 ms (`--flood-etcd-percent`).  The capacities therefore do not
compare the stores' speed.  Over HTTP, the client needs a `ulimit -Hn` of 16,384.

Rules:

* The members share one CPU, and the clients run on the others.  Otherwise a flood would
  take CPU time from the members, and with it the capacity that it is a multiple of.
* The bystanders have their own process, so that their renewals do not wait behind the
  flood inside the client.
* Puts that fail during a flood are its result, and do not make it invalid.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final

from benchmarks.flood.figures import BYSTANDERS, SUITE, Flood, FloodFigures
from benchmarks.goload import MARGIN_SECONDS
from benchmarks.process import PATIENCE_SECONDS, Failed, Process
from benchmarks.run import Run
from benchmarks.systems.base import GrpcCluster, HttpCluster
from benchmarks.systems.etcd import EtcdGrpc
from benchmarks.systems.kvdb import Kvdb

VALUE_BYTES: Final = 1000
KEYS: Final = 10_000

CALLERS: Final = 256
"""Puts in flight while the capacity is measured."""

GRPC_CLIENTS: Final = 8
"""Instances of etcd's client that share the puts over gRPC."""

RECOVERY_MULTIPLE: Final = 4
"""Longest wait for normal puts, in durations of the flood, as in `goload/flood.go`."""

PERIOD_SECONDS: Final = 0.02
"""Length of a cycle in which etcd's members run and are stopped.  It is well below
etcd's heartbeat interval of 100 ms, so that the stops cause no election."""


def flood(run: Run) -> None:
    """Run the suite flood."""
    kinds = [k for k in run.available.values() if issubclass(k, (Kvdb, EtcdGrpc))]
    if not kinds:
        run.skip(SUITE, "none of kvdb, kvdb-grpc and etcd-grpc is measured")
        return
    if len(os.sched_getaffinity(0)) < 2:
        run.skip(SUITE, "the members and the load need a CPU each")
        return
    if (problem := run.goload.grpc_problem) is not None:
        run.skip(SUITE, problem)  # the bystanders use gRPC also during an HTTP flood
        return
    settings = run.settings
    note = f"{SUITE}: floods of {settings.flood_seconds} s; the members share one CPU"
    if EtcdGrpc in kinds:
        note += f", and etcd's run for {settings.flood_etcd_percent}% of the time"
    run.results.note([note])
    with run.progress.part(SUITE, len(settings.flood_factors) * len(kinds)) as tell:
        for factor, kind in product(settings.flood_factors, kinds):
            try:
                figures = _measure(run, kind, factor)
            except Failed as error:
                result = Flood(kind.name, factor, failure=str(error))
                summary = f"failed: {error}"
            else:
                result = Flood(kind.name, factor, figures)
                summary = (
                    f"normal after {figures.recovery_text} s,"
                    f" {figures.sessions_ended} sessions ended"
                )
            run.results.floods.append(result)
            run.progress.say(f"{result.label}: {summary}")
            tell(1)


def _measure(run: Run, kind: type[HttpCluster], factor: float) -> FloodFigures:
    """
    Flood a new cluster.

    @raise Failed: a member or a client has failed.
    """
    settings = run.settings
    member_cpu, *client_cpus = sorted(os.sched_getaffinity(0))
    with contextlib.ExitStack() as stack:
        with pinned([member_cpu]):
            cluster = stack.enter_context(run.cluster(kind))
        stack.enter_context(pinned(client_cpus))
        options = ["-bystanders", str(BYSTANDERS)]
        bystanders = stack.enter_context(go_client(cluster, "bystanders", options))
        await_ready(bystanders)
        options = _flood_options(run, cluster, factor)
        load = stack.enter_context(go_client(cluster, "flood", options))
        seconds = (1 + RECOVERY_MULTIPLE) * settings.flood_seconds + MARGIN_SECONDS
        percent = settings.flood_etcd_percent if kind is EtcdGrpc else 100
        supervise(cluster, load, seconds, percent / 100)
        report = json.loads(output_of(load))
        return FloodFigures(**report, sessions_ended=int(output_of(bystanders)))


def _flood_options(run: Run, cluster: HttpCluster, factor: float) -> list[str]:
    settings = run.settings
    options = ["-flood", str(factor), "-seconds", str(settings.flood_seconds)]
    options += ["-capacity-seconds", str(settings.seconds)]
    options += ["-transport", "grpc" if isinstance(cluster, GrpcCluster) else "http"]
    options += ["-connections", str(GRPC_CLIENTS), "-callers", str(CALLERS)]
    return [*options, "-keys", str(KEYS), "-value-bytes", str(VALUE_BYTES)]


@contextlib.contextmanager
def pinned(cpus: list[int]) -> Iterator[None]:
    """Confine this thread to `cpus`.  Processes that it starts stay confined."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cpus)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@contextlib.contextmanager
def go_client(
    cluster: HttpCluster, name: str, options: list[str], addresses: Sequence[str] = ()
) -> Iterator[Process]:
    """Start the Go client for `addresses` or all members, and kill it at the end."""
    addresses = addresses or [member.address for member in cluster.members]
    command = [cluster.goload.program(), "-address", ",".join(addresses), *options]
    log = cluster.directory / f"{name}.log"
    client = Process(f"the {name} client", command, cluster.directory, log, talks=True)
    client.start()
    try:
        yield client
    finally:
        client.kill()


def supervise(
    cluster: HttpCluster, load: Process, seconds: float, running_share: float
) -> None:
    """
    Wait for the load to end, and let the members run for only a share of the time.

    Signals limit the members because a control group would need privileges.

    @raise Failed: a member has ended, or the load has not within `seconds`.
    """
    members = cluster.processes().values()
    deadline = time.monotonic() + seconds
    while load.alive:
        if time.monotonic() > deadline:
            raise Failed(f"{load.name} did not end within {seconds:g} s")
        time.sleep(running_share * PERIOD_SECONDS)
        if running_share < 1:
            for member in members:
                member.signal(signal.SIGSTOP)
            time.sleep((1 - running_share) * PERIOD_SECONDS)
            for member in members:
                member.signal(signal.SIGCONT)
        for member in members:
            member.require_alive()


def await_ready(client: Process) -> None:
    """
    Wait for the line that a client prints when it has begun.

    @raise Failed: it has failed.
    """
    assert client.running.stdout is not None, "a client without a pipe"
    if not client.running.stdout.readline():
        output_of(client)  # raises, with the last line of its log


def output_of(client: Process) -> bytes:
    """
    Close a client's standard input, and return the rest of its output.

    @raise Failed: it has failed, or does not end.
    """
    try:
        output, _ = client.running.communicate(timeout=PATIENCE_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise Failed(f"{client.name} did not end") from error
    if client.running.returncode:
        client.require_alive()  # raises, with the last line of its log
    return output
