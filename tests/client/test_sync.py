"""The client for code that blocks."""

from __future__ import annotations

import pydoc
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import assert_type

import pytest
from twisted.internet.defer import Deferred

from kvdb.client import Conflict, Delete, KeyValue, LeaseLost, Put, Value, sync, txn
from kvdb.client.sync.loop_thread import loop_thread
from kvdb.client.sync.testing import FakeCluster
from tests.support.processes import PATIENCE


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


def test_keys(cluster: FakeCluster) -> None:
    with cluster.client() as client:
        revision = assert_type(client.put("/k", b"v"), int)
        cluster.members[1].stop()
        found = assert_type(client.get("/k"), Value)
        assert found == Value(b"v", revision)
        with pytest.raises(Conflict):
            client.compare_and_set("/k", b"", 0)
        for number in range(150):
            client.put(f"/many/{number:03}", b"")
        keys = [assert_type(entry, KeyValue).key for entry in client.list("/many/")]
        assert keys == [b"/many/%03d" % number for number in range(150)]
        pages = [len(page.entries) for page in client.pages("/many/", page_keys=100)]
        assert pages == [100, 50]


def test_a_watch(cluster: FakeCluster) -> None:
    client = cluster.client()
    with client.watch(prefix="/w/") as watch:
        client.put("/w/a", b"1")
        client.delete("/w/a")
        assert isinstance(next(watch), Put)
        assert isinstance(watch.get(timeout=1), Delete)
        with pytest.raises(TimeoutError, match="not done within 5 s"):
            watch.get(timeout=5)
        client.put("/w/a", b"2")
        assert watch.get() is not None
        watch.close()
        assert list(watch) == []


def test_a_silent_member_is_left_by_a_watch_that_is_polled(
    cluster: FakeCluster,
) -> None:
    client = cluster.client()
    with client.watch(prefix="/") as watch:
        first = watch.endpoint
        cluster.members[1].freeze()
        for _ in range(40):
            with pytest.raises(TimeoutError):
                watch.get(timeout=1)
        assert watch.endpoint != first
        client.put("/a", b"")
        assert watch.get(timeout=1) is not None


def test_a_lock(cluster: FakeCluster) -> None:
    client = cluster.client()
    with client.lock("/l") as lock:
        with pytest.raises(TimeoutError), client.lock("/l").within(5):
            pytest.fail("two have the lock")
        assert client.count("/l/") == 1
        assert client.get(lock.key).revision == lock.revision
    with pytest.raises(LeaseLost), client.elect("/leader", b"a") as elected:
        elected.proclaim(b"b")
        cluster.advance(60)
        elected.lease.check()
        for member in cluster.members.values():
            member.stop()
        cluster.advance(11)
        assert elected.lease.is_lost


def test_all_threads_share_one_client() -> None:
    client = sync.Client("http://localhost:1")
    with ThreadPoolExecutor(4) as threads:
        reasons = threads.map(lambda _: client.health().reason, range(8))
        assert set(reasons) == {"connection refused"}
    client.close()


@pytest.mark.slow
def test_a_program_ends_whatever_it_left_open() -> None:
    """The thread of the clients is stopped before the last objects are destroyed."""
    program = """
from kvdb.client.sync import Client

class Session:
    def __init__(self):
        self.client = Client("http://127.0.0.1:1")

    def __del__(self):
        self.client.close()

def follow(client):
    watch = client.watch()
    try:
        yield
    finally:
        watch.__exit__(None, None, None)
        watch.close()
        try:
            client.health()
        except RuntimeError as error:
            print(error)

unused, used = Session(), Session()
used.client.health()
following = follow(used.client)
next(following)
"""
    ended = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert ended.stderr == ""
    assert ended.stdout.startswith("Python is exiting")


@pytest.mark.parametrize(
    "make", [lambda: sync.Client("http://localhost:1"), lambda: FakeCluster().client()]
)
def test_objects_can_be_destroyed_during_a_call(
    make: Callable[[], sync.Client],
) -> None:
    """The garbage collector runs in any thread, for example that of the clients."""
    client = make()
    watch = client.watch()

    async def collect() -> None:
        watch.__exit__(None, None, None)
        watch.close()
        client.close()

    _, runner = client._session()
    runner.run(collect())
    assert list(watch) == []


