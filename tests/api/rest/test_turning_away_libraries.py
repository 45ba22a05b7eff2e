"""
grpclib and httpx lose no response when a member that is not ready sends them away.

The libraries use real sockets, but the member's time passes only when a test says so.
"""

import asyncio
from contextlib import asynccontextmanager

import httpx
import pytest
from grpclib.client import Channel, StreamStreamMethod, UnaryUnaryMethod
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from kvdb.api.etcd import messages
from kvdb.api.http2.connection import DRAIN_QUIET_SECONDS, DRAIN_SECONDS
from kvdb.core.database import Unavailable
from kvdb.core.health import Condition
from tests.api.http2.memory import Server, Wire
from tests.support.local_database import Conversation
from tests.support.processes import PATIENCE


class Bridge(asyncio.Protocol):
    """Carries bytes between a socket and the site of a `Member`."""

    def __init__(self, member):
        self.member = member
        self.wire = Wire()
        self.talk = Conversation(member.server.site, self.wire)
        self.lost = asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport
        self.member.connections.append(self)

    def data_received(self, data):
        self.talk.say(data)
        self.member.advance(0)

    def connection_lost(self, error):
        self.talk.hang_up()
        self.lost.set()

    def flush(self):
        self.transport.write(self.wire.value())
        self.wire.clear()
        if self.wire.disconnecting:
            self.transport.close()


class Member:
    """A site in virtual time, with all connections that it has ever accepted."""

    def __init__(self):
        self.server = Server(None)
        self.connections = []

    def advance(self, seconds):
        self.server.clock.advance(seconds)
        for one in self.connections:
            one.flush()

    def refuse_writes(self):
        self.server.database.health.update({Condition.DATA_GONE: "it is gone"})
        self.server.database.failure = Unavailable("it is gone", "Ask another member.")


def grpc_method(channel, service, name, kind=UnaryUnaryMethod):
    types = (getattr(messages, name + suffix) for suffix in ("Request", "Response"))
    return kind(channel, f"/etcdserverpb.{service}/{name}", *types)


class Grpclib:
    reads_while_idle = True

    def __init__(self, port):
        self.session = Channel("127.0.0.1", port)

    async def put(self):
        try:
            await grpc_method(self.session, "KV", "Put")(messages.PutRequest(key=b"/a"))
        except GRPCError as error:
            assert error.status is Status.UNAVAILABLE
            return "refused"
        return "done"

    async def read_stale(self):
        request = messages.RangeRequest(key=b"/a", serializable=True)
        assert (await grpc_method(self.session, "KV", "Range")(request)).count == 1
        return "done"

    @asynccontextmanager
    async def watch(self):
        method = grpc_method(self.session, "Watch", "Watch", StreamStreamMethod)
        async with method.open() as stream:
            request = messages.WatchRequest(create_request={"key": b"/a"})
            await stream.send_message(request)
            assert (await stream.recv_message()).created
            yield (one async for one in stream if one.events)
            await stream.cancel()


class Httpx:
    reads_while_idle = False

    def __init__(self, port):
        self.session = httpx.AsyncClient(
            base_url=f"http://127.0.0.1:{port}",
            http1=False,
            http2=True,
            limits=httpx.Limits(keepalive_expiry=None),
            timeout=None,
            trust_env=False,
        )

    async def put(self):
        response = await self.session.put("/a", content=b"news")
        return {204: "done", 503: "refused"}[response.status_code]

    async def read_stale(self):
        assert (await self.session.get("/a?consistency=stale")).content == b"news"
        return "done"

    @asynccontextmanager
    async def watch(self):
        async with self.session.stream("GET", "/_/watch?key=/a") as response:
            yield (one async for one in response.aiter_lines() if "news" in one)


@pytest.fixture(params=[Grpclib, Httpx])
def run(request):
    """Runs `scenario(member, client)` with a client that has written the key `/a`."""

    async def connected(scenario):
        member, loop = Member(), asyncio.get_running_loop()
        listener = await loop.create_server(lambda: Bridge(member), "127.0.0.1", 0)
        client = request.param(listener.sockets[0].getsockname()[1])
        async with asyncio.timeout(PATIENCE), listener, client.session:
            try:
                assert await client.put() == "done"
                await scenario(member, client)
            finally:
                for one in member.connections:
                    one.transport.abort()

    return lambda scenario: asyncio.run(connected(scenario))


def test_all_calls_end_before_the_client_moves(run):
    async def scenario(member, client):
        member.refuse_writes()
        calls = [client.put, client.read_stale] * 3
        results = await asyncio.gather(*(call() for call in calls))
        assert results == ["refused", "done"] * 3
        assert len(member.connections) == 1
        member.advance(DRAIN_QUIET_SECONDS)
        if client.reads_while_idle:
            await member.connections[0].lost.wait()
        assert await client.put() == "refused"
        assert len(member.connections) == 2

    run(scenario)


def test_a_client_that_never_pauses_gets_each_refusal_and_moves(run):
    async def scenario(member, client):
        member.refuse_writes()
        while len(member.connections) == 1:
            assert member.server.clock.seconds() < DRAIN_SECONDS + 1
            assert await client.put() == "refused"
            member.advance(DRAIN_QUIET_SECONDS * 0.9)

    run(scenario)


def test_a_watch_outlives_a_refusal(run):
    async def scenario(member, client):
        async with client.watch() as events:
            member.refuse_writes()
            assert await client.put() == "refused"
            member.server.database.health.update({})
            member.server.database.failure = None
            member.advance(2 * DRAIN_SECONDS)
            assert await client.put() == "done"
            member.advance(1)
            assert await anext(events)
        assert len(member.connections) == 1

    run(scenario)
