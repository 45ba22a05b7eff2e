"""
An outage in which the applications give up all that they hold or wait for.

Among random faults, nobody can tell by when a client should have reached its cluster.
So this outage is the only fault, and the leases are too long to expire soon after it.

Rule: `RETURN_SECONDS` after the last step was cancelled, no key of a step is left.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from simulation.cluster import Cluster
from simulation.recipes.application import Application
from simulation.recipes.faults import begin_outage
from simulation.recipes.workload import RecipeWorkload, require

GIVEN_UP: Final = "recipes: keys given up in an outage"
"""The name under which a run counts the keys that it has checked."""

TTL: Final = 20
"""The time to live of the steps' leases in seconds, which begins anew afterwards."""

OUTAGE_SECONDS: Final = TTL + 1.0
"""The length of the outage, in which every lease is lost."""

CANCEL_SECONDS: Final = (0.5, OUTAGE_SECONDS - 0.5, OUTAGE_SECONDS + 5.0)
"""
The seconds from the start of the outage at which an application may cancel its steps:
before it has lost its leases, after that, and when the cluster is back.
"""

RETURN_SECONDS: Final = 5.0
"""Seconds after the last of the `CANCEL_SECONDS` by which all keys must be gone."""


def leased_keys(workloads: Sequence[RecipeWorkload]) -> list[str]:
    """Describe the keys with a lease that the clients of `workloads` have to delete."""
    return [
        f"{key!r} exists"
        for workload in workloads
        for key, record in workload.records.items()
        if record.lease and not workload.may_expire(key)
    ]


def give_up_in_outage(
    cluster: Cluster, apps: Sequence[Application], workloads: Sequence[RecipeWorkload]
) -> None:
    """
    Run a step of each worker into an outage, in a cluster that has no other faults.

    @raise Violation: a key is left afterwards.
    """
    random, ttls = cluster.random("giving up"), [one.ttl for one in workloads]
    for workload in workloads:
        workload.ttl, workload.holds_on = TTL, True
        for app in apps:
            for _ in range(workload.workers):
                app.start(workload.name, workload.run_step(app))
    cluster.run(cluster.timeline.now + random.choice([0.1, 1.0]) * random.random())
    cluster.trace("the outage begins in which the applications give up")
    cluster.counts[GIVEN_UP] += len(leased_keys(workloads))
    begin_outage(apps, cluster, random, OUTAGE_SECONDS)
    for app in apps:
        app.reactor.callLater(random.choice(CANCEL_SECONDS), _cancel_steps, app)
    cluster.run(cluster.timeline.now + max(CANCEL_SECONDS))
    cluster.run_until(lambda: not leased_keys(workloads), RETURN_SECONDS)
    left = leased_keys(workloads)
    require(not left, f"given up in an outage, but {'; '.join(left)}")
    for workload, ttl in zip(workloads, ttls, strict=True):
        workload.ttl, workload.holds_on = ttl, False


def _cancel_steps(app: Application) -> None:
    for cancel in tuple(app.cancellers):
        cancel()
