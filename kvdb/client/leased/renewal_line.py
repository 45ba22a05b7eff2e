"""
Keeps a client's renewals independent of new connections, which may wait behind the
handshakes of a whole fleet.  `kvdb.client.network.pool` reserves open ones for them.

Rules:

* a renewal that finds no open connection opens one, and also waits in line.  When its
  turn comes first, it is sent on the connection that has become free as well;
* while no member serves and a handshake is pending at each, a renewal in the background
  only waits in line.  Its own connection would be further back in the same queues;
* a lease has one place in line, which its newest renewal takes.  So the renewals that
  are sent beside a slow one do not lengthen the line;
* a renewal that is given up keeps its connection, because a response or a handshake may
  be about to arrive.  It sends nothing more, and never delays a new attempt.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred

from kvdb.client.errors import NotFound
from kvdb.client.leased.tasks import Task, Tasks, is_discarded
from kvdb.client.network.calls import MAX_OVERLAP, Attempts, Calls
from kvdb.client.network.exchange import (
    IDLE_CONNECTIONS,
    Exchange,
    HTTPRequest,
    HTTPResponse,
)
from kvdb.client.operations.renewal import renewal_request

ABANDONED_SECONDS: Final = 60.0
"""Seconds after which the connection of a renewal that was given up is closed."""

RELEASED_SECONDS: Final = 1.0
"""
Seconds after the end of a lease's renewals until the connections of the unanswered ones
are closed, unless another lease waits for one.  Otherwise a member that hangs would
renew the lease when it recovers.
"""

MAX_ABANDONED: Final = IDLE_CONNECTIONS
"""The most responses that a client awaits for renewals that it has given up."""

MAX_ABANDONED_HANDSHAKES: Final = 1
"""
The most new connections that a client keeps for renewals that it has given up.  Later
ones are closed: they are further back in a member's queue, and each costs a handshake.
"""

Send = Callable[[Attempts], Coroutine[Any, Any, HTTPResponse]]
"""Makes the call for the request of some `Attempts`, and returns its response."""


class _RenewalAttempts(Attempts):
    """The attempts of a renewal, which passes those that it gives up to `keep`."""

    is_awaited = False

    def __init__(
        self, request: HTTPRequest, keep: Callable[[Exchange[Any]], bool]
    ) -> None:
        super().__init__(request)
        self._keep = keep

    def abandon(self, exchange: Exchange[Any]) -> bool:
        return exchange.is_sent if self._keep(exchange) else exchange.abort()


class _Place(NamedTuple):
    """
    A lease's place in line.

    @ivar since: when the lease joined the line, perhaps with an earlier renewal.
    @ivar attempts: those of its newest renewal; None if that does nothing but wait.
    """

    since: float
    attempts: Attempts | None
    send_again: Callable[[], object]


class RenewalLine:
    """Shares the connections of one client among the renewals of its leases."""

    def __init__(self, calls: Calls, tasks: Tasks) -> None:
        self._calls = calls
        self._tasks = tasks
        self._line: dict[str, _Place] = {}
        self._in_flight: set[Attempts] = set()
        # For each renewal that is given up, its lease and the task that awaits it.
        self._abandoned: dict[Exchange[Any], tuple[str, Task[None]]] = {}

    async def renew(
        self,
        lease: str,
        send: Send,
        *,
        is_routine: bool = False,
        may_wait: bool = False,
    ) -> HTTPResponse:
        """
        Renew `lease` with `send`, and return the response.  If a connection becomes
        free while that waits for a new one, `send` runs a second time beside the first.

        @param is_routine: whether a member may let the first request wait.
        @param may_wait: whether it may do nothing but wait in line, without a timeout.
        @raise ClientError: the call that has ended first has failed.
        """
        running: list[Deferred[None]] = []
        is_cancelled, begun = False, math.inf

        def cancel(_: object) -> None:
            nonlocal is_cancelled
            is_cancelled = True
            if running:
                running[0].cancel()  # its outcome may name the errors of its attempts

        def end(result: Any, attempts: Attempts) -> None:
            self._in_flight.discard(attempts)
            if not outcome.called:
                outcome.callback(result)

        def start(request: HTTPRequest) -> Attempts:
            nonlocal begun
            begun = self._calls.reactor.seconds()
            attempts = _RenewalAttempts(request, partial(self._keep, lease))
            self._in_flight.add(attempts)
            running.append(
                Deferred.fromCoroutine(send(attempts)).addBoth(end, attempts)
            )
            return attempts

        self._calls.note_lease(lease)
        outcome: Deferred[HTTPResponse] = Deferred(cancel)
        first = None
        if not (may_wait and self._can_only_wait()):
            first = start(renewal_request(lease, is_routine=is_routine))
        earlier = self._line.get(lease)
        since = earlier.since if earlier else self._calls.reactor.seconds()
        place = _Place(since, first, lambda: start(renewal_request(lease)))
        self._line[lease] = place
        try:
            return await outcome
        except NotFound:
            self._calls.forget_lease(lease)
            raise
        finally:
            if self._line.get(lease) is place:
                del self._line[lease]
            if not is_discarded():
                for call in running:
                    call.cancel()
                # The next in line may be a renewal that is about to be cancelled too.
                if not is_cancelled:
                    self._offer_connection(begun)

    def _can_only_wait(self) -> bool:
        """
        Whether a renewal has no open connection, and a new one would not help.  If one
        would, turn to an endpoint at which no handshake is pending.
        """
        calls = self._calls
        urls = calls.endpoints.urls
        # Fewer endpoints may be load balancers, which send each try to another member.
        if len(urls) < MAX_OVERLAP or not calls.back_off.is_unserved:
            return False
        pending = {
            one.latest.endpoint
            for one in self._in_flight
            if one.latest
            and one.waits_for_connection
            and not one.latest.exchange.outcome
        }
        if len(pending) < len(urls):
            for _ in pending:
                if calls.endpoints.current in pending:
                    calls.endpoints.failed(calls.endpoints.current)
            return False
        return not any(
            calls.transport.reserve(url)
            or calls.transport.reserve(url, is_suspect=True)
            for url in urls
        )

    def release(self, lease: str) -> None:
        """Note that `lease` is not to be renewed any more."""
        for exchange, (its_lease, task) in self._abandoned.items():
            if its_lease == lease and exchange.is_sent and not is_discarded():
                self._tasks.start(self._stop_soon(task))

    async def _stop_soon(self, task: Task[None]) -> None:
        while not await task.ended.wait(RELEASED_SECONDS):
            # In an outage, it may hold the only connection of the other leases.
            if self._first_waiting() is None:
                await task.stop()

    def _first_waiting(self, joined_before: float = math.inf) -> str | None:
        """
        Return the first lease in line whose renewal has no connection.

        @param joined_before: without TLS, a renewal is sent before its connection is
            accepted.  It does not count yet if its lease joined the line after this.
        """
        for lease, (since, attempts, _) in self._line.items():
            if attempts is None:
                return lease
            if (latest := attempts.latest) and attempts.waits_for_connection:
                is_recent = latest.exchange.is_sent and since > joined_before
                if not is_recent:
                    return lease
        return None

    def _offer_connection(self, begun: float = math.inf) -> None:
        """
        Send the first renewal in line again, if a connection is free for it.

        @param begun: when the renewal began that has freed the connection.  A later one
            may just be as slow, and repeating those would double the work of a burst.
        """
        lease = self._first_waiting(begun)
        if lease is not None and self._calls.reserve_connection() is not None:
            self._line.pop(lease).send_again()

    def _keep(self, lease: str, exchange: Exchange[Any]) -> bool:
        """Let a renewal that is given up end in the background, if there is room."""
        alike = sum(one.is_accepted == exchange.is_accepted for one in self._abandoned)
        most = MAX_ABANDONED if exchange.is_accepted else MAX_ABANDONED_HANDSHAKES
        if alike >= most or is_discarded() or not exchange.withdraw():
            return False
        self._abandoned[exchange] = lease, self._tasks.start(self._finish(exchange))
        return True

    async def _finish(self, exchange: Exchange[Any]) -> None:
        try:
            await self._calls.transport.wait((exchange,), ABANDONED_SECONDS)
        finally:
            self._abandoned.pop(exchange, None)
            exchange.abort()
        self._offer_connection()
