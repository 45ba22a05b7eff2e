"""What RocksDB does beside the writes: flushes, compactions, its own log."""

import os
from collections import deque
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvdb.core.store.engine import compactions, rocks
from kvdb.core.store.engine.base import FULL_BACKLOG
from kvdb.core.store.engine.rocks import RocksEngine, RocksEngines
from kvdb.core.wal.filesystem import RealFileSystem
from kvdb.core.wal.sync_thread import OneThread
from tests.support.processes import until


@pytest.fixture
def engine(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks, "WRITE_BUFFER_BYTES", 1 << 20)
    monkeypatch.setattr(rocks, "INFO_LOG_BYTES", 16 << 10)
    with closing(RocksEngine(f"{tmp_path}/engine")) as opened:
        yield opened


def write(engine, count):
    for number in range(count):
        engine.write({b"%d" % number: os.urandom(100_000)})


def size_of(engine):
    return sum(file["size"] for file in engine._db.live_files())


def test_buffers_that_wait_hold_up_neither_writes_nor_an_earlier_flush(engine):
    write(engine, 1)
    engine.begin_flush()
    until(engine.flushed, "it is flushed")
    assert size_of(engine) > 100_000
    assert engine.backlog == 0
    threads = rocks.Env()
    threads.set_high_priority_background_threads(0)  # as with a disk that hangs
    threads.set_low_priority_background_threads(0)
    try:
        write(engine, 100)
        assert engine.flushed()
        assert engine.backlog >= FULL_BACKLOG
        engine.begin_flush()
        assert not engine.flushed()
    finally:
        threads.set_high_priority_background_threads(1)
        threads.set_low_priority_background_threads(1)
    until(lambda: engine.flushed() and engine.backlog == 0, "it catches up")


def test_its_own_log_is_bounded(engine):
    for _ in range(15):
        engine.write({b"k": b"v"})
        engine.flush()
    assert len(list(Path(engine.path).glob("LOG*"))) == 2, "one was ended, and is kept"


def test_space_is_reclaimed_once_what_is_left_fits(engine, monkeypatch):
    write(engine, 50)
    engine.flush()
    disk = SimpleNamespace(free=2 << 20)
    monkeypatch.setattr(compactions.shutil, "disk_usage", lambda _: disk)
    until(lambda: engine._compactions.is_paused, "compactions are paused")
    assert compactions.may_be_cramped(engine.path)
    assert not engine._compactions._live_records_fit(disk.free)
    engine.write({b"%d" % number: None for number in range(1, 50)})
    engine.reclaim()
    until(lambda: size_of(engine) < 200_000, "the space is free")
    until(lambda: not engine._compactions.is_paused, "they go on")
    assert len(engine.get(b"0")) == 100_000


def with_free_space(monkeypatch, size):
    disk = SimpleNamespace(free=size)
    monkeypatch.setattr(compactions.shutil, "disk_usage", lambda _: disk)


@pytest.mark.slow
@pytest.mark.parametrize("is_closed", [True, False])
def test_no_files_are_rewritten_into_the_reserve_while_a_view_holds_them(
    engine, monkeypatch, is_closed
):
    """
    Rewriting the store's files waits while a backup holds them, if it would spend the
    reserve of disk space.
    """
    write(engine, 9)
    engine.flush()
    with_free_space(monkeypatch, compactions.WRITING_BYTES + (3 << 19))
    view = engine.open_view()
    until(lambda: engine._compactions.is_paused, "compactions are paused")
    engine.write({b"0": None})
    engine.reclaim()
    until(lambda: engine.is_reclaim_deferred, "the request waits")
    assert engine.is_reclaiming
    assert engine.held_bytes == 0
    if is_closed:
        view.close()
    else:
        del view
    until(lambda: not engine.is_reclaiming, "the request is served")
    assert size_of(engine) < 850_000


