"""
The suite failover: the outage after the loss of a leader.

* B{killed}: the process ends immediately, and its connections are closed.
* B{frozen}: the process stops without ending (SIGSTOP), as if its machine had failed:
  its connections stay open.
* B{stopped}: a graceful stop (SIGTERM), while clients write to a follower.

All with the default tick and election timeout.
"""

from __future__ import annotations

import contextlib
import itertools
import signal
import time
from collections.abc import Iterator
from typing import Final

from benchmarks.attempts import Attempt, Writer
from benchmarks.process import Failed
from benchmarks.rounds import Cost
from benchmarks.run import Run
from benchmarks.systems.base import HttpCluster, Member
from benchmarks.systems.etcd import EtcdHttp
from benchmarks.systems.kvdb import Kvdb

SHORT_SECONDS: Final = 0.5
"""Timeout of an attempt after the leader was killed or frozen."""

LONG_SECONDS: Final = 10.0
"""Timeout of an attempt during a graceful stop: longer than the server's own."""

WARM_WRITES: Final = 20
"""Writes acknowledged before the leader is stopped."""

AFTER_WRITES: Final = 20
"""Writes acknowledged after the leader has ended."""

KILLED: Final = "leader killed: until a write is acknowledged"
FROZEN: Final = "leader frozen: until a write is acknowledged"
STOPPED: Final = "leader stopped gracefully: until a write is acknowledged"
SILENT: Final = "leader stopped gracefully: longest time without an acknowledgement"
LOST: Final = "leader stopped gracefully: writes that failed"


def failover(run: Run) -> None:
    """Run the suite failover on one cluster after the other, over HTTP."""
    kinds = [kind for kind in (Kvdb, EtcdHttp) if kind.name in run.available]
    if not kinds:
        run.skip("failover", "neither kvdb nor etcd-http is measured")
    for kind in kinds:
        _leader_goes(run, kind)


def _leader_goes(run: Run, kind: type[HttpCluster]) -> None:
    """Measure all three cases repeatedly, on one cluster."""
    run.progress.say(f"failover: loss of the leader ({kind.name})")
    repetitions = run.settings.repetitions
    try:
        with (
            run.cluster(kind) as cluster,
            run.progress.part(f"{kind.name}: leader lost", 3 * repetitions) as tell,
        ):
            for number in range(1, repetitions + 1):
                for work in (_killed, _frozen, _stopped):
                    for cost in work(cluster, number):
                        run.results.costs.append(cost)
                    tell(1)
    except Failed as error:
        cost = Cost("failover", KILLED, kind.name, "ms", 0, None, str(error))
        run.results.costs.append(cost)


def _cost(
    cluster: HttpCluster, what: str, number: int, value: float, unit: str = "ms"
) -> Cost:
    return Cost("failover", what, cluster.name, unit, number, value)


@contextlib.contextmanager
def _writer(
    addresses: list[str], cluster: HttpCluster, seconds: float
) -> Iterator[Writer]:
    writer = Writer(addresses, cluster.dialect, seconds)
    try:
        yield writer
    finally:
        writer.close()


def _taken(cluster: HttpCluster, leader: Member, how: signal.Signals) -> float:
    """Seconds from the loss of the leader to the first acknowledged new write."""
    others = [m.address for m in cluster.members if m is not leader]
    with _writer(others, cluster, SHORT_SECONDS) as writer:
        writer.write_until(
            lambda: sum(a.acknowledged for a in writer.attempts) >= WARM_WRITES,
            f"{cluster.name} acknowledges writes",
        )
        leader.process.signal(how)
        gone = time.monotonic()
        writer.write_until(
            lambda: writer.acknowledged_since(gone) is not None,
            f"{cluster.name} acknowledges a write without its leader",
        )
        first = writer.acknowledged_since(gone)
    assert first is not None and first.ended is not None, "it was seen"
    return first.ended - gone


def _come_back(cluster: HttpCluster, member: Member) -> None:
    member.process.kill()
    member.process.start()
    cluster.wait_ready()
    cluster.leader()


def _killed(cluster: HttpCluster, number: int) -> list[Cost]:
    leader = cluster.leader()
    taken = _taken(cluster, leader, signal.SIGKILL)
    _come_back(cluster, leader)
    return [_cost(cluster, KILLED, number, taken * 1000)]


def _frozen(cluster: HttpCluster, number: int) -> list[Cost]:
    leader = cluster.leader()
    try:
        taken = _taken(cluster, leader, signal.SIGSTOP)
    finally:
        leader.process.kill()
    _come_back(cluster, leader)
    return [_cost(cluster, FROZEN, number, taken * 1000)]


def _stopped(cluster: HttpCluster, number: int) -> list[Cost]:
    leader, follower = cluster.leader(), cluster.follower()
    with _writer([follower.address], cluster, LONG_SECONDS) as writer:
        writer.write_until(
            lambda: sum(a.acknowledged for a in writer.attempts) >= WARM_WRITES,
            f"{cluster.name} acknowledges writes",
        )
        leader.process.signal(signal.SIGTERM)
        told = time.monotonic()
        writer.write_until(
            lambda: not leader.process.alive, f"{leader.process.name} ends"
        )
        ended = time.monotonic()
        writer.write_until(
            lambda: _acknowledged(writer.attempts, ended) >= AFTER_WRITES,
            f"{cluster.name} acknowledges writes without its leader",
        )
        writer.drain()
        first = writer.acknowledged_since(told)
        attempts = list(writer.attempts)
    assert first is not None and first.ended is not None, "it was seen"
    meanwhile = [a for a in attempts if a.ended is None or a.ended >= told]
    failed = sum(a.failed for a in meanwhile)
    _come_back(cluster, leader)
    return [
        _cost(cluster, STOPPED, number, (first.ended - told) * 1000),
        _cost(cluster, SILENT, number, longest_silence(attempts, told) * 1000),
        _cost(cluster, LOST, number, 1000 * failed / len(meanwhile), "per 1000"),
    ]


def _acknowledged(attempts: list[Attempt], since: float) -> int:
    return sum(a.acknowledged for a in attempts if a.begun >= since)


def longest_silence(attempts: list[Attempt], since: float) -> float:
    """The longest time between two acknowledgements after `since`, in seconds."""
    ends = [a.ended for a in attempts if a.acknowledged and a.ended is not None]
    times = [since, *sorted(end for end in ends if end >= since)]
    return max((b - a for a, b in itertools.pairwise(times)), default=0.0)
