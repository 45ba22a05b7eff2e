"""
The warnings in a member's status about pools that are nearly full.

The member writes them, so that `kvdbctl status`, the dashboard and their earlier
releases all show the same text.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from kvdb.common.names.warnings import NamedWarning, WarningName
from kvdb.core.database import NodeStatus
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

WARNING_PERCENT: Final = 80
"""How full a pool is when the status begins to warn of it."""

_SLOW_READERS: Final = "find the clients that read large responses slowly (kvdbctl top)"
_OVERLOAD: Final = "check the disks and the leader, or reduce the load (kvdbctl top)"
_LARGE_REQUESTS: Final = "find the clients that send many large requests (kvdbctl top)"

REMEDIES: Final[Mapping[Limit, str]] = {
    Limit.LEASES: (
        "find forgotten leases (kvdbctl lease list --without-keys) and end them, and"
        " correct the program that creates them"
    ),
    Limit.ACCOUNTS: "delete the users and roles that are no longer needed",
    Limit.ALARMS: "deactivate alarms (etcdctl alarm disarm)",
    Limit.WATCHES: (
        "find the client that holds the most (kvdbctl top), or raise --max-watches"
    ),
    Limit.CONNECTIONS: (
        "have clients reuse and close their connections, or raise --max-connections and"
        " the limit of open files"
    ),
    Limit.HTTP2_STREAMS: "find the client that leaves calls open (kvdbctl top)",
    Limit.BACKUPS: "wait for the backups in progress, or ask another member",
    Limit.DELETIONS_IN_PARTS: "run fewer large deletions at once",
    Limit.SORT_MEMORY: "sort fewer or smaller ranges at once",
    Limit.SECRET_CHECKS: "have clients keep their connections and tokens",
    Limit.OPEN_RANGES: _SLOW_READERS,
    Limit.HELD_VIEWS: _SLOW_READERS,
    Limit.RESPONSE_MEMORY: _SLOW_READERS,
    Limit.UNSENT_MEMORY: _SLOW_READERS,
    Limit.BODY_MEMORY: _LARGE_REQUESTS,
    Limit.HTTP2_REQUEST_MEMORY: _LARGE_REQUESTS,
    Limit.WAITING_WRITES: _OVERLOAD,
    Limit.WAITING_READS: _OVERLOAD,
    Limit.WAITING_RENEWALS: _OVERLOAD,
}
"""What an operator does about each pool when it is nearly full."""

_ANY_POOL: Final = "find the client that uses it (kvdbctl top)"


def pool_warnings(pools: Mapping[Limit, PoolUse]) -> Iterator[str]:
    """Yield a sentence, with a remedy, for each of `pools` that is nearly full."""
    for limit, use in pools.items():
        if use.limit and 100 * use.used >= WARNING_PERCENT * use.limit:
            unit = " bytes" if limit.label.endswith("_memory") else ""
            yield (
                f"the pool {limit.label} is {100 * use.used // use.limit}% full"
                f" ({use.used:,} of {use.limit:,}{unit}), and a full pool refuses"
                f" requests: {REMEDIES.get(limit, _ANY_POOL)}"
            )


def all_warnings(
    status: NodeStatus, pools: Mapping[Limit, PoolUse]
) -> list[NamedWarning]:
    """Return every warning of a member, as its status and its metrics show them."""
    return [
        *WarningName.OTHER.of_all(status.warnings),
        *WarningName.POOL_NEARLY_FULL.of_all(pool_warnings(pools)),
    ]
