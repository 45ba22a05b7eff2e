"""
A seeded workload that keeps the live data the same size, on any reactor.

    operations --(shuffled, each `weight` times)--> lanes --> members

An operation is a short visit of a program to the cluster, such as taking and releasing
a lock.  A lane runs one operation after the other, and several lanes run at once.

Rules:

* time comes from the reactor and every choice from the seed, so that the same code runs
  in virtual time and against real members;
* an operation writes to a fixed set of keys, or deletes the keys that it has made up;
* what a careless operation forgets is bounded as a real program's would be: a lease
  expires, and a connection closes when the program ends.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Final

from attrs import frozen
from twisted.internet.defer import Deferred, DeferredLock, gatherResults
from twisted.internet.task import deferLater

from kvdb.client import Client, ClientError
from kvdb.client.network.exchange import HTTPRequest, HTTPResponse, NoResponse
from kvdb.client.network.transport import HTTPTransport

REQUEST_SECONDS: Final = 10.0
"""The timeout of a request that a lane sends without the Python client."""

OPERATION_SECONDS: Final = 300.0
"""Seconds after which an operation that has not ended counts as an error."""

CATCH_UP_SECONDS: Final = 60.0
"""Seconds of delay that the lanes make up for, so that the rate holds on average."""

KEPT_ERRORS: Final = 1000
"""The most errors that a workload keeps; it counts the others."""


@frozen
class Operation:
    """
    Something that a program does with the cluster.

    @ivar weight: how often it runs in each round through all operations.
    @ivar is_careless: its program has a bug, so the cluster may refuse it.
    @ivar is_rare: it is too expensive to run more often than `Workload.rare_seconds`.
    @ivar runs_alone: it may fail the calls of others by design, as a change of leader
        does, so no other operation of the workload runs meanwhile.
    """

    run: Callable[[Lane], Awaitable[object]]
    weight: int = 1
    is_careless: bool = False
    is_rare: bool = False
    runs_alone: bool = False

    @property
    def name(self) -> str:
        return self.run.__name__


class Operations(list[Operation]):
    """A list of operations, to which `add` is the decorator."""

    def add(self, weight: int = 1, **traits: bool) -> Callable[[Any], Any]:
        """Add the decorated function, with the given fields of `Operation`."""

        def decorate(function: Any) -> Any:
            self.append(Operation(function, weight, **traits))
            return function

        return decorate


class Lane:
    """
    What an operation works with.  A lane runs one operation at a time.

    @ivar prefix: the beginning of the keys that no other lane writes.
    @ivar client: a client of all members, which lasts as long as the workload.
    @ivar transport: sends the requests for which the client has no method.
    """

    def __init__(self, workload: Workload, number: int) -> None:
        self.workload = workload
        self.number = number
        self.reactor = workload.reactor
        self.random = Random(f"{workload.seed} {workload.name} {number}")
        self.prefix = f"/{workload.name}/{number}/"
        self.client = self.new_client()
        self.transport = HTTPTransport.for_client(
            self.reactor, {}, None, workload.agent
        )

    def new_client(self, **settings: Any) -> Client:
        """Create a client of all members, which the caller must close."""
        return Client(
            self.reactor,
            self.workload.endpoints,
            agent=self.workload.agent,
            entropy=Random(self.random.random()).randbytes,
            **settings,
        )

    def endpoint(self) -> str:
        """Choose the URL of a member."""
        return self.random.choice(self.workload.endpoints)

    def key(self, group: str, count: int = 4) -> str:
        """Choose one of this lane's `count` keys in `group`."""
        return f"{self.prefix}{group}/{self.random.randrange(count)}"

    def value(self, size: int = 32) -> bytes:
        """Make up a value that cannot be compressed."""
        return self.random.randbytes(size)

    def new_name(self) -> str:
        """Make up a name that has never been used.  All have the same length."""
        return self.random.randbytes(8).hex()

    def sleep(self, seconds: float) -> Deferred[None]:
        return deferLater(self.reactor, seconds)

    async def request(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        *,
        status: int | None = None,
    ) -> HTTPResponse:
        """
        Send one request to any member, without retries.

        @param status: the status that the response must have; by default, any.
        @raise NoResponse: the member did not respond.
        """
        request = HTTPRequest(method, target, body, dict(headers or {}))
        response = await self.transport.ask(self.endpoint(), request, REQUEST_SECONDS)
        assert status in (None, response.status), (
            f"{method} {target}: {response.status} {response.body[:200]!r}"
        )
        return response


