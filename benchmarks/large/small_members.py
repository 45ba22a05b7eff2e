"""
The suite small-members: the peak memory of three members with `--memory 256`, TLS,
accounts and continuous backup, while they hold `--memory-keys` small keys.

All phases run in order on one cluster, so a phase's peak includes what the earlier ones
have left.  One cluster backs up to a directory, and another to rclone's S3 server.
"""

from __future__ import annotations

import base64
import random
import shutil
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from attrs import evolve

from benchmarks.certificates import Certificates
from benchmarks.dialect import Request
from benchmarks.footprint import VALUE_BYTES
from benchmarks.large.cluster import LargeCluster
from benchmarks.large.data import Data
from benchmarks.large.steps import STEPS, wait
from benchmarks.large.suite import recording
from benchmarks.load import Kind, Load, key_name
from benchmarks.process import Failed
from benchmarks.run import Run
from benchmarks.systems.base import Member, fresh_directory, running
from benchmarks.systems.kvdb import KvdbGrpc
from tests.support.s3 import S3Server

SUITE: Final = "small-members"
MEMORY_MIB: Final = 256

CLIENTS: Final = 200
PAGE_KEYS: Final = 1000
"""The most that the HTTP API returns at once."""

PASSES: Final = 2
"""How many times the store's keys the clients read together, in each API."""

_NO_KEYS: Final = Data(0, 0)


def _run_goload(cluster: LargeCluster, load: Load, *, seconds: int = 0) -> None:
    figures = cluster.run_goload(cluster.own(load), seconds, over_grpc=True)
    if figures.problem is not None:
        raise Failed(figures.problem)


def _page_over_http(cluster: LargeCluster, member: Member, start: str) -> None:
    cluster.call(member, Request("GET", f"/_/kv?start={start}&limit={PAGE_KEYS}"))


def _page_over_json(cluster: LargeCluster, member: Member, start: str) -> None:
    key, end = (base64.b64encode(text.encode()).decode() for text in (start, "\0"))
    cluster.call_etcd(member, "kv/range", key=key, range_end=end, limit=PAGE_KEYS)


def _list_with(
    read_page: Callable[[LargeCluster, Member, str], None],
    cluster: LargeCluster,
    load: Load,
) -> None:
    """Read pages that begin at random keys, from all members."""
    chosen = random.Random(load.seed)
    pages = range(max(PASSES * load.keys // PAGE_KEYS, 1))
    members = [chosen.choice(cluster.members) for _ in pages]
    root = cluster.dialect.root
    starts = [root + key_name(chosen.randrange(load.keys)) for _ in pages]
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(partial(read_page, cluster), members, starts))


def _list_over_grpc(cluster: LargeCluster, load: Load) -> None:
    pages = evolve(
        load, kind=Kind.PAGE, connections=CLIENTS, span=PAGE_KEYS, all_members=True
    )
    # The Go client takes a duration instead of a count, so allow 100,000 keys a second.
    _run_goload(cluster, pages, seconds=max(PASSES * load.keys // 100_000, 1))


def _take_step(name: str, cluster: LargeCluster, _: Load) -> None:
    step = STEPS[name]
    if step.prepare is not None:
        step.prepare(cluster, _NO_KEYS)
    step.work(cluster, _NO_KEYS)


def _write_past_a_paused_follower(cluster: LargeCluster, load: Load) -> None:
    leader, follower = cluster.leader(), cluster.follower()
    follower.process.signal(signal.SIGSTOP)
    _run_goload(cluster, load)
    follower.process.signal(signal.SIGCONT)
    revision = cluster.status(leader)["revision"]
    wait(
        cluster,
        lambda: cluster.status(follower)["revision"] >= revision,
        "the follower catches up",
    )


PHASES: Final[dict[str, Callable[[LargeCluster, Load], None]]] = {
    "without keys": lambda *_: None,
    "while the keys are written": _run_goload,
    "lists over HTTP": partial(_list_with, _page_over_http),
    "lists over etcd's JSON API": partial(_list_with, _page_over_json),
    "lists over gRPC": _list_over_grpc,
    "during a backup": partial(_take_step, "backup"),
    "while a new member gets a snapshot": partial(_take_step, "replace"),
    "while a follower is paused": _write_past_a_paused_follower,
}


def small_members(run: Run) -> None:
    """Run the suite."""
    if KvdbGrpc.name not in run.available:
        run.skip(SUITE, f"{KvdbGrpc.name} is not measured")
        return
    with TemporaryDirectory(dir=run.settings.data_directory) as place:
        _measure(run, "backup to a directory", f"{place}/backups", {})
        if shutil.which("rclone") is None:
            run.skip(f"{SUITE} with S3", "rclone is not installed")
            return
        with S3Server(Path(place)) as server:
            _measure(run, "backup to S3", server.url(), server.environ)


def _measure(run: Run, column: str, url: str, variables: dict[str, str]) -> None:
    directory = fresh_directory(run.settings.data_directory, SUITE)
    cluster = LargeCluster(
        directory,
        run.goload,
        certificates=Certificates.create(directory / "tls"),
        seed=directory / "seed",
        first_revision=1,
        memory_mib=MEMORY_MIB,
        options=("--backup-url", url),
        variables=variables,
    )
    _NO_KEYS.write_store(cluster.seed, lambda _: None)
    load = Load(Kind.FILL, 1, VALUE_BYTES, run.settings.memory_keys, logs_in=True)
    with (
        recording(run, SUITE, column) as record,
        running(cluster),
        run.progress.part(f"{SUITE}: {column}", len(PHASES)) as tell,
    ):
        cluster.require_login(load)
        for name, phase in PHASES.items():
            phase(cluster, load)
            record(name, cluster.take_peak_bytes() / 2**20, "MiB")
            tell(1)
        # A backup that fails takes less memory, so the figures would flatter.
        revision = cluster.status(cluster.leader())["revision"]
        wait(
            cluster,
            lambda: cluster.status(cluster.leader())["backup"]["revision"] == revision,
            "the continuous backup has all writes",
        )
