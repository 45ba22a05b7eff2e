"""
Calls with retries and failover between endpoints.

Rules:

* all calls use one endpoint until it does not respond, or responds that nothing was
  done and another member may succeed (`kvdb.client.errors.Fate`); then this call and
  later ones use the next.  After a round over all endpoints without success, a call
  pauses; it fails at its deadline, or when no endpoint has disk space;
* the endpoints are used in the given order, or in that of
  `kvdb.client.network.spreading`;
* a write that was sent and got no response has an unknown outcome, until a retry gets a
  response that only the replicated log can give.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvdb.client import arguments
from kvdb.client.errors import (
    CHECK_CA,
    CHECK_MAJORITY,
    DECIDED_STATUSES,
    RETRY_STATUSES,
    UNKNOWN_STATUSES,
    ClientError,
    NoSpace,
    NotFound,
    NotTrusted,
    OutcomeUnknown,
    Unavailable,
    error_of,
    error_of_read,
)
from kvdb.client.network.exchange import (
    HTTPRequest,
    HTTPResponse,
    NoResponse,
    Slots,
    Transport,
)

if TYPE_CHECKING:
    from kvdb.client.network.transport import Body

T = TypeVar("T")

FIRST_PAUSE: Final = 0.05
LONGEST_PAUSE: Final = 1.0
"""
The longest pause between two rounds of attempts over all endpoints, in seconds.  The
pause starts at `FIRST_PAUSE`, doubles after each round, and is shortened by a random
amount of up to a half.
"""

MAX_REQUESTS: Final = 64
"""
The maximum number of requests that a client has in flight.  Further calls wait for a
free slot until their deadline.
"""


TOKEN_BYTES: Final = 16
"""The number of random bytes in a new idempotency key."""

SAME_KEY: Final = "Retry with the same idempotency key, or read back the current state."
LOOK_FIRST: Final = "Check the current state before retrying."
"""
The hint in the error for a write whose outcome is unknown and that has no idempotency
key, so that a blind retry could apply it twice.
"""


@dataclass(eq=False, repr=False)
class Endpoints:
    """
    The URLs of a client's endpoints, used in the given order, and which one is in use.
    """

    urls: list[str]
    _next: int = 0

    @property
    def current(self) -> str:
        """The endpoint to use now."""
        return self.urls[self._next % len(self.urls)]

    def failed(self, url: str) -> None:
        """
        Switch to the next endpoint after `url` has failed, unless another call already
        has.
        """
        if url == self.current:
            self._next = (self._next + 1) % len(self.urls)

    def for_watch(self) -> Endpoints:
        """
        Return the `Endpoints` for a new watch, which here shares the client's own.
        """
        return self

    def check(self, now: float) -> None:
        """
        Start the health checks of failed endpoints that are due.  Only the subclass
        `SpreadEndpoints` has such checks.
        """

    def return_from(self, url: str, now: float) -> str | None:
        """
        The preferred endpoint to which a watch that is at `url` should try to return
        now.  Only `SpreadEndpoints` has preferences, so the result here is None.
        """
        return None

    def close(self) -> None:
        """
        Cancel the health checks of failed endpoints, which only `SpreadEndpoints` has.
        """


class Usage:
    """Tracks whether a client has been closed, to warn when it is used afterwards."""

    is_closed = False

    def use(self) -> None:
        """
        Record that the client is being used.  A closed client warns and reopens,
        because programs written for earlier releases rely on using a client after
        `close`.
        """
        if not self.is_closed:
            return
        frame, level = sys._getframe(), 1
        while frame.f_back and frame.f_globals.get("__name__", "").startswith(
            ("kvdb.client.", "twisted.")
        ):
            frame, level = frame.f_back, level + 1
        warnings.warn(
            "the client is closed, and connects again: close it after its last call",
            RuntimeWarning,
            stacklevel=level,
        )
        self.is_closed = False


@dataclass(eq=False, repr=False)
class Attempts:
    """
    The results of the attempts of one call.

    @ivar repeatable: whether the request can safely be sent again.
    @ivar unknown: whether an attempt may have been applied.
    @ivar hopeless: whether an immediate retry of the last attempt would fail too.
    @ivar untrusted: whether the last attempt failed because of a certificate.
    @ivar remedy: what to do about that certificate, if trusting a CA would not help.
    @ivar full: the endpoints whose last response was that the disk is full.
    @ivar last: the last error of each endpoint.
    """

    request: HTTPRequest
    repeatable: bool = True
    unknown: bool = False
    hopeless: bool = False
    untrusted: bool = False
    full: set[str] = field(default_factory=set)
    last: dict[str, str] = field(default_factory=dict)
    remedy: str = ""

    @property
    def changes(self) -> bool:
        """Whether the request is a write."""
        return self.request.method not in ("GET", "HEAD")

    def no_response_from(self, endpoint: str, error: NoResponse) -> None:
        """
        Record an attempt without a response.

        @raise OutcomeUnknown: the request may have been applied, and cannot be retried.
        """
        if not (error.late and endpoint in self.last):
            self.last[endpoint] = str(error)  # a timeout hides no earlier error
        self.hopeless = self.untrusted = error.hopeless
        self.remedy = error.remedy
        self.full.discard(endpoint)
        if error.sent and self.changes:
            self._not_known(endpoint)

    def not_done(self, response: HTTPResponse) -> None:
        """Record an attempt whose response has an error status."""
        why = error_of(
            response.status, response.headers, response.body, response.endpoint
        )
        self.last[response.endpoint] = str(why)
        self.hopeless, self.untrusted = isinstance(why, NoSpace), False
        if self.hopeless:
            self.full.add(response.endpoint)
        else:
            self.full.discard(response.endpoint)
        if response.status in UNKNOWN_STATUSES and self.changes:
            self._not_known(response.endpoint)

    def _not_known(self, endpoint: str) -> None:
        self.unknown = True
        if not self.repeatable:
            raise OutcomeUnknown(
                f"the outcome of the request is unknown: {self.last[endpoint]}",
                endpoint=endpoint,
                hint=LOOK_FIRST,
            )

    def given_up(self) -> ClientError:
        """Return the error to raise for a call that makes no further attempts."""
        told = "; ".join(f"{url}: {why}" for url, why in self.last.items())
        if self.unknown:
            token = self.request.headers.get("Idempotency-Key", "")[1:-1]
            return OutcomeUnknown(
                f"the outcome of the request is unknown: {told or 'no answer in time'}",
                token,
                endpoint=",".join(self.last),
                hint=SAME_KEY if token else LOOK_FIRST,
            )
        if self.full and self.full == set(self.last):
            return NoSpace(
                told,
                endpoint=",".join(self.last),
                hint="Free disk space on these members.",
                status=507,
            )
        if self.untrusted:
            return NotTrusted(
                told,
                endpoint=",".join(self.last),
                hint=self.remedy or CHECK_CA,
            )
        return Unavailable(
            told or "no response in time",
            endpoint=",".join(self.last),
            hint=CHECK_MAJORITY,
        )


@dataclass(eq=False, repr=False)
class Calls:
    """
    Sends requests to the endpoints, with retries.

    @ivar timeout: seconds for a call, including all attempts.
    @ivar attempt_timeout: seconds for one endpoint to respond.
    @ivar entropy: returns the requested number of random bytes, for the jitter of
        pauses and for idempotency keys.
    """

    reactor: Any
    transport: Transport
    endpoints: Endpoints
    timeout: float
    attempt_timeout: float
    entropy: Callable[[int], bytes]
    usage: Usage = field(default_factory=Usage)
    _slots: Slots = field(init=False)

    def __post_init__(self) -> None:
        self._slots = self.transport.slots(MAX_REQUESTS)

    def within(self, timeout: float, attempt_timeout: float) -> Calls:
        """
        Return a copy of these `Calls` with other timeouts, whose requests do not queue
        behind the client's other requests.
        """
        return replace(self, timeout=timeout, attempt_timeout=attempt_timeout)

    def for_watch(self) -> Calls:
        """
        Return the `Calls` for a new watch, which may have its own order of endpoints.
        """
        own = self.endpoints.for_watch()
        return self if own is self.endpoints else replace(self, endpoints=own)

    def new_idempotency_key(self) -> str:
        """A new random idempotency key."""
        return self.entropy(TOKEN_BYTES).hex()

    def idempotency(self, token: str | None) -> dict[str, str]:
        """
        Return the Idempotency-Key header for `token`, or for a new key if it is None.
        """
        token = self.new_idempotency_key() if token is None else token
        return {"Idempotency-Key": f'"{arguments.idempotency_key(token)}"'}

    async def write(self, request: HTTPRequest, token: str | None) -> HTTPResponse:
        """
        Send a write with retries, and return the response.  The request carries `token`
        or a new idempotency key, so that the cluster applies it at most once.
        """
        headers = {**request.headers, **self.idempotency(token)}
        return await self.call(request._replace(headers=headers))

    async def remove(self, path: str) -> None:
        """
        Delete the resource at `path`, such as a lease, whose name is never reused.  If
        it is not found after an attempt of unknown outcome, that attempt deleted it.

        @raise NotFound: the resource does not exist.
        """
        request = HTTPRequest("DELETE", path)
        attempts = Attempts(request)
        try:
            await self.call(request, attempts)
        except NotFound:
            if not attempts.unknown:
                raise

    async def call(
        self, request: HTTPRequest, attempts: Attempts | None = None
    ) -> HTTPResponse:
        """
        Send a request until it succeeds, and return the response.

        @param attempts: records the result of each attempt.
        @raise ClientError: the request was refused, or no attempt succeeded in time.
        """
        attempts = attempts or Attempts(request)
        deadline = self.reactor.seconds() + self.timeout
        response = await self._retry(self._attempt, request, attempts, deadline)
        return _settled(response, attempts)

    async def _attempt(
        self, request: HTTPRequest, attempts: Attempts, deadline: float
    ) -> HTTPResponse | None:
        """
        Send a request once, and return the response, or None to try another endpoint.
        """
        if not await self._slots.acquire(max(deadline - self.reactor.seconds(), 0)):
            raise attempts.given_up()
        endpoint = self.endpoints.current
        try:
            seconds = self._seconds(attempts, deadline)
            response = await self.transport.ask(endpoint, request, seconds)
        except NoResponse as error:
            self.endpoints.failed(endpoint)
            attempts.no_response_from(endpoint, error)
            return None
        finally:
            self._slots.release()
        return self._passed_on(response, attempts)

    def _seconds(self, attempts: Attempts, deadline: float | None) -> float:
        """
        Return the timeout in seconds for a call's next attempt, within its deadline.
        """
        if deadline is None:
            return self.attempt_timeout
        left: float = deadline - self.reactor.seconds()
        if left <= 0:
            raise attempts.given_up()
        return min(left, self.attempt_timeout)

    def _passed_on(
        self, response: HTTPResponse, attempts: Attempts
    ) -> HTTPResponse | None:
        """
        Return `response`, or None if its status means that another endpoint may
        succeed.
        """
        if response.status not in RETRY_STATUSES | UNKNOWN_STATUSES:
            return response
        self.endpoints.failed(response.endpoint)
        attempts.not_done(response)
        return None

    async def ask_one(self, endpoint: str, request: HTTPRequest) -> HTTPResponse:
        """
        Send a request to one endpoint only, without retries.

        @raise ClientError: the request failed.
        """
        self.usage.use()
        try:
            response = await self.transport.ask(endpoint, request, self.attempt_timeout)
        except NoResponse as error:
            raise Unavailable(
                f"{endpoint}: {error}",
                endpoint=endpoint,
                hint="Check that the member is running and reachable.",
            ) from error
        if response.status != 200:
            raise error_of_read(
                response.status, response.headers, response.body, endpoint
            )
        return response

    async def connect(self, request: HTTPRequest, patient: bool) -> tuple[str, Body]:
        """
        Send a request for a streamed response, with retries over the endpoints.

        @param patient: retry forever, without the timeout of a call.
        @return: the endpoint, and the body of its response.
        @raise ClientError: the stream could not be opened.
        """
        attempts = Attempts(request)
        deadline = None if patient else self.reactor.seconds() + self.timeout
        return await self._retry(self._open, request, attempts, deadline)

    async def _retry(
        self,
        attempt: Callable[..., Awaitable[T | None]],
        request: HTTPRequest,
        attempts: Attempts,
        deadline: float | None,
    ) -> T:
        """
        Call `attempt` on the endpoints in rounds, until it returns a result other than
        None.
        """
        self.usage.use()
        self.endpoints.check(self.reactor.seconds())
        rounds = 0
        while True:
            hopeless = True
            for _ in self.endpoints.urls:
                result = await attempt(request, attempts, deadline)
                if result is not None:
                    return result
                hopeless = hopeless and attempts.hopeless
            if hopeless:
                raise attempts.given_up()
            await self.pause(rounds, deadline)
            rounds += 1

    async def _open(
        self, request: HTTPRequest, attempts: Attempts, deadline: float | None
    ) -> tuple[str, Body] | None:
        from kvdb.client.network.transport import HTTPTransport

        assert isinstance(self.transport, HTTPTransport), "streams need a reactor"
        endpoint = self.endpoints.current
        seconds = self._seconds(attempts, deadline)
        try:
            response, body = await self.transport.open(endpoint, request, seconds)
        except NoResponse as error:
            self.endpoints.failed(endpoint)
            attempts.no_response_from(endpoint, error)
            return None
        if body is not None:
            return endpoint, body
        refused = self._passed_on(response, attempts)
        if refused is not None:
            raise error_of(refused.status, refused.headers, refused.body, endpoint)
        return None

    def return_from(self, endpoint: str) -> str | None:
        """
        The endpoint to which a watch at `endpoint` should try to return now, if any.
        """
        return self.endpoints.return_from(endpoint, self.reactor.seconds())

    async def connect_one(self, endpoint: str, request: HTTPRequest) -> Body | None:
        """Open a stream at one endpoint only, without retries; None if that fails."""
        from kvdb.client.network.transport import HTTPTransport

        assert isinstance(self.transport, HTTPTransport), "streams need a reactor"
        try:
            _, body = await self.transport.open(endpoint, request, self.attempt_timeout)
        except NoResponse:
            self.endpoints.failed(endpoint)
            return None
        return body

    def failed(self, endpoint: str) -> None:
        """
        Record that a stream from `endpoint` was lost, so that another one is used next.
        """
        self.endpoints.failed(endpoint)

    async def pause(self, rounds: int, deadline: float | None = None) -> None:
        """
        Wait before the next round of attempts over the endpoints, with exponential
        backoff.
        """
        pause = min(FIRST_PAUSE * 2 ** min(rounds, 16), LONGEST_PAUSE)
        pause *= 1 - int.from_bytes(self.entropy(2), "big") / 2**17
        if deadline is not None:
            pause = min(pause, max(deadline - self.reactor.seconds(), 0))
        await self.transport.sleep(pause)


def _settled(response: HTTPResponse, attempts: Attempts) -> HTTPResponse:
    """
    Return `response` if its status is a success.

    @raise ClientError: the status is an error.
    """
    if 200 <= response.status < 300:
        return response
    if attempts.unknown and response.status not in DECIDED_STATUSES:
        attempts.not_done(response)
        raise attempts.given_up()
    raise error_of(response.status, response.headers, response.body, response.endpoint)
