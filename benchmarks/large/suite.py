"""
Measures every step at a tenth of `--large-keys` and at the whole, on three members with
TLS and accounts.  In its table, each size stands in the place of a system.

The members begin with hard links to one store, so they share the page cache, and a
machine with little memory waits longer for its disk.  The suite needs free space for
five copies of the store, and over an hour.  The time of the rewrite includes the 12 s
in which the suite sees that it has ended.  The manual's figures from the deletion on
come from a run of those steps alone, without continuous backup.
"""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from attrs import evolve

from benchmarks.certificates import Certificates
from benchmarks.large import starts
from benchmarks.large.bystanders import Bystanders, bystanders
from benchmarks.large.cluster import LargeCluster
from benchmarks.large.data import Data
from benchmarks.large.steps import STEPS, Step
from benchmarks.process import Failed
from benchmarks.rounds import Cost
from benchmarks.run import Run
from benchmarks.settings import Settings
from benchmarks.systems.base import fresh_directory, running
from benchmarks.systems.etcd import EtcdGrpc
from benchmarks.systems.kvdb import Kvdb, KvdbGrpc
from kvdb.client import ClientError

SUITE: Final = "large"
START: Final = "start"

TIME: Final = "time"
CPU: Final = "CPU time"
MEMORY: Final = "memory of a member"
LONGEST_PUT: Final = "longest put"

LOST_LEASES: Final = "lost leases"
FAILED_PUTS: Final = "failed puts"
ELECTIONS: Final = "unplanned elections"

COPIES: Final = 5
"""The most copies of the store on the disk at one time: those of three members, a
backup and its restore.  The members' second stores and rewrites take their place."""

SPARE_BYTES: Final = 5 << 30
"""The free space that the members need beside the copies, to accept writes."""

Record = Callable[[str, float, str], None]
"""Records a figure, given its name, its value and its unit."""


def sizes(settings: Settings) -> tuple[Data, Data]:
    """The data at a tenth of the size, and at the whole."""
    whole = Data(settings.large_keys, settings.large_value_bytes)
    return evolve(whole, keys=max(whole.keys // 10, 5)), whole


def column(data: Data) -> str:
    """The name under which the figures of one size are reported."""
    return f"{data.keys:,} keys"


def large(run: Run) -> None:
    """
    Run the suite.

    @raise Failed: the disk is too small.
    """
    tenth, whole = sizes(run.settings)
    needed = COPIES * whole.size_bytes + SPARE_BYTES
    if (free := shutil.disk_usage(run.settings.data_directory).free) < needed:
        raise Failed(
            f"the suite large needs {needed / 1e9:.0f} GB, but {free / 1e9:.0f} GB are"
            " free: pass another --data-dir, or fewer --large-value-bytes"
        )
    if run.available.keys() & {Kvdb.name, KvdbGrpc.name}:
        for data in (tenth, whole):
            with recording(run, SUITE, column(data)) as record:
                _operate(run, data, record)
    if EtcdGrpc.name in run.available:
        _compare_starts(run, whole)


@contextlib.contextmanager
def recording(run: Run, table: str, name: str) -> Iterator[Record]:
    """Record the figures of one column of a table, or why they are incomplete."""

    def record(what: str, value: float, unit: str) -> None:
        run.results.costs.append(Cost(table, what, name, unit, 1, value))
        run.progress.say(f"{name}, {what}: {value:,.2f} {unit}")

    try:
        yield record
    except (Failed, ClientError, OSError) as error:
        run.results.costs.append(Cost(table, "the run", name, "", 1, None, str(error)))
        run.progress.say(f"{name}: invalid: {error}")


@contextlib.contextmanager
def _started(
    run: Run, data: Data, size: int, record: Record | None = None
) -> Iterator[LargeCluster]:
    """Start a cluster with TLS on `data`, and record the figures of that start."""
    directory = fresh_directory(run.settings.data_directory, SUITE)
    cluster = LargeCluster(
        directory,
        run.goload,
        size,
        certificates=Certificates.create(directory / "tls"),
        seed=directory / "seed",
        first_revision=data.keys,
    )
    try:
        with run.progress.part(f"{SUITE}: writing keys", data.keys) as tell:
            data.write_store(cluster.seed, tell)
        cluster.prepare()
        shutil.rmtree(cluster.seed)
        with _measured(cluster, START, record or (lambda *_: None)):
            for member in cluster.members:
                member.process.start()
            cluster.wait_ready()
        yield cluster
    finally:
        cluster.stop()
        shutil.rmtree(directory)


@contextlib.contextmanager
def _measured(cluster: LargeCluster, name: str, record: Record) -> Iterator[None]:
    began, cpu = time.monotonic(), cluster.cpu_seconds()
    yield
    record(f"{name}: {TIME}", time.monotonic() - began, "s")
    record(f"{name}: {CPU}", cluster.cpu_seconds() - cpu, "s")
    record(f"{name}: {MEMORY}", cluster.take_peak_bytes() / 2**20, "MiB")


def _operate(run: Run, data: Data, record: Record) -> None:
    with _started(run, data, 3, record) as cluster, bystanders(cluster) as others:
        status = cluster.status(cluster.leader())
        record("size of the store", status["store_bytes"] / 1e9, "GB")
        others.take_longest_put()  # the first one has logged in
        try:
            for name in run.settings.steps:
                _take_step(cluster, data, others, name, STEPS[name], record)
        finally:
            record(LOST_LEASES, others.lost_leases(), "")
            record(FAILED_PUTS, others.failed_puts, "")
            terms = cluster.status(cluster.leader())["term"] - status["term"]
            record(ELECTIONS, terms - cluster.handovers, "")


def _take_step(
    cluster: LargeCluster,
    data: Data,
    others: Bystanders,
    name: str,
    step: Step,
    record: Record,
) -> None:
    try:
        if step.prepare is not None:
            step.prepare(cluster, data)
        with _measured(cluster, name, record):
            step.work(cluster, data)
        record(f"{name}: {LONGEST_PUT}", others.take_longest_put(), "s")
        if step.finish is not None:
            step.finish(cluster, data)
            others.take_longest_put()  # that work has shared the writer's interpreter
    except Failed as error:
        raise Failed(f"{name}: {error}") from error


def _compare_starts(run: Run, data: Data) -> None:
    """Measure the start of one member of each store, with the keys that etcd took."""
    of_one = partial(recording, run, f"{SUITE}, one member")
    etcd = EtcdGrpc(
        fresh_directory(run.settings.data_directory, EtcdGrpc.name),
        run.goload,
        1,
        options=starts.etcd_options(data),
    )
    with of_one(EtcdGrpc.name) as record, running(etcd):
        run.results.note(etcd.notes())
        with run.progress.part(f"{SUITE}: loading etcd", data.keys) as tell:
            data = evolve(data, keys=starts.load_etcd(etcd, data, tell))
        _record_start(starts.time_start(etcd, data), data, record)
    with of_one(KvdbGrpc.name) as record, _started(run, data, 1) as cluster:
        _record_start(starts.time_start(cluster, data), data, record)


def _record_start(start: starts.Start, data: Data, record: Record) -> None:
    record("keys", data.keys, "")
    record("time to start", start.seconds, "s")
    record("time of the first count", start.count_seconds, "s")
    record("resident memory", start.usage.resident_bytes / 2**20, "MiB")
    record("the same without mapped files", start.usage.private_bytes / 2**20, "MiB")
