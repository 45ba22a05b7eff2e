"""
The HTTP server for the clients of one node.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from attrs import frozen
from twisted.internet.interfaces import IReactorTime

from kvdb.access.guard import Guard
from kvdb.dashboard.resource import Dashboard
from kvdb.database import Database
from kvdb.etcd.accounts import EnforcedAccounts
from kvdb.etcd.backend import MAX_KEY_BYTES
from kvdb.etcd.gateway import ETCD_PREFIXES, MAX_BODY_BYTES, Gateway
from kvdb.etcd.rpc import GrpcService
from kvdb.etcd.server import make_services
from kvdb.http.bounded_request import BoundedRequest
from kvdb.http.site import IDLE_SECONDS, MAX_CONNECTIONS, Site
from kvdb.http.turns import Turns
from kvdb.http.web_pages import Hosts, Origins
from kvdb.http2.server import HTTP2Server
from kvdb.http2.stream import StreamService
from kvdb.rest.backup import BackupResource
from kvdb.rest.compaction import CompactionResource
from kvdb.rest.endpoints import (
    STREAMS,
    URGENT,
    URGENT_CALLS,
    Exposition,
    Rates,
    Resources,
)
from kvdb.rest.fast_path import KeyFastPath
from kvdb.rest.history import HistoryResource
from kvdb.rest.keys import KeyResource
from kvdb.rest.leases import LeaseGrants, LeaseResource
from kvdb.rest.listing import ListResource
from kvdb.rest.members import MemberResource
from kvdb.rest.routes import API, RawPathResource, label_of
from kvdb.rest.transactions import ADDRESS as TRANSACTIONS
from kvdb.rest.transactions import TransactionResource
from kvdb.rest.watch import WatchResource

MAX_VALUE_BYTES: Final = 1 << 20


@frozen(slots=True, kw_only=True)
class RestSettings:
    """
    Limits of the HTTP API.

    @ivar fast_lane: whether to use the fast path; responses are the same without it.
    @ivar max_connections: further connections are refused.
    @ivar hosts: the host names that requests may use; None for all.
    @ivar origins: other origins whose pages may use the API.
    @ivar strict_version: whether `/version` has only the fields of etcd.
    """

    max_key_bytes: int = MAX_KEY_BYTES
    max_value_bytes: int = MAX_VALUE_BYTES
    idle_seconds: int = IDLE_SECONDS
    fast_lane: bool = True
    max_connections: int = MAX_CONNECTIONS
    hosts: Hosts | None = None
    origins: Origins = Origins()
    strict_version: bool = False


def make_site(
    database: Database,
    clock: IReactorTime,
    settings: RestSettings,
    exposition: Exposition | None = None,
    guard: Guard | None = None,
    streams: StreamService | None = None,
    rates: Rates | None = None,
) -> Site:
    """
    Make the server of one node.

    @param exposition: returns its metrics; None if it has none.
    @param guard: checks access, by its rules or those in the database; None for no
        access control.
    @param streams: serves HTTP/2; None for etcd's API.
    @param rates: returns its rates of the last hour; None if it has none.
    """
    if guard is not None:
        EnforcedAccounts(database, guard).start()
    longest_key, longest_value = settings.max_key_bytes, settings.max_value_bytes
    turns = Turns(clock)
    grants = LeaseGrants(database)
    services = make_services(database, clock, turns, guard, longest_key)
    resources = Resources(
        KeyResource(database, longest_key, longest_value, turns, grants),
        MemberResource(database, clock, settings.strict_version),
        ListResource(database, longest_key, turns),
        TransactionResource(database, longest_key, longest_value, turns),
        LeaseResource(database, grants, longest_key, turns),
        CompactionResource(database),
        WatchResource(database, clock, longest_key),
        HistoryResource(database, longest_key, turns),
        BackupResource(database, clock),
        Dashboard(),
        Gateway(services, clock, turns),
        turns,
        exposition,
        rates,
    )
    fast_path = None
    if settings.fast_lane:
        fast_path = KeyFastPath(
            database,
            clock,
            longest_key,
            longest_value,
            guard,
            settings.hosts,
            varies=bool(settings.origins.names),
        )
    site = Site(
        fast_path,
        turns,
        settings.max_connections,
        label_of,
        STREAMS,
        RawPathResource(API(resources, guard, settings.hosts, settings.origins).app),
        requestFactory=partial(
            BoundedRequest,
            max_body=partial(_longest_body, longest_value),
            clock=clock,
            origins=settings.origins,
        ),
        parsePOSTFormSubmission=False,
        timeout=settings.idle_seconds,
        reactor=clock,
    )
    site.is_urgent = _is_urgent
    site.calls = calls = GrpcService(services, clock, turns)
    http2 = HTTP2Server(
        streams or calls.begin,
        clock,
        turns,
        site.intake,
        site.unsent,
        settings.idle_seconds,
    )
    database.add_batch_listener(http2)
    site.http2 = http2
    return site


def _is_urgent(target: bytes) -> bool:
    return target.startswith(URGENT_CALLS) or label_of(target) in URGENT


def _longest_body(longest_value: int, target: bytes) -> int:
    """The longest body that a request to `target` may have, in bytes."""
    if target.startswith(ETCD_PREFIXES):
        return MAX_BODY_BYTES
    # A transaction can have a value of any length, in Base64.
    return 2 * longest_value if target.startswith(TRANSACTIONS) else longest_value
