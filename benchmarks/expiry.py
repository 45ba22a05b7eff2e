"""
The suite expiry: what keys with a TTL cost, and whether they delay a lock.

* B{steady}: the rate of puts with a TTL while as many keys expire, beside plain puts.
* B{burst}: very many keys fall due within a second, and just after them the lock of a
  holder that has died.  It runs only over kvdb's HTTP API, which has puts with a TTL.

Each measurement gets a new cluster, without TLS or accounts.

A rate is the median of three rounds of 5 s, after a warm-up.  The burst runs once, and
counts from when its first key is due until no lease is left.  It fails if the members
take fewer than 2,000 puts a second, because its keys would be due before all are
written.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from itertools import product
from typing import Any, Final

from attrs import evolve

from benchmarks.dialect import Request
from benchmarks.load import MAX_KEYS, Kind, Load
from benchmarks.process import Failed
from benchmarks.rounds import Cost, Measurement, Point, measure
from benchmarks.run import Run
from benchmarks.systems.base import GrpcCluster, HttpCluster, Member
from benchmarks.systems.kvdb import Kvdb

SUITE: Final = "expiry"

PUTS: Final = Load(Kind.PUT, 8, 100, MAX_KEYS - 1, callers=64, all_members=True)
STEADY_TTL: Final = 2

WARM_UP_SECONDS: Final = STEADY_TTL + 1
"""How long a steady load runs before it is measured, so that keys expire by then."""

BURST_CALLERS: Final = 256

LEAST_FILL_RATE: Final = 2000
"""The puts per second that it takes to write a burst's keys before they are due."""

LEAST_BURST_TTL: Final = 4
"""The TTL of a burst in seconds, apart from the time that its puts may take."""

LOCK_DELAY: Final = 2
"""The seconds by which the lock is due later than the first key of the burst."""

POLL_SECONDS: Final = 0.1

MAX_DRAIN_SECONDS: Final = 600.0
"""How long the leases of a burst may take to end."""

END_RATE: Final = "burst: leases that end in a second"
ENTRIES: Final = "burst: log entries"
LATENESS: Final = "burst: a dead holder's lock is late by"
UNITS: Final = {END_RATE: "", ENTRIES: "", LATENESS: "s"}


def expiry(run: Run) -> None:
    """Run the suite expiry: the systems take turns in each round."""
    over_grpc = run.over_grpc()
    over_http = [
        kind
        for name, kind in run.available.items()
        if issubclass(kind, Kvdb) and name not in over_grpc
    ]
    expiring = evolve(PUTS, kind=Kind.EXPIRE, ttl=STEADY_TTL)
    points: list[tuple[Point, list[Any]]] = [
        (Point("put", PUTS), over_http),
        (Point("put with a ttl", expiring), over_http),
        (Point("grant and put", expiring), list(over_grpc.values())),
    ]
    rounds = range(1, run.settings.rounds + 1)
    for (point, kinds), number in product(points, rounds):
        for kind in kinds if number % 2 else reversed(kinds):
            measured = _steady(run, kind, point, number)
            run.results.measurements.append(measured)
            run.tell(measured)
    for kind in over_http:
        run.progress.say(f"{SUITE}: {run.settings.burst_keys:,} keys: {kind.name}")
        figures: dict[str, float] = {}
        failure = None
        try:
            with run.cluster(kind) as cluster:
                figures = _burst(cluster, run.settings.burst_keys)
        except Failed as error:
            failure = str(error)
        run.results.costs += [
            Cost(SUITE, what, kind.name, unit, 1, figures.get(what), failure)
            for what, unit in UNITS.items()
        ]


def _steady(
    run: Run, kind: type[Kvdb | GrpcCluster], point: Point, number: int
) -> Measurement:
    try:
        with run.cluster(kind) as cluster:
            # Another seed, so that the measurement rewrites none of these keys.
            cluster.run(evolve(point.load, seed=2), WARM_UP_SECONDS)
            return measure(SUITE, cluster, point, number, run.settings.seconds)
    except Failed as error:
        return Measurement(SUITE, kind.name, point, number, None, str(error))


def _burst(cluster: HttpCluster, keys: int) -> dict[str, float]:
    """Let `keys` keys and a lock expire, and return the figures named in `UNITS`."""
    leader, ttl = cluster.leader(), LEAST_BURST_TTL + keys // LEAST_FILL_RATE
    grant = json.dumps({"ttl": ttl + LOCK_DELAY}).encode()
    lease = _required(leader, Request("POST", "/_/leases", grant))["id"]
    due = time.monotonic() + ttl
    leader.ask(Request("PUT", f"/lock?lease={lease}", b"holder"))
    if not _is_locked(leader):
        raise Failed("the lock was not taken")
    load = evolve(PUTS, kind=Kind.BURST, keys=keys, callers=BURST_CALLERS, ttl=ttl)
    written = cluster.run(load, ttl - 1)
    if written.problem or written.requests < keys:
        raise Failed(written.problem or "the keys were due before all were written")

    def status() -> Any:
        return _required(leader, Request("GET", "/_/status"))

    first_index = status()["applied_index"]
    unlocked_at = _when(lambda: not _is_locked(leader), due)
    drained_at = _when(lambda: not status()["pools"]["leases"]["used"], due)
    return {
        END_RATE: keys / (drained_at - due),
        ENTRIES: status()["applied_index"] - first_index,
        LATENESS: unlocked_at - due - LOCK_DELAY,
    }


def _required(member: Member, request: Request) -> Any:
    found = member.told(request)
    if found is None:
        raise Failed(f"{request.method} {request.path} has failed")
    return found


def _is_locked(member: Member) -> bool:
    answer = member.ask(Request("GET", "/lock"))
    if answer is None or answer.status not in (200, 404):
        raise Failed("the lock cannot be read")
    return answer.done


def _when(holds: Callable[[], bool], due: float) -> float:
    """Return the monotonic time at which `holds` first returns True."""
    while not holds():
        if time.monotonic() > due + MAX_DRAIN_SECONDS:
            raise Failed(f"leases remain {MAX_DRAIN_SECONDS:g} s after they were due")
        time.sleep(POLL_SECONDS)
    return time.monotonic()
