"""
What the handlers of one node share.  A handler is a function of it and a request.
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
"""Returns the metrics and their content type for an `Accept` header."""

Rates = Callable[[], Mapping[str, Sequence[float | None]]]
"""Returns the rates and latencies of the last hour, by name; `age` has the times."""

DEFAULT_MAX_VALUE_BYTES: Final = 1 << 20


@frozen(slots=True, kw_only=True)
class RestSettings:
    """
    Limits of the HTTP API.

    @ivar max_request_bytes: keys and values in one request to etcd's API.
    @ivar has_fast_path: whether to use the fast path; responses are the same without
        it.
    @ivar max_connections: further connections are refused.
    @ivar hosts: the host names that requests may use; None for all.
    @ivar origins: other origins whose pages may use the API.
    @ivar strict_version: whether `/version` has only the fields of etcd.
    @ivar etcd_version: the release of etcd that is reported.
    @ivar has_probes: whether `/livez` and `/readyz` are probes, and not keys.
    @ivar restricts_hosts: whether `hosts` applies at a local address.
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
    @ivar exposition, rates: None if the node has no metrics.
    @ivar last_events: the changes that were last encoded for watches, by their form.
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
