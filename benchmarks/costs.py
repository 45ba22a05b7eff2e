"""
The suites failover and costs: outages, resources and recovery times.

Both measure the clusters with an HTTP interface, one after the other.
"""

from __future__ import annotations

from typing import Final

from benchmarks.availability import leader_goes
from benchmarks.footprint import takes
from benchmarks.recovery import catches_up, starts_again
from benchmarks.run import Run
from benchmarks.systems.base import HttpCluster
from benchmarks.systems.etcd import EtcdHttp
from benchmarks.systems.kvdb import Kvdb

CLUSTERS: Final[tuple[type[HttpCluster], ...]] = (Kvdb, EtcdHttp)


def costs(run: Run) -> None:
    """Run the suite costs: the resources for many keys, catching up, and restarts."""
    kinds = _clusters(run, "costs")
    for work in (takes, catches_up, starts_again):
        for kind in kinds:
            work(run, kind)


def failover(run: Run) -> None:
    """Run the suite failover: the outage after the loss of the leader."""
    for kind in _clusters(run, "failover"):
        leader_goes(run, kind)


def _clusters(run: Run, suite: str) -> list[type[HttpCluster]]:
    kinds = [kind for kind in CLUSTERS if kind.name in run.available]
    if not kinds:
        run.skip(suite, "neither kvdb nor etcd-http is measured")
    return kinds
