"""
Assembles the services of etcd's API for one member.

To add a method, write a function in `services`, as `calls` describes, and list it here.
Follow etcd's server rather than its `rpc.proto`, because clients rely on what the
server does.  List a stream that ends by itself in `_FINITE_STREAMS` of
`transports.rpc`, or a stopping member cuts it off at once.
"""

from __future__ import annotations

from twisted.internet.interfaces import IReactorTime

from kvdb.api.etcd.backend import (
    DEFAULT_MAX_KEY_BYTES,
    MAX_OPERATIONS,
    MAX_REQUEST_BYTES,
    Backend,
)
from kvdb.api.etcd.calls import ROTATE_KEY, Services
from kvdb.api.etcd.permissions import Permissions
from kvdb.api.etcd.required_leader import RequiredLeader
from kvdb.api.etcd.services.auth import Auth
from kvdb.api.etcd.services.cluster import Cluster
from kvdb.api.etcd.services.elections import Elections
from kvdb.api.etcd.services.health import Health
from kvdb.api.etcd.services.kv import KV
from kvdb.api.etcd.services.leases import Leases
from kvdb.api.etcd.services.locks import Locks
from kvdb.api.etcd.services.maintenance import Maintenance
from kvdb.api.etcd.services.range_stream import RangeStream
from kvdb.api.etcd.services.watch import Watches
from kvdb.api.etcd.transactions.txn import Txn
from kvdb.api.etcd.version import VERSION
from kvdb.api.queries.deletion import Deletions
from kvdb.api.queries.forwarded_renewals import RenewalForwarder
from kvdb.api.queries.range_query import SortMemory
from kvdb.api.queries.renewals import Renewals
from kvdb.api.rights.protection import Protection
from kvdb.common.lanes import Turns
from kvdb.core.access.guard import Guard
from kvdb.core.database import Database
from kvdb.core.telemetry.limits import LimitHits


def make_services(
    database: Database,
    clock: IReactorTime,
    turns: Turns,
    guard: Guard | None,
    max_key_bytes: int = DEFAULT_MAX_KEY_BYTES,
    *,
    max_request_bytes: int = MAX_REQUEST_BYTES,
    max_txn_ops: int = MAX_OPERATIONS,
    version: str = VERSION,
    limit_hits: LimitHits | None = None,
    forwarder: RenewalForwarder | None = None,
    deletions: Deletions | None = None,
    sorting: SortMemory | None = None,
    renewals: Renewals | None = None,
    protection: Protection | None = None,
) -> Services:
    """
    Create the handlers of all methods of etcd's API, for both gRPC and JSON.

    @param guard: checks credentials; None without access control.
    @param max_key_bytes: the limit on the length of a key that is written.
    @param max_request_bytes: the limit on the bytes of keys and values in one request.
    @param max_txn_ops: the limit on the compares of a transaction, and on the
        operations in each of its branches.
    @param version: the release of etcd that the member reports to clients.
    @param limit_hits: counts the watches that a limit refuses; by default, a new
        counter.
    @param forwarder: passes renewals of leases to the leader; None to serve them here.
    @param deletions: owns the deletions that proceed in parts; by default, a new owner.
    @param sorting: the memory for sorted ranges; by default, a new budget.
    @param renewals: batches the renewals that are served here; by default, a new queue.
    @param protection: whom the member serves without access control; None for all.
    """
    permissions = Permissions(guard, database.health)
    backend = Backend(
        database,
        clock,
        turns,
        permissions,
        max_request_bytes=max_request_bytes,
        max_key_bytes=max_key_bytes,
        max_txn_ops=max_txn_ops,
        sorting=sorting or SortMemory(),
        deletions=deletions or Deletions(),
    )
    keys, auth = KV(backend), Auth(backend, protection)
    services = {
        **keys.services(),
        **RangeStream(keys).services(),
        **Txn(keys).services(),
        **Watches(backend, limit_hits or LimitHits(clock)).services(),
        **Leases(backend, forwarder, renewals or Renewals(database, clock)).services(),
        **Locks(backend).services(),
        **Elections(backend).services(),
        **auth.services(),
        **Cluster(backend).services(),
        **Maintenance(backend, version).services(),
        **Health(database, clock).services(),
    }
    wrapped = RequiredLeader(database, clock).wrap(services)
    return {**wrapped, ROTATE_KEY.name: auth.rotate_key}
