"""
The settings and collaborators that all HTTP handlers of one member share.

A handler is a function that takes a `Context` and a request.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from attrs import field, frozen
from twisted.internet.interfaces import IReactorTime

from kvdb.dashboard.resource import Dashboard
from kvdb.database import Change, Database
from kvdb.etcd.backend import DEFAULT_MAX_KEY_BYTES, MAX_REQUEST_BYTES
from kvdb.etcd.gateway import Gateway
from kvdb.etcd.version import VERSION
from kvdb.http.site import MAX_CONNECTIONS, SERVER_IDLE_SECONDS
from kvdb.http.turns import Turns
from kvdb.http.web_pages import Hosts, Origins
from kvdb.telemetry.limits import LimitHits

Exposition = Callable[[str], tuple[bytes, str]]
"""A function that is given an `Accept` header, and returns the member's metrics and
their content type."""

Rates = Callable[[], Mapping[str, Sequence[float | None]]]
"""A function that returns the last hour's rates and latencies as series, by name.  The
series `age` has the times of the samples."""

DEFAULT_MAX_VALUE_BYTES: Final = 1 << 20


@frozen(slots=True, kw_only=True)
class RestSettings:
    """
    The limits and options of a member's server for clients.

    @ivar max_request_bytes: the limit on keys and values in one request to etcd's API.
    @ivar has_fast_path: whether to use the fast path, which changes no response.
    @ivar max_connections: beyond this number, connections serve only probes and
        operators.
    @ivar hosts: the host names that requests may use; None for all.
    @ivar origins: other origins whose pages may use the API.
    @ivar strict_version: whether `/version` has only the fields of etcd.
    @ivar etcd_version: the release of etcd that is reported.
    @ivar has_probes: whether `/livez` and `/readyz` are probes, and not keys.
    @ivar restricts_hosts: returns whether `hosts` applies to connections that were
        accepted at a given local address.
    """

    max_key_bytes: int = DEFAULT_MAX_KEY_BYTES
    max_value_bytes: int = DEFAULT_MAX_VALUE_BYTES
    max_request_bytes: int = MAX_REQUEST_BYTES
    idle_seconds: int = SERVER_IDLE_SECONDS
    has_fast_path: bool = True
    max_connections: int = MAX_CONNECTIONS
    hosts: Hosts | None = None
    origins: Origins = Origins()
    strict_version: bool = False
    etcd_version: str = VERSION
    has_probes: bool = False
    restricts_hosts: Callable[[Any], bool] = lambda _: True


@frozen(slots=True, kw_only=True)
class Context:
    """
    Everything that an HTTP handler needs besides its request.

    @ivar exposition, rates: None if the member has no metrics.
    @ivar last_events: a cache of the changes last encoded for watches, and their
        encoding, for each choice of which values the events include.
    """

    database: Database
    clock: IReactorTime
    turns: Turns
    settings: RestSettings
    limit_hits: LimitHits
    gateway: Gateway
    exposition: Exposition | None
    rates: Rates | None
    dashboard: Dashboard = field(factory=Dashboard)
    last_events: dict[object, tuple[Sequence[Change], bytes]] = field(factory=dict)
