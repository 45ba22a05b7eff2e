"""
The context of all suites: settings, results, progress and systems.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final

from attrs import define, field

from benchmarks.certificates import Certificates
from benchmarks.goload import Goload
from benchmarks.process import Failed
from benchmarks.progress import Progress
from benchmarks.rounds import Measurement, Point, Results, measure
from benchmarks.settings import Settings
from benchmarks.slow import cells
from benchmarks.systems import SYSTEMS
from benchmarks.systems.base import (
    GrpcCluster,
    HttpCluster,
    System,
    fresh_directory,
    running,
)
from benchmarks.systems.kvdb import BASELINES, Kvdb, baseline_of

CLIENT_FAULT: Final = "rpc error: code = Internal desc = unexpected EOF"
"""The error with which etcd's client for Go now and then gives up one of several large
responses on a connection.  It does so with etcd as well as with kvdb."""

MAX_REPEATS: Final = 4
"""How often a measurement is repeated because of `CLIENT_FAULT`."""


@define(slots=True, eq=False)
class Run:
    """
    @ivar available: the systems that can be measured on this machine, by name.
    """

    settings: Settings
    goload: Goload
    progress: Progress
    results: Results = field(factory=Results)
    available: dict[str, type[System]] = field(factory=dict)

    def look_around(self) -> None:
        """Find the systems that can be measured, and report why others cannot."""
        self.progress.say("looking for systems, and building clients")
        # These suites have their own clients, and need neither wrk nor Go.
        needs_clients = bool(set(self.settings.suites) - {cells.SUITE, "large"})
        for name in self.settings.systems:
            absence = SYSTEMS[name].server_absence()
            if absence is None and needs_clients:
                absence = SYSTEMS[name].absence(self.goload)
            if absence is None:
                self._add(SYSTEMS[name])
            else:
                self.skip(name, absence)

    def _add(self, kind: type[System]) -> None:
        self.available[kind.name] = kind
        if self.settings.baseline is not None and issubclass(kind, Kvdb):
            baseline = baseline_of(kind, self.settings.baseline)
            self.available[baseline.name] = baseline

    def skip(self, what: str, why: str) -> None:
        """Record and report, once, that something is not measured."""
        if self.results.skipped.get(what) != why:
            self.results.skipped[what] = why
            self.progress.say(f"skipped: {what}: {why}")

    @contextlib.contextmanager
    def serving(
        self, kind: type[System], size: int = 3, *, tls: bool = False
    ) -> Iterator[System]:
        """
        Start a new system, with new certificates if `tls` is set.

        @raise Failed: it did not start.
        """
        directory = fresh_directory(self.settings.data_directory, kind.name)
        certificates = Certificates.create(directory / "tls") if tls else None
        system = kind(directory, self.goload, size, certificates=certificates)
        with running(system):
            self.results.note(system.notes())
            yield system

    @contextlib.contextmanager
    def cluster(self, kind: type[HttpCluster], size: int = 3) -> Iterator[HttpCluster]:
        """Start a new cluster with an HTTP interface."""
        with self.serving(kind, size) as system:
            assert isinstance(system, HttpCluster), kind
            yield system

    def fill(self, system: System, keys: range, value_bytes: int) -> None:
        """
        Preload keys, with a progress bar.

        @raise Failed: a key could not be written.
        """
        with self.progress.part(f"{system.name}: preloading keys", len(keys)) as tell:
            system.fill(keys, value_bytes, tell)

    def over_grpc(self) -> dict[str, type[GrpcCluster]]:
        """The available systems that are measured over gRPC."""
        return {
            name: kind
            for name, kind in self.available.items()
            if issubclass(kind, GrpcCluster)
        }

    def rounds(self, suite: str, points: Sequence[Point], kind: type[System]) -> None:
        """Measure all points in rounds, each time on a new and empty cluster."""
        rounds = self.settings.rounds
        with self.progress.part(suite, rounds * len(points)) as tell:
            for number, point in product(range(1, rounds + 1), points):
                self._record(self._measure(suite, kind, point, number))
                tell(1)

    def rounds_on_one_cluster(
        self,
        suite: str,
        points: Sequence[Point],
        names: Sequence[str],
        *,
        tls: bool = False,
    ) -> None:
        """
        Measure all points in rounds, with one cluster of each system for all of them.

        The clusters run side by side, and take turns under load.  Before the first
        measurement, the keys of the first point are written `Settings.preloads` times,
        access control is turned on if that point logs in, and its load runs for a
        second.  All points must use those keys.

        @param names: the systems to measure, if they are available, and with them their
            baselines.
        """
        wanted = [*names, *(BASELINES[name] for name in names if name in BASELINES)]
        kinds = [kind for name, kind in self.available.items() if name in wanted]
        if not kinds:
            self.skip(suite, f"neither {' nor '.join(names)} is measured")
            return
        rounds = self.settings.rounds
        with contextlib.ExitStack() as stack:
            clusters = []
            for kind in kinds:
                try:
                    cluster = self._used_cluster(kind, points[0], tls)
                    clusters.append(stack.enter_context(cluster))
                except Failed as error:
                    for point in points:
                        self._record(
                            Measurement(suite, kind.name, point, 1, None, str(error))
                        )
            with self.progress.part(suite, rounds * len(points)) as tell:
                for point, number in product(points, range(1, rounds + 1)):
                    # A store's background work may go on into the next measurement, so
                    # no system always follows the same one.
                    for cluster in clusters if number % 2 else reversed(clusters):
                        self._record(self.measure(suite, cluster, point, number))
                    tell(1)

    @contextlib.contextmanager
    def _used_cluster(
        self, kind: type[System], first: Point, tls: bool
    ) -> Iterator[HttpCluster]:
        """Start a cluster, and prepare it as `rounds_on_one_cluster` describes."""
        load = first.load
        with self.serving(kind, first.size, tls=tls) as cluster:
            assert isinstance(cluster, HttpCluster), kind
            total = self.settings.preloads * load.filled_keys
            with self.progress.part(f"{kind.name}: preloading keys", total) as tell:
                for _ in range(self.settings.preloads):
                    cluster.fill(range(load.filled_keys), load.value_bytes, tell)
            if load.logs_in:
                cluster.require_login(load)
            # The first requests are slow: members check a password once, for example.
            cluster.run(load, 1)
            yield cluster

    def _record(self, measured: Measurement) -> None:
        self.results.measurements.append(measured)
        self.tell(measured)

    def _measure(
        self, suite: str, kind: type[System], point: Point, number: int
    ) -> Measurement:
        try:
            with self.serving(kind, point.size) as system:
                return self.measure(suite, system, point, number)
        except Failed as error:
            return Measurement(suite, kind.name, point, number, None, str(error))

    def measure(
        self, suite: str, system: System, point: Point, number: int
    ) -> Measurement:
        """
        Measure a running system, after a warm-up.

        A measurement whose only error is `CLIENT_FAULT` is repeated, with a note.
        """
        follower = self.settings.follower and point.size > 1
        if self.settings.warm_up_seconds:
            warm = self.settings.warm_up_seconds
            warm_up = measure(suite, system, point, number, warm, follower=follower)
            if warm_up.failure is not None:
                return warm_up
        seconds = self.settings.seconds
        repeats = 0
        while True:
            measured = measure(suite, system, point, number, seconds, follower=follower)
            errors = set(measured.figures.errors if measured.figures else ())
            if errors != {CLIENT_FAULT} or repeats == MAX_REPEATS:
                return measured
            repeats += 1
            what = f"{suite}, round {number}: {point.label}: {system.name}"
            self.results.note([f"{what}: repeated after {CLIENT_FAULT}"])

    def tell(self, measured: Measurement) -> None:
        """Print a measurement in one line."""
        what = f"{measured.suite}, round {measured.round}: {measured.point.label}"
        if measured.figures is None or measured.problem is not None:
            said = f"invalid: {measured.problem}"
        else:
            figures = measured.figures
            said = (
                f"{figures.rate:,.0f}/s, p50 {figures.latency.p50 / 1000:.2f} ms,"
                f" p99 {figures.latency.p99 / 1000:.2f} ms"
            )
        self.progress.say(f"{what}: {measured.system}: {said}")