def test_short_views_that_overlap_do_not_postpone_a_reclaim_for_ever(
    engine, monkeypatch
):
    write(engine, 9)
    engine.flush()
    with_free_space(monkeypatch, compactions.WRITING_BYTES + (3 << 19))
    work = engine._compactions
    work._stopping.set()  # the test takes the place of the thread
    work._thread.join()
    work._stopping.clear()
    clock = SimpleNamespace(now=0)
    monkeypatch.setattr(
        compactions, "time", SimpleNamespace(monotonic=lambda: clock.now)
    )
    views = deque(maxlen=3)

    def is_served_within(seconds):
        engine.reclaim()
        for _ in range(seconds):
            clock.now += 1
            views.append(engine.open_view())
            work._held_bytes()
            held = work._held_bytes()
            work._serve_request(work._pause_if_short_of_space(held), held)
            if not engine.is_reclaiming:
                return True
        return False

    with closing(engine.open_view()):
        assert not is_served_within(30), "a long view still postpones it"
    assert is_served_within(1)
    assert not is_served_within(8)
    assert is_served_within(4)
    views.clear()


def test_files_are_rewritten_beside_a_view_if_little_is_left(engine, monkeypatch):
    write(engine, 9)
    engine.flush()
    with_free_space(monkeypatch, compactions.WRITING_BYTES + (3 << 19))
    with closing(engine.open_view()):
        until(lambda: engine._compactions.is_paused, "compactions are paused")
        engine.write({b"%d" % number: None for number in range(1, 9)})
        engine.reclaim()
        until(lambda: not engine.is_reclaiming, "the request is served")
        assert size_of(engine) < 200_000
        assert engine.held_bytes > 900_000


@pytest.mark.parametrize("opens_view", [False, True])
def test_a_view_that_is_opened_during_a_reclaim_ends_it(
    engine, monkeypatch, opens_view
):
    for name in b"abc":
        engine.write({bytes([name]): os.urandom(100_000)})
        engine.flush()
    work = engine._compactions
    work._stopping.set()  # the test takes the place of the thread
    work._thread.join()
    work._stopping.clear()
    monkeypatch.setattr(compactions, "STEP_BYTES", 1000)
    with_free_space(monkeypatch, compactions.WRITING_BYTES // 2)
    assert work._step_keys() == [b"b", b"c"]
    views = [engine.open_view()] if opens_view else []
    work._held_bytes()
    work._compact_all()
    assert work.is_requested == bool(views)


def test_the_threads_that_writes_wait_for_have_the_usual_priority(engine):
    for _ in range(2):
        write(engine, 1)
        engine.flush()
    engine._compactions._compact_all()
    priorities = set()
    for name in Path("/proc/self/task").glob("*/comm"):
        with suppress(OSError):  # the thread has ended
            if name.read_text().startswith("rocksdb"):
                priorities.add(os.getpriority(os.PRIO_PROCESS, int(name.parent.name)))
    assert priorities == {os.getpriority(os.PRIO_PROCESS, 0)}


def test_an_engine_counts_as_being_discarded_until_it_is_removed(tmp_path):
    waiting = []
    filesystem = RealFileSystem(OneThread(None))
    engines = RocksEngines(filesystem, str(tmp_path), waiting.append)
    with closing(engines.open()):
        engines.discard(engines.stage())
        assert engines.is_discarding
        waiting.pop()()
        assert not engines.is_discarding


def test_a_reclaim_removes_the_tombstones_of_a_lone_file(engine):
    engine.write({b"%05d" % number: None for number in range(5000)})
    engine._compactions._compact_all()
    assert size_of(engine) == 0


def test_closing_ends_a_reclaim_and_loses_nothing(tmp_path):
    engine = RocksEngine(f"{tmp_path}/engine")
    write(engine, 100)
    engine.reclaim()
    until(lambda: not engine._compactions.is_requested, "it has begun")
    engine.close()
    with closing(RocksEngine(engine.path)) as again:
        assert len(list(again.scan(b"", b"\xff"))) == 100
