"""The log and its file-system interface, with real files."""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.raft.messages import HardState
from kvdb.core.wal.filesystem import (
    DirectoryInUse,
    DiskFull,
    RealFileSystem,
    SyncFailed,
    hold_lock,
)
from kvdb.core.wal.journal import SMALL_BYTES
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.core.wal.sync_thread import (
    FIRST_PAUSE_SECONDS,
    LONGEST_PAUSE_SECONDS,
    QUICK_SECONDS,
    OneThread,
)
from tests.core.wal.disk import AtOnce, content, make_entries
from tests.support.processes import PATIENCE
from tests.support.timeouts import timed


class Later:
    """Runs syncs on demand."""

    def __init__(self) -> None:
        self.asked: list[tuple[Callable[[], None], Deferred[None]]] = []

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self.asked.append((work, done))
        return done

    def work(self) -> None:
        work, done = self.asked.pop(0)
        work()
        done.callback(None)


def fails_with(number: int) -> Callable[..., Any]:
    """A failing system call."""

    def call(*args: object) -> Any:
        raise OSError(number, os.strerror(number))

    return call


class RealFileTests(SynchronousTestCase):
    """Files, directories and their errors."""

    def setUp(self) -> None:
        self.filesystem = RealFileSystem(AtOnce())
        self.directory = self.mktemp() + "/a/b"
        self.filesystem.make_directory(self.directory)
        self.path = f"{self.directory}/file"

    def test_read_and_write(self) -> None:
        file = self.filesystem.open(self.path)
        file.write(3, b"hello")
        self.assertEqual(file.read(0, 100), b"\0\0\0hello")
        self.assertEqual(file.read(4, 2), b"el")
        file.allocate(20)
        self.assertEqual(file.size(), 20)
        self.assertEqual(file.read(0, 100), b"\0\0\0hello" + bytes(12))
        file.truncate(5)
        self.assertEqual(file.read(0, 100), b"\0\0\0he")
        file.sync()
        self.successResultOf(file.sync_later())
        file.close()

    def test_names(self) -> None:
        self.filesystem.open(self.path).close()
        self.assertTrue(self.filesystem.exists(self.path))
        self.filesystem.rename(self.path, self.path + "2")
        self.filesystem.open(self.directory + "/a").close()
        self.filesystem.sync_directory(self.directory)
        self.assertEqual(self.filesystem.list(self.directory), ["a", "file2"])
        self.filesystem.remove(self.path + "2")
        self.assertFalse(self.filesystem.exists(self.path + "2"))

    def test_asynchronous_allocation_and_directory_sync(self) -> None:
        later = Later()
        filesystem = RealFileSystem(later)
        file = filesystem.open(self.path)
        allocated = file.allocate_later(100)
        synced = filesystem.sync_directory_later(self.directory)
        self.assertEqual(file.size(), 0)
        later.work()
        self.successResultOf(allocated)
        self.assertEqual(file.size(), 100)
        later.work()
        self.successResultOf(synced)
        file.close()

    def test_directories_are_created_with_their_parents(self) -> None:
        synced: list[str] = []
        self.patch(
            RealFileSystem, "sync_directory", lambda self, path: synced.append(path)
        )
        top = self.mktemp()
        self.filesystem.make_directory(f"{top}/one/two")
        self.filesystem.make_directory(f"{top}/one/two")
        self.assertEqual(synced[-2:], [top, f"{top}/one"])

    def test_files_are_private(self) -> None:
        self.filesystem.open(self.path).close()
        for path, mode in ((self.path, 0o600), (self.directory, 0o700)):
            self.assertEqual(stat.S_IMODE(Path(path).stat().st_mode), mode)

    def test_short_writes_are_continued(self) -> None:
        real = os.pwrite
        self.patch(os, "pwrite", lambda fd, data, at: real(fd, data[:3], at))
        file = self.filesystem.open(self.path)
        file.write(1, b"0123456789")
        self.assertEqual(file.read(1, 20), b"0123456789")
        file.close()

    def test_every_call_reports_a_full_disk(self) -> None:
        file = self.filesystem.open(self.path)
        self.addCleanup(file.close)
        calls: list[tuple[str, Callable[[], object]]] = [
            ("pwrite", lambda: file.write(0, b"x")),
            ("posix_fallocate", lambda: file.allocate(10)),
            ("open", lambda: self.filesystem.open(self.path)),
            ("replace", lambda: self.filesystem.rename(self.path + "0", self.path)),
        ]
        for name, call in calls:
            for number in (errno.ENOSPC, errno.EDQUOT):
                patch = self.patch(os, name, fails_with(number))
                self.assertRaisesRegex(DiskFull, f"no space.*{self.path}", call)
                patch.restore()
            patch = self.patch(os, name, fails_with(errno.EIO))
            self.assertRaises(OSError, call)
            patch.restore()

    def test_a_failed_sync_names_file_and_remedy(self) -> None:
        file = self.filesystem.open(self.path)
        patch = self.patch(os, "fdatasync", fails_with(errno.EIO))
        self.assertRaisesRegex(SyncFailed, f"{self.path}.*Check the disk", file.sync)
        self.failureResultOf(file.sync_later(), SyncFailed)
        patch.restore()
        file.close()
        patch = self.patch(os, "fsync", fails_with(errno.EIO))
        with self.assertRaisesRegex(SyncFailed, self.directory):
            self.filesystem.sync_directory(self.directory)
        patch.restore()

    def test_a_closed_file_finishes_its_syncs(self) -> None:
        later = Later()
        file = RealFileSystem(later).open(self.path)
        fd = file._fd
        first, second = file.sync_later(), file.sync_later()
        file.close()
        later.work()
        os.fstat(fd)
        later.work()
        self.assertRaises(OSError, os.fstat, fd)
        self.successResultOf(first)
        self.successResultOf(second)

    def test_locks_are_exclusive(self) -> None:
        path = f"{self.directory}/lock"
        lock = self.filesystem.lock(path)
        with self.assertRaisesRegex(DirectoryInUse, f"{self.directory} is in use"):
            hold_lock(path)
        lock.release()
        hold_lock(path).release()


