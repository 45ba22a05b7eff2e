"""
Spreads clients and watches over the endpoints, and returns them to their preferred
endpoint once it has recovered from a failure.

Rules:

* the requests of a client, and each of its watches, have their own random order of the
  endpoints, and use the first that has not failed; if all have, the one that did so
  longest ago.  So those that leave a member together go to different ones;
* watches begin with each endpoint in turn;
* an endpoint counts as failed until it passes a health check, for which no call waits;
* there are no timers: a client that is not used sends nothing.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred

from kvdb.client.network.calls import Calls, Endpoints
from kvdb.client.network.exchange import HTTPRequest, NoResponse

RETURN_SECONDS: Final = 10.0
"""
Seconds between two health checks of a failed endpoint, and between two attempts of a
watch to return to its preferred endpoint.
"""

SEED_BYTES: Final = 8


class _Failures:
    """
    The failed endpoints of a client.

    @ivar due: the time of each failed endpoint's next health check, ordered by last
        failure.
    """

    def __init__(self, calls: Calls) -> None:
        self.due: dict[str, float] = {}
        self._reactor = calls.reactor
        self._transport = calls.transport
        self._seconds = calls.attempt_timeout
        self._checks: dict[str, Deferred[Any]] = {}

    def add(self, url: str) -> None:
        self.due.pop(url, None)
        self.due[url] = self._reactor.seconds() + RETURN_SECONDS

    def check(self, now: float) -> None:
        for url, due in tuple(self.due.items()):
            last = self._checks.get(url)
            if due <= now and (last is None or last.called):
                self.due[url] = now + RETURN_SECONDS
                self._checks[url] = Deferred.fromCoroutine(self._check(url))

    async def _check(self, url: str) -> None:
        request = HTTPRequest("GET", "/health")
        try:
            response = await self._transport.ask(url, request, self._seconds)
        except (NoResponse, CancelledError):
            return
        if response.status == 200:
            self.due.pop(url, None)

    def close(self) -> None:
        while self._checks:
            self._checks.popitem()[1].cancel()


class SpreadEndpoints(Endpoints):
    """
    The endpoints in a random order of preference, for one client's requests or one
    watch.
    """

    def __init__(
        self, urls: list[str], first: str, failures: _Failures, source: Random
    ) -> None:
        super().__init__(urls)
        others = [url for url in urls if url != first]
        source.shuffle(others)
        self._order = [first, *others]
        self._failures = failures
        self._source = source
        self._watches = 0
        self._next_return = 0.0

    @classmethod
    def of(cls, calls: Calls) -> SpreadEndpoints:
        """Create the randomly ordered endpoints for the requests of a client."""
        urls, source = calls.endpoints.urls, Random(calls.entropy(SEED_BYTES))
        return cls(urls, source.choice(urls), _Failures(calls), source)

    @property
    def current(self) -> str:
        failed = self._failures.due
        for url in self._order:
            if url not in failed:
                return url
        return next(iter(failed))

    def failed(self, url: str) -> None:
        self._failures.add(url)

    def for_watch(self) -> Endpoints:
        first = self._order[self._watches % len(self._order)]
        self._watches += 1
        return SpreadEndpoints(self.urls, first, self._failures, self._source)

    def check(self, now: float) -> None:
        self._failures.check(now)

    def return_from(self, url: str, now: float) -> str | None:
        self.check(now)
        if now >= self._next_return:
            for better in self._order[: self._order.index(url)]:
                if better not in self._failures.due:
                    self._next_return = now + RETURN_SECONDS
                    return better
        return None

    def close(self) -> None:
        self._failures.close()
