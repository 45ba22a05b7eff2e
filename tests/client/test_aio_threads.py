"""The asyncio `FakeCluster` with several event loops and threads."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

from kvdb.client.aio.testing import FakeCluster
from tests.support.processes import PATIENCE

DEBUG = {"debug": True}  # asyncio then refuses calls from the wrong thread


def app_of(client):
    @asynccontextmanager
    async def lifespan(app):
        async with client, client.lock("/lock") as lock, client.watch("/n") as watch:
            app.state.lock, app.state.watch = lock, watch
            yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/n")
    async def increment():
        async with asyncio.timeout(PATIENCE):
            number = int((await client.get("/n", default="0")).value) + 1
            await client.put("/n", str(number))
            return number

    @app.get("/event")
    async def event():
        async with asyncio.timeout(PATIENCE):
            return (await anext(app.state.watch)).value.decode()

    return app


def test_a_new_event_loop_for_each_request():
    with FakeCluster() as cluster:
        client = cluster.client()
        asyncio.run(client.put("/n", "10"))
        http = TestClient(app_of(client), backend_options=DEBUG)
        assert http.post("/n").json() == 11
        cluster.members[1].stop()
        assert http.post("/n").json() == 12


@pytest.mark.parametrize("use_uvloop", [False, True])
def test_the_test_acts_while_the_application_runs(use_uvloop):
    with FakeCluster() as cluster:
        client = cluster.client()
        app = app_of(client)
        options = {**DEBUG, "use_uvloop": use_uvloop}
        with TestClient(app, backend_options=options) as http:
            asyncio.run(client.put("/n", "10", ttl=20))
            assert http.get("/event").json() == "10"
            cluster.members[1].stop()
            asyncio.run(cluster.advance(30))
            assert app.state.lock.is_held, "the application's renewals had their turns"
            assert http.post("/n").json() == 1


def test_an_asynchronous_test_whose_loop_is_blocked_by_requests():
    async def test():
        async with FakeCluster() as cluster:
            client = cluster.client()
            await client.put("/n", "10")
            with TestClient(app_of(client), backend_options=DEBUG) as http:
                assert http.post("/n").json() == 11
                assert http.get("/event").json() == "11"
            assert (await client.get("/n")).value == b"11"

    asyncio.run(test(), debug=True)
