"""
Assembles the server for one member's clients: the HTTP API, and etcd's API over gRPC
and JSON.
"""

from __future__ import annotations

from functools import partial

from twisted.internet.interfaces import IReactorTime

from kvdb.api.activity.activity import Activity
from kvdb.api.activity.audit import AuditLog
from kvdb.api.etcd.actions import CallActions
from kvdb.api.etcd.server import make_services
from kvdb.api.etcd.transports.framing import max_message_bytes
from kvdb.api.etcd.transports.gateway import (
    ETCD_PREFIXES,
    KEEP_ALIVE,
    Gateway,
    method_at,
)
from kvdb.api.etcd.transports.ledger import Ledger
from kvdb.api.etcd.transports.rpc import GrpcService
from kvdb.api.etcd.transports.strangers import Strangers
from kvdb.api.http.bounded_request import BoundedRequest
from kvdb.api.http.responses import Problem
from kvdb.api.http.site import Site
from kvdb.api.http2.connection import HTTP2Connection
from kvdb.api.http2.server import HTTP2Server
from kvdb.api.http2.stream import StreamService
from kvdb.api.queries.deletion import Deletions
from kvdb.api.queries.forwarded_renewals import RenewalForwarder, RenewalServer
from kvdb.api.queries.range_query import SortMemory
from kvdb.api.queries.renewals import Renewals
from kvdb.api.queries.routine_renewals import RoutineRenewals
from kvdb.api.rest.body_limits import body_limit
from kvdb.api.rest.context import Context, Exposition, Rates, RestSettings
from kvdb.api.rest.endpoints import LASTING_CALLS, PROBES, STREAMS, URGENT, URGENT_CALLS
from kvdb.api.rest.fast_path import SAMPLED_ROUTE, KeyFastPath
from kvdb.api.rest.handlers.leases import LEASES_PREFIX
from kvdb.api.rest.over_http2 import BothAPIs
from kvdb.api.rest.over_twisted import API, RawPathResource
from kvdb.api.rest.parsing import target_path
from kvdb.api.rest.pools import MemberPools
from kvdb.api.rest.routes import label_of, routed_path
from kvdb.api.rights.accounts import EnforcedAccounts
from kvdb.common.lanes import Turns
from kvdb.common.large_reads import LargeReads
from kvdb.core.access.guard import Guard
from kvdb.core.database import Database
from kvdb.core.telemetry.histogram import Histogram
from kvdb.core.telemetry.limits import Limit, LimitHits
from kvdb.core.telemetry.pools import PoolUse