class RealLogTests(SynchronousTestCase):
    """The log as used by a member."""

    def test_write_and_reopen(self) -> None:
        filesystem = RealFileSystem(AtOnce())
        directory = self.mktemp()

        def open_log() -> WriteAheadLog:
            return WriteAheadLog.open(filesystem, directory, Clock(), 8 << 10, 1000)

        log = open_log()
        log.set_identity(WalIdentity(1, 2, 3))
        for index in range(1, 200):
            log.append(make_entries(index, index + 1, size=200), HardState(1, 1, index))
            self.successResultOf(log.sync())
        self.assertRaises(DirectoryInUse, open_log)
        log.compact(50)
        self.assertEqual(content(log), make_entries(51, 200, size=200))
        log.close()
        log = open_log()
        self.assertEqual(log.identity, WalIdentity(1, 2, 3))
        self.assertEqual(log.hard_state, HardState(1, 1, 199))
        first = log.first_index()
        self.assertEqual(content(log), make_entries(first, 200, size=200))
        log.reset(300, 2, HardState(2, 0, 300))
        log.close()
        self.assertEqual(open_log().last_index(), 300)


@timed
async def test_syncs_run_in_a_thread(tmp_path: Path) -> None:
    thread = OneThread(reactor)
    filesystem = RealFileSystem(thread)
    log = WriteAheadLog.open(filesystem, f"{tmp_path}/log", reactor)
    syncs = []
    for index in range(1, 30):
        log.append(make_entries(index, index + 1, size=SMALL_BYTES), None)
        syncs.append(log.sync())
    assert not any(done.called for done in syncs)
    await gatherResults(syncs)
    assert log.pending_sync_seconds() == 0.0
    log.close()
    log = WriteAheadLog.open(filesystem, f"{tmp_path}/log", reactor)
    assert content(log) == make_entries(1, 30, size=SMALL_BYTES)
    log.close()
    thread.stop()


class Disk:
    """A disk whose syncs are quick, or hang until their caller has gone on."""

    def __init__(self, monkeypatch):
        self.back = SimpleQueue()
        self.clock = Clock()
        self.clock.callFromThread = lambda *call: self.back.put(call)
        self.thread = OneThread(self.clock)
        self.wait_for = partial(
            monkeypatch.setattr, "kvdb.core.wal.sync_thread.QUICK_SECONDS"
        )
        self.wait_for(PATIENCE)

    def sync(self, *, may_wait=True):
        """Whether it was done before `run` returned."""
        return self.thread.run(lambda: None, may_wait=may_wait).called

    def hang(self):
        self.wait_for(QUICK_SECONDS)
        gone_on = threading.Event()
        done = self.thread.run(gone_on.wait, may_wait=True)
        assert not done.called
        gone_on.set()
        self.finish()
        assert done.called
        self.wait_for(PATIENCE)

    def finish(self):
        """Wait for the thread."""
        while self.thread._queued:
            call, value = self.back.get(timeout=PATIENCE)
            call(value)


def test_only_quick_syncs_are_waited_for(monkeypatch):
    disk = Disk(monkeypatch)
    assert not disk.sync(may_wait=False)
    assert not disk.sync(), "earlier work is not finished"
    disk.finish()
    assert disk.sync()
    pause = FIRST_PAUSE_SECONDS
    for _ in range(15):
        disk.hang()
        disk.clock.advance(pause - 0.01)
        assert not disk.sync()
        disk.finish()
        disk.clock.advance(0.02)
        pause = min(2 * pause, LONGEST_PAUSE_SECONDS)
    assert disk.sync()
    disk.hang()
    disk.clock.advance(FIRST_PAUSE_SECONDS)
    assert disk.sync(), "it was quick again"
    disk.thread.stop()


def test_failures_of_quick_syncs(monkeypatch):
    def work():
        raise SyncFailed("now")

    failed, thread = [], Disk(monkeypatch).thread
    thread.run(work, may_wait=True).addErrback(failed.append)
    thread.stop()
    assert failed[0].check(SyncFailed)


@timed
async def test_the_thread_works_in_order_and_reports_errors() -> None:
    thread = OneThread(reactor)
    begun: list[tuple[int, bool]] = []

    def work(number: int) -> None:
        begun.append((number, threading.current_thread().name == "sync"))
        if number == 3:
            raise SyncFailed("the third")

    done = [thread.run(lambda number=number: work(number)) for number in range(5)]  # type: ignore[misc]
    failed: list[str] = []
    done[3].addErrback(lambda failure: failed.append(str(failure.value)))
    await gatherResults(done)
    thread.stop()
    thread.stop()
    assert begun == [(number, True) for number in range(5)]
    assert failed == ["the third"]
