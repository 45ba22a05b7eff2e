"""
Runs the suite slow: one new cluster for each cell and system, under a light load.

The load leaves the CPUs mostly idle, so a batch of clusters is measured at the same
time.  Starting a cluster does keep the CPUs busy, so all clusters of a batch start
before any of them is slowed down and measured.  A cell that compares latencies is a
batch of its own, whose clusters take turns.

Each new Raft term counts as an election.  A measurement is invalid if the relay itself
stalls for half a second, so the cell `zones` in particular needs an idle machine.
strace needs the permission to trace processes, which some systems give only to root.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence

from attrs import define, field

from benchmarks.accounts import enable_accounts
from benchmarks.process import Failed
from benchmarks.run import Run
from benchmarks.slow import syncs
from benchmarks.slow.cells import CELLS, SUITE, Cell, Outcome
from benchmarks.slow.client import LEASE_SECONDS, STEPS_PER_SECOND, Client, calls_at
from benchmarks.slow.links import Relay
from benchmarks.slow.timing import PREFIXES, TimingClient
from benchmarks.systems.base import GrpcCluster, fresh_directory, running


@define(slots=True, eq=False)
class _Trial:
    """
    One system in one cell.

    @ivar slowness: ends the slow syncs when it is closed.
    @ivar first_term: the Raft term before the cluster was slowed down.
    """

    cell: Cell
    cluster: GrpcCluster
    client: Client
    slowness: contextlib.ExitStack = field(factory=contextlib.ExitStack)
    first_term: int = 0

    def slow_down(self, load_seconds: int) -> None:
        """Grant the leases, and make the cluster as slow as its cell says."""
        cell = self.cell
        # Renewals would disturb the requests that are timed.
        self.client.grant_leases(LEASE_SECONDS + (load_seconds if cell.is_timed else 0))
        self.first_term = self.client.term()
        if self.cluster.relay is not None:
            self.cluster.relay.slow_down(cell.bits_per_second, cell.round_trip_seconds)
        for member in self.cluster.members:
            if self.cluster.command_prefix:
                syncs.require_filtered(member.process)
            elif seconds := cell.sync_seconds:
                self.slowness.enter_context(syncs.slow_syncs(member.process, seconds))

    def send(self, step: int) -> None:
        """Start the requests of one step of the schedule."""
        is_thin = self.cell.bits_per_second is not None
        for call, index in calls_at(step, self.cluster.size, large_values=is_thin):
            self.client.send(call, index)

    def finish(self) -> Outcome:
        """Wait for the requests in flight, and return the outcome."""
        requests, errors, latencies = self.client.collect()
        self.slowness.close()
        if self.cluster.relay is not None:
            self.cluster.relay.require_punctual()
        elections = self.client.term() - self.first_term
        name = self.cluster.name
        return Outcome(self.cell.name, name, requests, errors, elections, latencies)

    def notes(self) -> list[str]:
        """Remarks on how exact the slowness was, where milliseconds matter."""
        if not self.cell.is_timed or self.cluster.relay is None:
            return []
        late = self.cluster.relay.lateness.latency()
        return [
            f"{SUITE}: {self.cell.name}: {self.cluster.name}: the relay was late by"
            f" {late.p50} µs in the median, and {late.p99} µs at the 99th percentile"
        ]


def slow(run: Run) -> None:
    """Run the suite."""
    kinds = run.over_grpc().values()
    if not kinds:
        run.skip(SUITE, "neither kvdb-grpc nor etcd-grpc is measured")
        return
    pairs, timed = [], []
    for cell in (CELLS[name] for name in run.settings.cells):
        if cell.sync_seconds and (absence := syncs.absence()):
            run.skip(f"{SUITE}: {cell.name}", absence)
        elif cell.is_timed:
            timed.append(cell)
        else:
            pairs += [(cell, kind) for kind in kinds]
    size = run.settings.clusters_at_once
    for first in range(0, len(pairs), size):
        _measure(run, pairs[first : first + size])
    for cell in timed:
        _measure(run, [(cell, kind) for kind in kinds])


def _measure(run: Run, pairs: Sequence[tuple[Cell, type[GrpcCluster]]]) -> None:
    """Measure one batch of clusters at the same time."""
    with contextlib.ExitStack() as stack:
        started = []
        for cell, kind in pairs:
            run.progress.say(f"{SUITE}: {cell.name}: starting {kind.name}")
            with _recording_failure(run, cell, kind.name):
                started.append(stack.enter_context(_started(run, cell, kind)))
        trials = []
        for trial in started:
            with _recording_failure(run, trial.cell, trial.cluster.name):
                trial.slow_down(run.settings.slow_seconds)
                trials.append(trial)
        if not trials:
            return
        steps = run.settings.slow_seconds * STEPS_PER_SECOND
        with run.progress.part(f"{SUITE}: requests", steps) as tell:
            send = _send_in_turns if trials[0].cell.is_timed else _send_on_schedule
            send(trials, steps, tell)
        for trial in trials:
            with _recording_failure(run, trial.cell, trial.cluster.name):
                _record(run, trial.finish())
                run.results.note(trial.notes())
            for member in trial.cluster.members:
                try:
                    member.process.require_alive()
                except Failed as error:
                    # This is a result: the member's requests have counted as failed.
                    run.results.note([f"{SUITE}: {trial.cell.name}: {error}"])


@contextlib.contextmanager
def _started(run: Run, cell: Cell, kind: type[GrpcCluster]) -> Iterator[_Trial]:
    """Start a cluster that is not yet slow, and its client."""
    cluster = kind(fresh_directory(run.settings.data_directory, kind.name), run.goload)
    with contextlib.ExitStack() as stack:
        if cell.has_slow_links:
            cluster.relay = stack.enter_context(Relay(cluster.pids))
        if cell.is_timed and cell.sync_seconds:
            cluster.command_prefix = syncs.slow_syncs_prefix(cell.sync_seconds)
        stack.enter_context(running(cluster))
        run.results.note(cluster.notes())
        # With the leader first, each request meets the same role in every cluster.
        leader = cluster.leader()
        members = sorted(cluster.members, key=lambda member: member is not leader)
        addresses = [member.address for member in members]
        client = (TimingClient if cell.is_timed else Client)(
            addresses, run.settings.seed
        )
        trial = _Trial(cell, cluster, stack.enter_context(client))
        if cell.is_timed:
            enable_accounts(leader.address, None, *PREFIXES)
            client.log_in()
        with trial.slowness:
            yield trial


def _send_on_schedule(
    trials: Sequence[_Trial], steps: int, tell: Callable[[int], None]
) -> None:
    began = time.monotonic()
    for step in range(steps):
        time.sleep(max(0.0, began + step / STEPS_PER_SECOND - time.monotonic()))
        for trial in trials:
            trial.send(step)
        tell(1)


def _send_in_turns(
    trials: Sequence[_Trial], steps: int, tell: Callable[[int], None]
) -> None:
    """Alternate between the clusters, so that a busy moment affects all of them."""
    began = time.monotonic()
    for step in range(1, steps + 1):
        while time.monotonic() < began + step / STEPS_PER_SECOND:
            for trial in trials:
                assert isinstance(trial.client, TimingClient), "the cell is not timed"
                trial.client.run_round()
        tell(1)


@contextlib.contextmanager
def _recording_failure(run: Run, cell: Cell, system: str) -> Iterator[None]:
    """Record a `Failed` as an invalid outcome, so that the other clusters go on."""
    try:
        yield
    except Failed as error:
        _record(run, Outcome(cell.name, system, problem=str(error)))


def _record(run: Run, outcome: Outcome) -> None:
    run.results.outcomes.append(outcome)
    if outcome.problem is not None:
        summary = f"invalid: {outcome.problem}"
    else:
        summary = (
            f"{outcome.failed} of {outcome.requests} requests failed,"
            f" {outcome.elections} elections"
        )
        summary += "".join(f"; {n} x {text}" for text, n in outcome.errors.items())
    run.progress.say(f"{SUITE}: {outcome.cell}: {outcome.system}: {summary}")
