"""
The list of all pools (`kvdb.core.telemetry.pools`) that can refuse a member's clients.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from kvdb.api.http.site import Site
from kvdb.api.http2 import connection, server
from kvdb.api.queries import range_query
from kvdb.api.queries.deletion import Deletions
from kvdb.api.queries.forwarded_renewals import RenewalForwarder
from kvdb.api.queries.renewals import Renewals
from kvdb.core.access.guard import Guard
from kvdb.core.database import Database
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse


@frozen(slots=True, kw_only=True)
class MemberPools:
    """
    The parts of a member that own pools, apart from its HTTP server.

    @ivar renewals: the queues of lease renewals, each of which has the whole limit.
    """

    database: Database
    guard: Guard | None
    deletions: Deletions
    sorting: range_query.SortMemory
    renewals: Sequence[Renewals | RenewalForwarder]

    def use(self, site: Site) -> dict[Limit, PoolUse]:
        """Return the current use of every pool of the member that `site` serves."""
        sort_bytes, large = self.sorting.size, site.turns.large_reads
        pools = {
            **self.database.pools(),
            Limit.CONNECTIONS: site.pool_use(),
            Limit.BODY_MEMORY: site.intake.pool_use(),
            Limit.RESPONSE_MEMORY: PoolUse(large.held_bytes, large.room_bytes),
            Limit.UNSENT_MEMORY: _fullest(
                [site.unsent.pool_use(), site.unsent_streams.pool_use()]
            ),
            Limit.SORT_MEMORY: PoolUse(sort_bytes - self.sorting.left, sort_bytes),
            Limit.DELETIONS_IN_PARTS: self.deletions.pool_use(),
            Limit.WAITING_RENEWALS: _fullest([one.pool_use() for one in self.renewals]),
        }
        if isinstance(http2 := site.http2, server.HTTP2Server):
            pools[Limit.HTTP2_STREAMS] = PoolUse(
                http2.counted_streams, connection.MAX_COUNTED_STREAMS
            )
            pools[Limit.HTTP2_REQUEST_MEMORY] = PoolUse(
                http2.held_bytes, http2.max_held_bytes
            )
        if self.guard is not None:
            pools[Limit.SECRET_CHECKS] = self.guard.pool_use()
        return pools


def _fullest(equal_pools: Sequence[PoolUse]) -> PoolUse:
    return max(equal_pools, key=lambda pool: pool.used)
