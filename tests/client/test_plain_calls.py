"""The plain calls of the blocking and asyncio clients, over real sockets."""

import asyncio
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import attrs
import pytest
import uvloop

from kvdb.client import Value, aio, sync
from kvdb.client.network.calls import MAX_REQUESTS
from tests.client.network.web_server import serving
from tests.support.processes import PATIENCE, until

PATIENT = {"timeout": PATIENCE, "attempt_timeout": PATIENCE}


@pytest.fixture
def server():
    with serving() as server:
        yield server


@pytest.fixture
def hung():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE)
        yield listener


def url_of(listener):
    return f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.slow
def test_a_program_with_plain_calls_does_not_import_twisted(server):
    program = f"""
import asyncio, sys, threading
from kvdb.client import NotFound, TLS, aio, sync, txn
with sync.Client(["{server.url}", "127.0.0.1:1"]) as client:
    client.put("/k", client.get("/k").value)
asyncio.run(aio.Client("{server.url}").get("/k"))
sync.Client("{server.url}", tls=TLS())
assert not {{"twisted", "OpenSSL", "cryptography"}} & set(sys.modules)
assert threading.active_count() == 1
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)


def test_each_thread_gets_its_own_response(server):
    keys = [f"/k{number}" for number in range(100)]
    with sync.Client(server.url, **PATIENT) as client, ThreadPoolExecutor(8) as threads:
        assert [one.value.decode() for one in threads.map(client.get, keys)] == keys


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_tasks_wait_for_slots_and_cancelled_ones_lose_none(server, loop):
    keys = [f"/k{number}" for number in range(2 * MAX_REQUESTS)]

    async def story():
        async with aio.Client(server.url, **PATIENT) as client:
            tasks = [asyncio.ensure_future(client.get(key)) for key in keys]
            await asyncio.sleep(0)
            for task in tasks[1::2]:
                task.cancel()
            found = await asyncio.gather(*tasks[::2])
            assert [one.value.decode() for one in found] == keys[::2]
            assert client._idle._calls._slots._free == MAX_REQUESTS

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(story())


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_its_parent_s_connection_alone(server):
    with sync.Client(server.url, **PATIENT) as client:
        port = client.get("/k").revision
        if (child := os.fork()) == 0:
            try:
                os._exit(int(client.get("/k").revision == port))
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert client.get("/k").revision == port


def test_event_loops_in_a_row_leave_no_connections_behind(server):
    client = aio.Client(server.url, **PATIENT)
    assert len({asyncio.run(client.get("/k")).revision for _ in range(3)}) == 1

    async def recipe():
        return await client.counter("/n").get()

    server.values["/n"] = b"5"
    assert asyncio.run(recipe()) == 5
    asyncio.run(client.close())
    assert server.closed.acquire(timeout=PATIENCE)
    assert not server.closed.acquire(blocking=False), "all calls had one connection"


def test_a_task_with_a_short_limit_leaves_a_hung_member(server, hung):
    async def story():
        urls = [url_of(hung), server.url]
        async with aio.Client(urls, spread=False, **PATIENT) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.get("/k"), 0.02)
            assert (await client.get("/k")).value == b"/k"

    asyncio.run(story())


def test_an_interrupted_call_closes_its_connection_and_leaves_the_member(server, hung):
    def is_waiting():
        frame = sys._current_frames()[threading.main_thread().ident]
        names = [one.f_code.co_name for one, _ in traceback.walk_stack(frame)]
        return "_attempt" in names and names[names.index("_attempt") - 1] == "wait"

    def interrupt():
        with hung.accept()[0] as connection:
            connection.recv(1000)
            # An interrupt while the request is being sent says nothing of the member.
            until(is_waiting, "the call waits for its response")
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR2)
            return connection.recv(1000)

    before = signal.signal(signal.SIGUSR2, signal.default_int_handler)
    client = sync.Client([url_of(hung), server.url], spread=False, **PATIENT)
    try:
        with client, ThreadPoolExecutor(1) as threads:
            rest = threads.submit(interrupt)
            with pytest.raises(KeyboardInterrupt):
                client.get("/k")
            assert rest.result() == b""
            assert client.get("/k").value == b"/k"
    finally:
        signal.signal(signal.SIGUSR2, before)


def test_recipes_avoid_the_member_that_plain_calls_have_left(server):
    server.values["/n"] = b"5"
    with sync.Client(["127.0.0.1:1", server.url], spread=False) as client:
        client.get("/k")
        assert client._session()[0]._calls.endpoints.current == client.endpoints[1]
        assert client.counter("/n").get() == 5


def test_a_value_behaves_like_the_other_results():
    value = Value(b"v", 2)
    assert attrs.asdict(value) == {"value": b"v", "revision": 2}
    assert attrs.evolve(value, revision=3) == Value(b"v", 3) != value
    assert {pickle.loads(pickle.dumps(value))} == {value}
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        value.revision = 3
