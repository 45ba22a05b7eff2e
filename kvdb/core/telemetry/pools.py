"""
How full a member's pools are.

A pool is a limited resource that all clients share, such as the member's watches or the
cluster's leases.  While it is full, requests are refused.  A pool has the name of its
`Limit`, and `kvdb.api.rest.pools` lists all of them for the status and the metrics.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from attrs import frozen

from kvdb.core.telemetry.limits import Limit


@frozen(slots=True)
class PoolUse:
    """
    How much of one pool is in use, as a count or in bytes.

    @ivar limit: the use from which requests are refused.  `used` can exceed it if the
        pool has a reserve.
    """

    used: int
    limit: int


Pools = Callable[[], Mapping[Limit, PoolUse]]
"""A function that returns the current use of some pools, by their limits."""