class Workload:
    """
    Runs operations against a cluster, and records the errors of the careful ones.

    @param agent: a Twisted agent for all requests; by default, real connections.
    @param name: the first part of all keys, which sets apart workloads of one cluster.
    @param rate: operations that begin in a second, if the lanes can keep up.
    @param on_error: called with the description of each error, when it happens.
    @ivar rare_seconds: each rare operation runs at most once in each such period.
    @ivar large_bytes: the size of a large value.
    @ivar spare_peer_urls: two peer URLs at which nothing listens, for a member that is
        added and never started.  Without them, the membership does not change.
    @ivar backup_turn: held by an operation that takes a backup, because a member sends
        only two at a time.
    @ivar counts: how often each operation has ended, by its name.
    @ivar errors: descriptions of the first errors.
    @ivar error_count: the number of all errors.
    """

    def __init__(
        self,
        reactor: Any,
        endpoints: Sequence[str],
        operations: Sequence[Operation],
        *,
        seed: int,
        agent: Any = None,
        name: str = "year",
        lanes: int = 4,
        rate: float = 20.0,
        rare_seconds: float = 0.0,
        large_bytes: int = 8 << 10,
        spare_peer_urls: Sequence[str] = (),
        on_error: Callable[[str], object] = lambda _: None,
    ) -> None:
        self.reactor = reactor
        self.endpoints = list(endpoints)
        self.seed = seed
        self.agent = agent
        self.name = name
        self.rare_seconds = rare_seconds
        self.large_bytes = large_bytes
        self.spare_peer_urls = spare_peer_urls
        self.backup_turn = DeferredLock()
        self.counts: Counter[str] = Counter()
        self.errors: list[str] = []
        self.error_count = 0
        self.lanes = [Lane(self, number) for number in range(lanes)]
        self._operations = operations
        self._interval = 1 / rate
        self._on_error = on_error
        self._random = Random(f"{seed} {name}")
        self._round: deque[Operation] = deque()
        # Rare operations are spread evenly over time, so that they seldom meet.
        rare = [one for one in operations if one.is_rare]
        self._due_times = {
            one: reactor.seconds() + rare_seconds * (place + 0.5) / len(rare)
            for place, one in enumerate(rare)
        }
        self._next_start = 0.0
        self._remaining = 0.0
        self._lane_turns = [DeferredLock() for _ in self.lanes]

    async def run(self, count: float = float("inf")) -> None:
        """
        Run `count` more operations, or until `stop`, and wait until all have ended.
        """
        self._remaining = count
        self._next_start = self.reactor.seconds()
        await gatherResults(
            [Deferred.fromCoroutine(self._run_lane(lane)) for lane in self.lanes],
            consumeErrors=True,
        )

    def stop(self) -> None:
        """Begin no further operation, so that `run` returns."""
        self._remaining = 0

    async def close(self) -> None:
        """Close the clients of all lanes."""
        for lane in self.lanes:
            await lane.client.close()
            await lane.transport.close()

    async def _run_lane(self, lane: Lane) -> None:
        while self._remaining > 0:
            self._remaining -= 1
            now = self.reactor.seconds()
            earliest = now - CATCH_UP_SECONDS
            self._next_start = max(self._next_start + self._interval, earliest)
            await lane.sleep(max(self._next_start - now, 0))
            operation = self._next_operation()
            async with self._turn(lane, operation):
                await self._attempt(lane, operation)

    def _next_operation(self) -> Operation:
        now = self.reactor.seconds()
        while True:
            if not self._round:
                shuffled = [one for one in self._operations for _ in range(one.weight)]
                self._random.shuffle(shuffled)
                self._round.extend(shuffled)
            operation = self._round.popleft()
            if not operation.is_rare:
                return operation
            if now >= self._due_times[operation]:
                self._due_times[operation] += self.rare_seconds
                return operation

    @asynccontextmanager
    async def _turn(self, lane: Lane, operation: Operation) -> AsyncIterator[None]:
        """Hold the lock of `lane`, or those of all lanes for an operation alone."""
        turns = self._lane_turns
        held = turns if operation.runs_alone else [turns[lane.number]]
        for turn in held:
            await turn.acquire()
        try:
            yield
        finally:
            for turn in held:
                turn.release()

    async def _attempt(self, lane: Lane, operation: Operation) -> None:
        async def run() -> None:
            await operation.run(lane)

        running = Deferred.fromCoroutine(run())
        try:
            await running.addTimeout(OPERATION_SECONDS, self.reactor)
        except Exception as error:
            is_refusal = isinstance(error, (ClientError, NoResponse))
            if not (operation.is_careless and is_refusal):
                self._record(f"{operation.name}: {type(error).__name__}: {error}")
        self.counts[operation.name] += 1

    def _record(self, error: str) -> None:
        self.error_count += 1
        if len(self.errors) < KEPT_ERRORS:
            self.errors.append(error)
        self._on_error(error)