def make_site(
    database: Database,
    clock: IReactorTime,
    settings: RestSettings,
    exposition: Exposition | None = None,
    guard: Guard | None = None,
    streams: StreamService | None = None,
    rates: Rates | None = None,
    audit: AuditLog | None = None,
) -> Site:
    """
    Create the server through which clients reach one member, by HTTP/1.1 and HTTP/2.

    @param exposition: returns the member's metrics; None if it has none.
    @param guard: checks access, by the users and roles of an access file or by those in
        the database; None for no access control.
    @param streams: serves HTTP/2 streams; None for the default, gRPC and the HTTP API.
    @param rates: returns the member's rates and latencies of the last hour; None if it
        records none.
    @param audit: records writes and refused requests; None for no audit log.
    """
    if guard is not None:
        EnforcedAccounts(database, guard).start()
    turns = Turns(clock, note_pile_up=database.note_pile_up)
    limit_hits = LimitHits(clock)
    routine = RoutineRenewals(database, clock)
    forwarder = RenewalForwarder(database, clock, guard, routine)
    own_renewals = Renewals(database, clock, routine=routine)
    followers_renewals = Renewals(database, clock, routine=routine)
    database.serve_calls(
        RenewalServer(database, turns, guard, followers_renewals).serve
    )
    deletions = Deletions()
    sizes = settings.pool_sizes
    sorting = SortMemory(sizes.sorting)
    turns.large_reads = LargeReads(turns, sizes.large_ranges, sizes.responses)

    def pools() -> dict[Limit, PoolUse]:
        # The owners of some pools are created below, and need this function first.
        return owners.use(site)

    services = make_services(
        database,
        clock,
        turns,
        guard,
        settings.max_key_bytes,
        max_request_bytes=settings.max_request_bytes,
        max_txn_ops=settings.max_txn_ops,
        version=settings.etcd_version,
        limit_hits=limit_hits,
        forwarder=forwarder,
        deletions=deletions,
        sorting=sorting,
        renewals=own_renewals,
        protection=settings.protection,
    )
    activity = Activity(database, clock, guard, audit)
    ledger = Ledger(clock, limit_hits, CallActions(activity, database))
    context = Context(
        database=database,
        clock=clock,
        turns=turns,
        settings=settings,
        limit_hits=limit_hits,
        gateway=Gateway(services, clock, turns, ledger),
        activity=activity,
        exposition=exposition,
        rates=rates,
        renewals=own_renewals,
        forwarder=forwarder,
        deletions=deletions,
        pools=pools,
    )
    calls = GrpcService(
        services,
        clock,
        turns,
        ledger,
        max_message_bytes(settings.max_request_bytes),
        certificates_are_optional=guard is not None and guard.certificates_are_optional,
        turns_away=database.health.turns_clients_away,
        early_refusal=database.early_refusal,
        strangers=None
        if guard is None or settings.protection is None
        else Strangers(database, guard, settings.protection),
    )
    owners = MemberPools(
        database=database,
        guard=guard,
        deletions=deletions,
        sorting=sorting,
        renewals=(own_renewals, followers_renewals, forwarder),
    )
    api = API(context, guard)
    fast_path = KeyFastPath(api.dispatcher) if settings.has_fast_path else None

    def make_http2(site: Site) -> HTTP2Server[HTTP2Connection]:
        http2 = HTTP2Server(
            HTTP2Connection,
            streams or BothAPIs(calls.begin, site),
            clock,
            turns,
            site.intake,
            site.unsent,
            settings.idle_seconds,
            limit_hits,
            max_held_bytes=sizes.http2_requests,
        )
        database.add_batch_listener(http2)
        return http2

    site = Site(
        fast_path,
        turns,
        settings.max_connections,
        partial(label_of, has_probes=settings.has_probes),
        STREAMS,
        limit_hits,
        RawPathResource(api.app, routed_path),
        requestFactory=partial(
            BoundedRequest,
            body_limit=partial(body_limit, settings),
            clock=clock,
            origins=settings.origins,
            refused=api.report_refusal,
            option_names=settings.option_names,
        ),
        parsePOSTFormSubmission=False,
        timeout=settings.idle_seconds,
        reactor=clock,
        is_urgent=partial(_is_urgent, settings.has_probes),
        is_lasting=_is_lasting,
        is_renewal=_is_renewal,
        turns_away=partial(_turns_away, database, settings.has_probes),
        calls=calls,
        make_http2=make_http2,
        stop_work=deletions.stop,
        reserved_connections=settings.reserved_connections,
        pools=pools,
        body_bytes=sizes.bodies,
        unsent_bytes=sizes.unsent,
    )
    site.histograms[SAMPLED_ROUTE] = Histogram()  # exported even without a sample
    return site


def _is_lasting(target: bytes) -> bool:
    try:
        path = target_path(target)
    except Problem:
        return False
    if not path.startswith(ETCD_PREFIXES):
        return label_of(target) == "watch"
    method = method_at(path)
    return method is not None and method.name.rpartition("/")[2] in LASTING_CALLS


def _is_renewal(method: bytes, target: bytes) -> bool:
    if target.startswith(ETCD_PREFIXES):
        return method_at(target) is KEEP_ALIVE
    return method == b"POST" and target.startswith(LEASES_PREFIX)


def _turns_away(database: Database, has_probes: bool, target: bytes) -> bool:
    # A probe is meant for this very member, and its 503 is an answer, not a refusal.
    is_probe = label_of(target, has_probes) in PROBES
    return not is_probe and database.health.turns_clients_away()


def _is_urgent(has_probes: bool, target: bytes) -> bool:
    return target.startswith(URGENT_CALLS) or label_of(target, has_probes) in URGENT
