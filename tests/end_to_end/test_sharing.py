"""One client in uWSGI's workers, in several event loops, and in Django's tests."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import sysconfig
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import pytest

from kvdb.client import aio
from tests.embed.applications import after, application
from tests.support import ROOT
from tests.support.pages import python_blocks
from tests.support.processes import PATIENCE

pytestmark = pytest.mark.slow

APPLICATION: Final = """
import os, uwsgi
from kvdb.client.sync import Client

client = Client(os.environ["URL"], timeout=60)
jobs, counter = client.queue("/jobs"), client.counter("/counter")
mapping = client.watched_mapping("/flags/").start()
watch = client.watch("/flags/").__enter__()
lock = client.lock("/held", ttl=600)
lock.acquire()

def is_refused(use):
    try:
        use()
    except RuntimeError as error:
        return "forked" in str(error)

def work():
    jobs.put("job")
    with client.lock("/lock"), client.watched_mapping("/flags/"):
        state = counter.add(), jobs.count(), mapping.is_connected, lock.is_held
    uses = mapping.snapshot, watch.get, lock.release, lock.lease.check
    print("result:", *state, all(map(is_refused, uses)), flush=True)

uwsgi.post_fork_hook = work
application = lambda *_: []
"""

FOREIGN_THREAD: Final = """
import _thread, ctypes, os, queue, sys, time
from kvdb.client.sync import Client

client = Client(sys.argv[1], timeout=60)
client.queue("/jobs")
results = queue.SimpleQueue()

def request():
    try:
        results.put(client.count("/"))
    except RuntimeError as error:
        results.put(error)

if ctypes.PyDLL(None).fork() == 0:
    _thread.start_new_thread(request, ())  # it gets the id of the parent's thread
    print("result:", results.get(), flush=True)
    os._exit(0)
os.wait()
"""

PROCESS_POOL: Final = """
import asyncio, multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor
from kvdb.client.aio import Client

client = Client(sys.argv[1], timeout=60)
counter = client.counter("/counter")

async def add():
    await client.put("/key", "value")
    async with client.lock("/lock"):
        return await counter.add()

def work(_):
    assert not mapping.is_connected
    return asyncio.run(add())

async def main():
    global mapping
    await add()
    async with client, client.watched_mapping("/f/") as mapping:
        async with client.watch("/key") as watch:
            with ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as pool:
                counts = sorted(pool.map(work, range(4)))
            print("result:", counts, (await anext(watch)).value, await add())

asyncio.run(main())
"""

DJANGO_TESTS: Final = """
import pytest
from views import store

@pytest.mark.parametrize("number", [1, 2])
def test_store(number):
    assert store().get("/key", default=None) is None
    store().put("/key", "value")
"""


@pytest.mark.parametrize("has_hooks", [False, True])
def test_uwsgi(kvdb_member: Any, tmp_path: Path, has_hooks: bool) -> None:
    uwsgi = shutil.which("uwsgi_python3")
    if uwsgi is None:
        pytest.skip("uwsgi_python3 is not installed")
    (tmp_path / "app.py").write_text(APPLICATION)
    command = [uwsgi, "--master", "--need-app", "--enable-threads"]
    command += ["--socket", "socket", "--wsgi-file", "app.py"]
    # Debian's uWSGI embeds Debian's Python, which need not be that of the tests.
    command += [
        "--pythonpath",
        str(ROOT),
        "--pythonpath",
        sysconfig.get_path("purelib"),
    ]
    if has_hooks:
        command.append("--py-call-uwsgi-fork-hooks")
    launch = "import os, sys; os.execv(sys.argv[1], sys.argv[1:])"
    with application(tmp_path, "-c", launch, *command, URL=kvdb_member.url) as master:
        if not has_hooks:
            assert "lazy-apps" in after(master, "workers may hang")
        assert after(master, "result:") == "1 1 False False True"


def test_a_thread_of_a_server_that_forks_in_c(kvdb_member: Any, tmp_path: Path) -> None:
    with application(tmp_path, "-c", FOREIGN_THREAD, kvdb_member.url) as process:
        assert after(process, "result:") == "0"


def test_a_forked_process_pool(kvdb_member: Any, tmp_path: Path) -> None:
    with application(tmp_path, "-c", PROCESS_POOL, kvdb_member.url) as process:
        assert after(process, "result:") == "[2, 3, 4, 5] b'value' 6"


def test_a_queue_is_stopped_from_another_thread(kvdb_member: Any) -> None:
    async def main() -> None:
        async with aio.Client(kvdb_member.url) as client:
            jobs = client.queue("/jobs")
            waiting = asyncio.ensure_future(anext(jobs, None))
            assert await jobs.count() == 0
            await asyncio.to_thread(jobs.stop)
            assert await asyncio.wait_for(waiting, PATIENCE) is None

    asyncio.run(main())


def test_event_loops_in_several_threads(kvdb_member: Any) -> None:
    client = aio.Client(kvdb_member.url)
    counter = client.counter("/counter")
    together = threading.Barrier(4)

    async def view() -> int:
        await client.put("/key", "value")
        together.wait(PATIENCE)
        async with client.lock("/lock"):
            return await counter.add()

    with ThreadPoolExecutor(4) as threads:
        counts = threads.map(lambda _: asyncio.run(view()), range(12))
        assert sorted(counts) == list(range(1, 13))

    async def close_from_another_loop() -> None:
        registration = await client.registration("/here", "value").start()
        assert len(client._loops._values) == 1
        await asyncio.to_thread(asyncio.run, client.close())
        assert not registration.is_registered

    asyncio.run(close_from_another_loop())


def test_the_cached_client_of_django_under_pytest(tmp_path: Path) -> None:
    _, views, conftest = python_blocks(
        "embedding.md", "Django under gunicorn", "Your application's client"
    )
    (tmp_path / "views.py").write_text(views)
    (tmp_path / "conftest.py").write_text(conftest)
    (tmp_path / "test_views.py").write_text(DJANGO_TESTS)
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert "2 passed" in done.stdout
