"""Each thread of a member recovers after the system has refused to start it."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from contextlib import closing, contextmanager
from queue import SimpleQueue

import pytest
from twisted.internet.task import Clock

from kvdb.core.access.guard import Guard, TooBusy
from kvdb.core.backup.pieces import written_by
from kvdb.core.node.backup.destination import BackupFailed
from kvdb.core.store.engine.rocks import RocksEngine
from kvdb.core.threads import NoThread
from kvdb.core.tls.reload import Reloadable
from kvdb.core.wal.sync_thread import START_RETRY_SECONDS
from kvdb.server import host as host_module
from kvdb.server.backup_threads import open_destination
from kvdb.server.logs.queue import LogQueue
from tests.core.tls.memory_files import Files
from tests.support.access_files import access
from tests.support.host import PATIENCE, free_ports, until
from tests.support.s3 import KEY_ID, SECRET


@contextmanager
def no_threads():
    def refuse(_):
        raise RuntimeError("can't start new thread")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        yield


class Reactor(Clock):
    """Virtual time, with real threads."""

    def __init__(self):
        super().__init__()
        self.from_threads = SimpleQueue()

    def callFromThread(self, work, *arguments):
        self.from_threads.put((work, arguments))

    def deliver_one(self):
        work, arguments = self.from_threads.get(timeout=PATIENCE)
        work(*arguments)

    def result(self, deferred):
        """Wait for `deferred`, and return its result or raise its error."""
        results = []
        deferred.addCallbacks(results.append, lambda one: results.append(one.value))
        while not results:
            self.deliver_one()
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]


@pytest.fixture
def reactor():
    return Reactor()


@pytest.fixture
def host(reactor):
    with closing(host_module.Machine(reactor)) as machine:
        yield machine


def test_passwords_are_refused_as_busy_and_then_work(host, reactor):
    guard = Guard(access(), reactor, host.in_thread, bytes, revoked=lambda why: None)
    with no_threads():
        for _ in range(100):  # they use up no slots, and count as no wrong secrets
            with pytest.raises(TooBusy, match="no thread can be started now"):
                reactor.result(guard.authenticate("reader", "reader", "192.0.2.1"))
            with pytest.raises(TooBusy, match="no thread can be started now"):
                reactor.result(guard.hash(b"secret"))
    user = reactor.result(guard.authenticate("reader", "reader", "192.0.2.1"))
    assert user.name == "reader"
    assert reactor.result(guard.hash(b"secret")).matches(b"secret")


def test_a_changed_file_is_loaded_at_a_later_check(host, reactor):
    files = Files()
    files.put("access", b"old")
    file = Reloadable(
        "the file", ["access"], files, lambda: files.read("access"), run=host.in_thread
    )
    files.put("access", b"new")
    with no_threads():
        file.check()
    assert file.value == b"old"
    file.check()
    reactor.deliver_one()
    assert file.value == b"new"


def test_syncs_wait_for_their_thread_and_keep_their_order(host, reactor):
    thread, done = host.filesystem.thread, []
    with no_threads():
        thread.run(lambda: done.append(1), may_wait=True)
        last = thread.run(lambda: done.append(2))
        reactor.pump([START_RETRY_SECONDS] * 3)
    assert not done
    reactor.advance(START_RETRY_SECONDS)
    reactor.result(last)
    assert done == [1, 2]
    assert not reactor.getDelayedCalls()


def test_a_member_that_stops_leaves_no_retry_behind(host, reactor):
    with no_threads():
        host.filesystem.thread.run(lambda: None)
        host.close()
    assert not reactor.getDelayedCalls()


def test_a_snapshot_is_installed_and_the_old_engine_removed_later(
    host, reactor, tmp_path
):
    engines = host.engines(str(tmp_path))
    engines.open()
    with no_threads():
        staged = engines.stage()
        staged.write({b"key": b"value"})
        engines.switch(staged)
    with closing(staged):
        assert engines.is_discarding
        reactor.advance(START_RETRY_SECONDS)
        until(lambda: not engines.is_discarding, "the old engine is removed")
        assert [path.name for path in tmp_path.glob("engine-*")] == ["engine-00000002"]


def test_an_engine_starts_its_threads_when_it_needs_them(tmp_path):
    before = set(threading.enumerate())
    with no_threads():
        engine = RocksEngine(f"{tmp_path}/engine")
    with closing(engine):
        engine.reclaim()
        until(lambda: not engine.is_reclaiming, "the files are compacted")
        engine.write({b"key": b"value"})
        started = {thread.name for thread in set(threading.enumerate()) - before}
        assert started == {"compactions", "writeback"}


def test_an_engine_closes_without_its_threads(tmp_path):
    with no_threads(), closing(RocksEngine(f"{tmp_path}/engine")) as engine:
        engine.write({b"key": b"value"})
    with closing(RocksEngine(engine.path)) as again:
        assert again.get(b"key") == b"value"


def test_a_step_of_the_backup_fails_like_its_storage_and_then_works(reactor, tmp_path):
    destination = open_destination(reactor, str(tmp_path))
    with no_threads(), pytest.raises(BackupFailed, match="no thread can be started"):
        reactor.result(destination.is_unchanged())
    assert reactor.result(destination.run(lambda: "done")) == "done"


def test_an_encryption_without_a_thread_leaves_no_pipe_open(monkeypatch):
    ends = os.pipe()
    monkeypatch.setattr(os, "pipe", lambda: ends)
    with no_threads(), pytest.raises(NoThread):
        next(written_by(lambda file: None))
    for end in ends:
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(end)


class Lines(list):
    """A destination of a log."""

    write = list.extend


def test_log_lines_wait_for_their_thread_while_the_reactor_runs():
    lines = Lines()
    queue = LogQueue(lines, str)
    queue.stop_waiting()
    with no_threads():
        queue.start()
        queue.write("first")
    assert not lines
    queue.write("second")
    until(lambda: len(lines) == 2, "both lines are written")
    assert lines == [b"first", b"second"]
    assert queue.close()


def test_the_lines_of_a_start_and_an_exit_are_written_without_a_thread():
    lines = Lines()
    queue = LogQueue(lines, str)
    with no_threads():
        queue.start()
        queue.write("start")
        assert lines == [b"start"]
        queue.stop_waiting()
        queue.write("exit")
        assert queue.close()
    assert lines == [b"start", b"exit"]


_USE_S3 = """
import os
from kvdb.core.backup.storage.destination import open_storage
from kvdb.core.backup.storage.interface import StorageError
from kvdb.server.backup_threads import open_destination

