"""Programs that stay for a whole run, to show what piles up in a stream or a recipe."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any, Final
from urllib.parse import urlsplit

from twisted.internet.defer import DeferredLock

from tests.year.etcd_calls import BY_SHORT_NAME, Call, GrpcChannel
from tests.year.http_work import HELD_TTL, LONG_TTL
from tests.year.workload import Lane, Operation

PREFIX: Final = "/resident/"


class Residents:
    """
    One Python client with its recipes, and two gRPC streams.

    @ivar held: the client and its objects, for the census.
    """

    def __init__(self) -> None:
        self.held: list[object] = []
        self._stack = AsyncExitStack()
        self._turn = DeferredLock()

    def operations(self) -> list[Operation]:
        """The operations in which the residents use what they hold."""
        return [Operation(self.reuse_recipes, 2), Operation(self.reuse_streams, 2)]

    async def start(self, lane: Lane) -> None:
        """Open everything, with the reactor and the endpoints of `lane`."""
        enter = self._stack.enter_async_context
        client = await enter(lane.new_client())
        self._client = client
        self._queue = client.queue(f"{PREFIX}jobs", ttl=HELD_TTL)
        self._lock = client.lock(f"{PREFIX}lock", ttl=HELD_TTL)
        self._counter = client.counter(f"{PREFIX}counter")
        self._candidacy = await enter(client.elect(f"{PREFIX}vote", b"", ttl=HELD_TTL))
        self._mapping = await enter(client.watched_mapping("/locks/"))
        self._watch = await enter(client.watch(f"{PREFIX}counter"))
        self.held = [
            *vars(self).values(),
            await enter(client.kept_lease(HELD_TTL)),
            await enter(client.registration(f"{PREFIX}here", b"", ttl=HELD_TTL)),
        ]

        url = urlsplit(lane.workload.endpoints[0])
        channel = GrpcChannel(lane.reactor, url.hostname or "", url.port or 80)
        self._stack.callback(channel.disconnect)

        async def open_stream(name: str, **fields: Any) -> Call:
            method = BY_SHORT_NAME[name]
            request = method.request(**fields)
            call = await channel.open(method, request, "")
            await call.receive()
            return call

        self._watches = await open_stream("Watch/Watch", create_request={"key": b"-"})
        self._renewals = await open_stream("Lease/LeaseKeepAlive", ID=1)

    async def close(self) -> None:
        """Close what `start` has opened."""
        await self._stack.aclose()

    async def reuse_recipes(self, lane: Lane) -> None:
        """Use each recipe's object once more."""
        async with self._turn, self._lock:
            await self._counter.add()
            await anext(self._watch)
            await self._candidacy.proclaim(lane.value())
            await self._queue.put(lane.value())
            job = await self._queue.claim()
            assert job is not None and await job.ack()

    async def reuse_streams(self, lane: Lane) -> None:
        """Create and cancel a watch, and renew a long lease that is then ended."""
        async with self._turn:
            create = {"key": lane.new_name().encode()}
            created = await _ask(self._watches, create_request=create)
            cancel = {"watch_id": created.watch_id}
            assert (await _ask(self._watches, cancel_request=cancel)).canceled
            lease = await self._client.create_lease(LONG_TTL)
            assert (await _ask(self._renewals, ID=int(lease, 16))).TTL
            await self._client.end_lease(lease)


async def _ask(call: Call, **fields: Any) -> Any:
    assert call.send is not None
    call.send(call.method.request(**fields))
    return await call.receive()