def test_an_interrupted_call_is_cancelled() -> None:
    """As with Ctrl-C: the handler of a signal raises in the waiting thread."""
    story: list[str] = []
    begun = threading.Event()

    class Interrupted(BaseException):
        pass

    handled = threading.Event()

    def interrupt(*_: object) -> None:
        if not handled.is_set():
            handled.set()
            raise Interrupted

    async def work() -> None:
        waiting: Deferred[None] = Deferred(lambda _: story.append("cancelled"))
        begun.set()
        await waiting

    def press() -> None:
        begun.wait(PATIENCE)
        # Python handles a signal that arrives just before a thread blocks on a lock
        # only when the next one wakes the thread.
        while not handled.is_set():
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR2)
            handled.wait(0.1)

    before = signal.signal(signal.SIGUSR2, interrupt)
    pressing = threading.Thread(target=press)
    pressing.start()
    try:
        with pytest.raises(Interrupted):
            loop_thread().run(work())
    finally:
        pressing.join()
        signal.signal(signal.SIGUSR2, before)
    assert story == ["cancelled"]


def test_a_call_in_the_thread_of_the_clients_is_an_error() -> None:
    """For example in `progress` of `snapshot`: it would wait for itself."""

    async def outer() -> None:
        loop_thread().run(inner())

    async def inner() -> None:
        pytest.fail("it was carried out")

    with pytest.raises(RuntimeError, match="cannot call the client"):
        loop_thread().run(outer())


def test_the_timeout_of_a_call() -> None:
    async def work() -> None:
        await Deferred()

    with pytest.raises(TimeoutError, match="not done within 1e-06 s"):
        loop_thread().run(work(), 1e-6)


def test_defaults_text_and_prefixes(cluster: FakeCluster) -> None:
    client = cluster.client()
    assert assert_type(client.get("/ab", default=None), Value | None) is None
    assert assert_type(client.get("/ab", default=""), Value) == Value(b"", 0)
    with client.watch("/a") as watch:
        revision = client.put("/ab", "é")
        assert next(watch).revision == next(client.list("/a")).revision == revision
    assert client.get("/ab", default=None) == Value("é".encode(), revision)
    assert client.txn([txn.Compare("/ab", value="é")], [txn.Put("/b", "")]).succeeded


def test_acquire_and_release(cluster: FakeCluster) -> None:
    client = cluster.client()
    lock, other = client.lock("/l"), client.lock("/l")
    assert lock.acquire()
    with pytest.raises(RuntimeError, match="in use"), lock:
        pass
    assert not other.acquire(timeout=0)
    assert not other.acquire(timeout=5)
    assert cluster.reactor.seconds() == pytest.approx(5, abs=0.5)
    assert (lock.is_held, other.is_held, client.count("/l/")) == (True, False, 1)
    client.end_lease(lock.lease.id)
    cluster.advance(5)
    assert repr(lock) == "<Lock '/l': lost>"
    with pytest.raises(LeaseLost):
        lock.release()
    with lock:
        lock.release()
        assert other.acquire(timeout=0)
    with pytest.raises(RuntimeError, match="released"):
        lock.release()
    other.release()


def test_a_lock_that_was_never_acquired(cluster: FakeCluster) -> None:
    client = cluster.client()
    with pytest.warns(RuntimeWarning, match="never acquired"):
        client.lock("/l")
    with pytest.raises(RuntimeError, match="never acquired"):
        client.lock("/l").release()
    with pytest.raises(RuntimeError, match="never acquired"):
        client.elect("/l", "a").proclaim("b")


@pytest.mark.filterwarnings("error:the client is closed")
def test_a_closed_client(cluster: FakeCluster) -> None:
    client = cluster.client()
    for _ in range(2):
        with client:
            client.put("/k", "")
    with pytest.warns(RuntimeWarning, match="the client is closed") as caught:
        client.get("/k")
    assert caught[0].filename == __file__


@pytest.mark.parametrize("kind", [sync.Client, sync.Lock, sync.Watch, sync.KeptLease])
def test_help_is_about_blocking_code(kind: type) -> None:
    text = pydoc.plain(pydoc.render_doc(kind))
    assert not re.findall("(?i).*(?:async|await|coroutine|deferred|twisted).*", text)