open_destination(None, "s3://bucket/prefix")
try:
    open_storage("s3://bucket/prefix", os.environ, ()).put("name", b"")
except StorageError as error:
    print(error)
"""


@pytest.mark.slow
def test_a_member_starts_although_the_threads_for_s3_are_refused():
    [port] = free_ports(1)
    environ = {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": KEY_ID,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "RUST_MIN_STACK": str(1 << 60),  # no system has room for such a thread
    }
    done = subprocess.run(
        [sys.executable, "-c", _USE_S3],
        env=environ,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=True,
    )
    assert "has refused the threads for S3" in done.stdout


_OPEN_A_STORE = """
import ctypes
from contextlib import closing
from kvdb.core.store.engine.rocks import RocksEngine

with closing(RocksEngine("own")):
    # From now on, each thread asks for a stack for which no system has room.
    libc, attributes = ctypes.CDLL(None), ctypes.create_string_buffer(1024)
    libc.pthread_attr_init(attributes)
    libc.pthread_attr_setstacksize(attributes, ctypes.c_size_t(1 << 60))
    assert libc.pthread_setattr_default_np(attributes) == 0
    with closing(RocksEngine("received")) as engine:
        engine.write({b"key": b"value"})
    with closing(RocksEngine("received")) as engine:
        print(engine.get(b"key"))
"""


@pytest.mark.slow
def test_a_second_store_opens_although_threads_are_refused(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", _OPEN_A_STORE],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert (done.returncode, done.stdout) == (0, "b'value'\n"), done.stderr
