"""
What happens to every call of etcd's API, whether gRPC or JSON carries it: the call is
counted in the metrics, and reported to the audit log and `top`.

::

    rpc (gRPC) ------+                        +--> metrics
                     +--> Call --> Ledger ----+--> limits that were hit
    gateway (JSON) --+                        +--> audit log and `top`

The services check a call's leader, arguments and permissions, also for both transports.

Rules:

* Each call that has started ends once, and is counted then, by its method and status.
* As in etcd, sizes are those of protobuf messages, also for JSON.  Only the events of a
  long watch response, which are converted once for all watches, count as JSON text.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any, Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.api.activity.action import Action
from kvdb.api.etcd.actions import CallActions, failed
from kvdb.api.etcd.calls import UnaryResponse
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import Method
from kvdb.core.telemetry.histogram import Histogram
from kvdb.core.telemetry.limits import LimitHits

UNKNOWN_METHOD: Final = "unknown"
"""The method name under which metrics count calls of methods that do not exist."""

WAITING_METHODS: Final = frozenset(
    {"v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign"}
)
"""Unary methods that wait for other clients.  Their durations are not reported, because
etcd's alert on slow requests covers every unary method."""


@define(slots=True, eq=False)
class Ledger:
    """
    The statistics of all calls of etcd's API on one member, and their observers.

    @ivar limit_hits: counts the calls that a limit ends.
    @ivar actions: reports calls to the audit log and `top`; None to report none.
    @ivar started: the number of calls that have started, by method.
    @ivar counts: the number of calls that have ended, by method and status.
    @ivar histograms: the durations of the unary calls that have ended, by method.
    @ivar received_bytes, sent_bytes: the total sizes of request and response messages.
    """

    clock: IReactorTime
    limit_hits: LimitHits
    actions: CallActions | None = None
    started: Counter[str] = field(factory=Counter, init=False)
    counts: Counter[tuple[str, Code]] = field(factory=Counter, init=False)
    histograms: dict[str, Histogram] = field(
        factory=lambda: defaultdict(Histogram), init=False
    )
    received_bytes: int = field(default=0, init=False)
    sent_bytes: int = field(default=0, init=False)

    def refuse(self, name: str, error: EtcdError, action: Action | None) -> None:
        """Record a call of the method `name` that is refused before it has a `Call`."""
        self.started[name] += 1
        self.counts[name, error.code] += 1
        self.limit_hits.hit(error.limit)
        if action is not None:
            failed(action, error)

    def durations(self) -> Iterator[tuple[str, Histogram]]:
        """
        Yield the name and the histogram of durations of each unary method that has been
        called, except for the `WAITING_METHODS`.
        """
        for name, histogram in self.histograms.items():
            if name not in WAITING_METHODS:
                yield name, histogram


class Call:
    """
    The record of one call in the `Ledger`.  Creating it counts the call as started.

    @ivar action: describes the call to the audit log and `top`; None if unobserved.
    @ivar request: the call's only request, if it is observed.
    @param now: the time of the call's start, in seconds of the clock.
    """

    __slots__ = ("_started_at", "action", "has_ended", "ledger", "method", "request")

    def __init__(
        self, ledger: Ledger, method: Method, action: Action | None, now: float
    ) -> None:
        self.ledger = ledger
        self.method = method
        self.action = action
        self.request: Any = None
        self.has_ended = False
        self._started_at = now
        ledger.started[method.name] += 1

    def note_request(self, request: Any, size: int) -> None:
        """Record that the call has received `request`, a message of `size` bytes."""
        ledger = self.ledger
        ledger.received_bytes += size
        if self.action is not None and not self.method.client_streaming:
            self.request = request
            if ledger.actions is not None:
                ledger.actions.describe(self.action, request)

    def note_response(self, response: UnaryResponse) -> None:
        """Report that the handler of a unary call has returned `response`."""
        actions = self.ledger.actions
        if self.action is not None and actions is not None:
            actions.succeeded(self.action, self.method, self.request, response)

    def note_error(self, error: EtcdError, has_responded: bool = False) -> None:
        """
        Report the `error` with which the call is about to end.

        @param has_responded: whether the call is a stream that was served before.
        """
        self.ledger.limit_hits.hit(error.limit)
        if self.action is not None:
            failed(self.action, error, has_responded)

    def end(self, code: Code) -> None:
        """Count the call as ended with the status `code`, unless it has ended."""
        if self.has_ended:
            return
        self.has_ended = True
        ledger, method = self.ledger, self.method
        ledger.counts[method.name, code] += 1
        if not (method.client_streaming or method.server_streaming):
            seconds = ledger.clock.seconds() - self._started_at
            ledger.histograms[method.name].observe(seconds)
