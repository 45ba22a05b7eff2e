"""How full the pools of a store are (`kvdb.core.telemetry.pools`)."""

from __future__ import annotations

from kvdb.core.store import alarms, leases, store_reads
from kvdb.core.store.access import accounts
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse


def store_pools(store: store_reads.StoreReads) -> dict[Limit, PoolUse]:
    """Return the use of the cluster's replicated pools, and of this store's readers."""
    # Users and roles have the same limit, each for themselves.
    most_accounts = max(len(store.accounts.users), len(store.accounts.roles))
    return {
        Limit.LEASES: PoolUse(len(store.leases.by_id), leases.MAX_LEASES),
        Limit.ACCOUNTS: PoolUse(most_accounts, accounts.MAX_ACCOUNTS),
        Limit.ALARMS: PoolUse(len(store.alarms.active), alarms.MAX_ALARMS),
        Limit.OPEN_RANGES: PoolUse(len(store.open_ranges), store_reads.MAX_OPEN_RANGES),
        Limit.HELD_VIEWS: store.shared_views.pool_use(),
    }
