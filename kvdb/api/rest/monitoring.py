"""
The HTTP server of `--listen-metrics-urls`: probes and metrics, and nothing else.

It asks for no credentials, because a kubelet has none.  It has its own connections, so
clients that exhaust `--max-connections` cannot make a probe fail.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import field, frozen
from klein import Klein
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvdb.api.http.body_limit import BodyLimit
from kvdb.api.http.bounded_request import BoundedRequest
from kvdb.api.http.checks import READS
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response, response_to, send, uncached
from kvdb.api.http.site import Site
from kvdb.api.http.web_pages import Origins
from kvdb.api.rest.context import Exposition
from kvdb.api.rest.handlers import probes
from kvdb.api.rest.over_twisted import RawPathResource, api_request
from kvdb.common.lanes import Turns
from kvdb.common.option_names import OptionNames
from kvdb.common.tasks import start
from kvdb.core.database import Database
from kvdb.core.telemetry.limits import Limit, LimitHits

MAX_MONITORING_CONNECTIONS: Final = 128
"""How many connections to the ports of `--listen-metrics-urls` may stay open between
requests.  Further connections are served too, but closed after one response."""

MONITORING_IDLE_SECONDS: Final = 120
"""How long a connection to a metrics listener may be idle before it is closed."""

_NO_BODY: Final = BodyLimit(
    0, "the body", Limit.BODY_SIZE, "This listener serves only probes and metrics."
)


@frozen
class Monitoring:
    """
    Serves health checks ("probes") and `/metrics` on the ports of
    `--listen-metrics-urls`.

    @ivar check_host: is given the local address and the Host of a request for metrics,
        and raises a `Problem` to refuse it.  Probes may have any Host.
    @ivar option_names: what the hints of errors call the member's options.
    """

    database: Database
    clock: IReactorTime
    exposition: Exposition
    check_host: Callable[[Any, str | None], None]
    turns: Turns
    limit_hits: LimitHits
    option_names: OptionNames = field(factory=dict, hash=False)

    def respond(self, raw: Any) -> Deferred[bytes]:
        """Respond to `raw`, a twisted.web request for a probe or for the metrics."""
        responding: Deferred[Any] = start(self._handle(raw))
        responding = responding.addErrback(
            response_to, self.limit_hits, self.option_names
        )
        return responding.addCallback(lambda response: send(raw, uncached(response)))

    async def _handle(self, raw: Any) -> Response:
        request = api_request(raw)
        path = request.path
        if path not in (b"/health", b"/metrics") and not probes.is_etcd_probe(path):
            raise Problem(
                404,
                "address not found",
                "This listener serves only /livez, /readyz, /health and /metrics.",
            )
        if request.method not in READS:
            raise Problem(405, "only GET is allowed here", "", {b"allow": b"GET, HEAD"})
        if path == b"/metrics":
            self.check_host(raw.getHost(), request.header("host"))
            await self.turns.turn()
            return self._metrics(request)
        handle = probes.health if path == b"/health" else probes.run_checks
        return await handle(self, request)

    def _metrics(self, request: ApiRequest) -> Response:
        text, content_type = self.exposition(request.header("accept") or "")
        return Response(200, text, {b"content-type": content_type.encode()})


def make_monitoring_site(monitoring: Monitoring) -> Site:
    """Create the HTTP server that all metrics listeners of a member share."""
    app = Klein()
    app.route("/")(monitoring.respond)
    return Site(
        None,
        monitoring.turns,
        MAX_MONITORING_CONNECTIONS,
        lambda _: "monitoring",
        (),
        monitoring.limit_hits,
        RawPathResource(app),
        requestFactory=partial(
            BoundedRequest,
            body_limit=lambda method, target: _NO_BODY,
            clock=monitoring.clock,
            origins=Origins(),
        ),
        parsePOSTFormSubmission=False,
        timeout=MONITORING_IDLE_SECONDS,
        reactor=monitoring.clock,
        is_for_probes=True,
        is_urgent=lambda _: True,
    )
