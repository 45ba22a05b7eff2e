"""
Runs the suite cliffs.

One cluster of each system runs from the first piece to the last.  Each piece runs once
on each cluster, in a new process of the Go client.

Rules:

* A piece that fails, or whose prerequisite has failed on that cluster, has no figures.
* Nothing waits for a cluster to become idle.  Work that a store defers slows its next
  piece, as it would slow a user's next request.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import time
from collections.abc import Callable
from typing import Any, Final

from attrs import define, field

from benchmarks.cliffs.pieces import SUITE, Piece, Timing, Waits, with_prerequisites
from benchmarks.latency import Histogram
from benchmarks.process import Failed, Process
from benchmarks.run import CLIENT_FAULT, MAX_REPEATS, Run
from benchmarks.systems.base import HttpCluster

PIECE_SECONDS: Final = 900.0
"""How long one piece may take on one cluster, with its preparation and its checks."""

CHECK_SECONDS: Final = 1.0
"""Interval at which a running piece's members are checked and progress is shown."""

KEY_PREFIX: Final = "/k/"

PROBE_NOTE: Final = (
    f"{SUITE}: the probe's puts change the times, so no goal is judged;"
    " their latencies are not corrected for coordinated omission"
)


def cliffs(run: Run) -> None:
    """Run the suite cliffs."""
    settings = run.settings
    kinds = run.over_grpc().values()
    if not kinds:
        run.skip(SUITE, "neither kvdb-grpc nor etcd-grpc is measured")
        return
    members, keys = settings.cliff_members, settings.cliff_keys
    run.results.note([f"{SUITE}: clusters of {members}, with {keys:,} keys"])
    if settings.probe:
        run.results.note([PROBE_NOTE])
    pieces = with_prerequisites(settings.pieces)
    with contextlib.ExitStack() as stack:
        stores = []
        for kind in kinds:
            try:
                cluster = stack.enter_context(run.cluster(kind, members))
                stores.append(_Store(run, cluster))
            except Failed as error:
                run.results.timings += [
                    Timing(name, kind.name, failure=str(error))
                    for name in settings.pieces
                ]
        with run.progress.part(SUITE, len(pieces) * len(stores)) as tell:
            for piece in pieces:
                for store in stores:
                    _record(run, store.perform(piece, lambda: tell(0)))
                    tell(1)


def _record(run: Run, timing: Timing) -> None:
    """Print a result, and keep it unless the piece only ran as a prerequisite."""
    is_chosen = timing.piece in run.settings.pieces
    if is_chosen:
        run.results.timings.append(timing)
    if timing.failure is not None:
        summary = f"failed: {timing.failure}"
    elif is_chosen:
        summary = f"{timing.seconds:.3f} s, CPU time {timing.cpu_seconds:.3f} s"
    else:
        summary = "done, for a later piece"
    run.progress.say(f"{SUITE}: {timing.piece}: {timing.system}: {summary}")


@define(slots=True, eq=False)
class _Store:
    """
    A running cluster, on which pieces are performed in their order.

    @ivar failures: why pieces have failed on this cluster, by their names.
    """

    run: Run
    cluster: HttpCluster
    failures: dict[str, str] = field(factory=dict)

    def perform(self, piece: Piece, show_progress: Callable[[], None]) -> Timing:
        """Run a piece, and return its figures or the reason why it has none."""
        name = self.cluster.name
        try:
            if piece.needs in self.failures:
                raise Failed(f"{piece.needs} failed: {self.failures[piece.needs]}")
            for _ in range(MAX_REPEATS if piece.only_reads else 0):
                try:
                    return self._measure(piece, show_progress)
                except Failed as error:
                    if str(error) != CLIENT_FAULT:
                        raise
                    note = f"{SUITE}: {piece.name}: {name}: repeated after {error}"
                    self.run.results.note([note])
            return self._measure(piece, show_progress)
        except Failed as error:
            self.failures[piece.name] = str(error)
            return Timing(piece.name, name, failure=str(error))

    def _measure(self, piece: Piece, show_progress: Callable[[], None]) -> Timing:
        processes = self.cluster.processes().values()
        is_reset = [process.reset_peak_memory() for process in processes]
        report = self._run_client(piece, show_progress)
        if "failure" in report:
            raise Failed(report["failure"])
        peak = max(process.usage().peak_bytes for process in processes)
        waits = None
        if probe := report.get("probe"):
            latency = Histogram.read(probe["histogram"]).latency()
            waits = Waits(probe["requests"], sum(probe["errors"].values()), latency)
        return Timing(
            piece.name,
            self.cluster.name,
            report["seconds"],
            report["cpu_seconds"],
            peak if all(is_reset) else None,
            waits,
        )

    def _command(self, piece: Piece) -> list[str]:
        settings, cluster = self.run.settings, self.cluster
        # Requests for a single member go to the first, which must have the same role
        # in every system.
        leader = cluster.leader()
        members = sorted(cluster.members, key=lambda member: member is not leader)
        command = [self.run.goload.program(), "-piece", piece.name]
        command += ["-address", ",".join(member.address for member in members)]
        command += ["-pids", ",".join(map(str, cluster.pids().values()))]
        command += ["-prefix", KEY_PREFIX, "-keys", str(settings.cliff_keys)]
        command += ["-divisor", str(settings.cliff_divisor)]
        if settings.probe and piece.name in settings.pieces:
            command.append("-probe")
        return command

    def _require_members(self) -> None:
        for member in self.cluster.members:
            member.process.require_alive()

    def _run_client(self, piece: Piece, show_progress: Callable[[], None]) -> Any:
        """
        Run the Go client, and return its decoded report.

        @raise Failed: the client printed no report in time, or a member has ended.
        """
        self._require_members()
        directory = self.cluster.directory
        log = directory / f"{piece.name}.log"
        command = self._command(piece)
        client = Process("the Go client", command, directory, log, talks=True)
        deadline = time.monotonic() + PIECE_SECONDS
        client.start()
        try:
            while time.monotonic() < deadline:
                try:
                    output, _ = client.running.communicate(timeout=CHECK_SECONDS)
                except subprocess.TimeoutExpired:
                    # etcd's client would wait for a dead member without end.
                    self._require_members()
                    show_progress()
                    continue
                if client.running.returncode:
                    client.require_alive()  # raises, with the last line of its log
                return json.loads(output)
        finally:
            client.kill()
        raise Failed(f"not done within {PIECE_SECONDS:g} s")
