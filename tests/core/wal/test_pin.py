"""A log and a store whose directories lose their paths while they are open."""

import os
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from kvdb.core.backup.member_notes import NoteFiles
from kvdb.core.raft.messages import HardState
from kvdb.core.store.commands import Put
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.wal import pin
from kvdb.core.wal.filesystem import DirectoryInUse, replace_file
from kvdb.core.wal.instance import InstanceFile
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.moves import Move, MovesFile
from kvdb.tools.offline.files import real_filesystem
from tests.support.entries import entry


def open_log(files, data):
    return WriteAheadLog.open(files, f"{data}/log", Clock(), segment_bytes=8 << 10)


def create(data, value):
    files = real_filesystem()
    open_log(files, data).close()
    with closing(RocksEngines(files, f"{data}/store").open()) as engine:
        engine.write({b"k": value})
    return data


def value_in(store):
    with closing(RocksEngines(real_filesystem(), str(store)).open()) as engine:
        return engine.get(b"k")


def contents(directory):
    return {
        str(path.relative_to(directory)): path.is_file() and path.read_bytes()
        for path in directory.rglob("*")
    }


def held_below(directory):
    """The paths at or below `directory` of which this process has a descriptor."""
    found = []
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            found.append(link.readlink())
    return [path for path in found if path.is_relative_to(directory)]


def swap(one, other):
    one.rename(f"{one}.swapped")
    other.rename(one)
    os.rename(f"{one}.swapped", other)


@pytest.fixture
def data(tmp_path):
    return create(tmp_path / "data", b"own")


@pytest.fixture
def other(tmp_path):
    return create(tmp_path / "other", b"other")


@pytest.mark.parametrize("part", ["", "log", "store"])
@pytest.mark.parametrize("is_link", [False, True])
def test_all_writes_reach_the_directory_that_was_opened(
    tmp_path, data, other, part, is_link
):
    ours, theirs = data / part, other / part
    if is_link:
        for name, path in (("ours", ours), ("theirs", theirs)):
            path.symlink_to(path.rename(tmp_path / name))
    before = contents(theirs)
    files = real_filesystem()
    log, engines = open_log(files, data), RocksEngines(files, f"{data}/store")
    engine = engines.open()
    assert not (log.missing_file() or engines.missing_file())

    swap(ours, theirs)
    assert (log.missing_file() or engines.missing_file()) == f"{data}/{part or 'log'}"
    for index in range(1, 21):  # several segments
        log.append([entry(index, Put(b"k", bytes(3000)))], HardState(1, 1, index))
        log.sync()
    log.compact(15)
    log.sync()
    MovesFile(files, log.directory).write({1: Move(("old",), "new")})
    NoteFiles(files, log.directory).note_backed_up("url")
    InstanceFile(files, engines.directory).write(7)
    engine.write({b"k": b"flushed"})
    engine.flush()
    engines.open_scratch().close()
    engines.discard(engines.stage())
    staged = engines.stage()
    staged.write({b"k": b"installed"})
    engines.switch(staged)
    InstanceFile(files, engines.directory).write(8)
    staged.close()
    log.close()
    assert held_below(tmp_path) == []

    swap(ours, theirs)
    assert contents(theirs) == before
    assert sorted(os.listdir(data / "store")) == [
        *("CURRENT", "INSTANCE", "engine-00000002")
    ]
    assert value_in(data / "store") == b"installed"
    with closing(open_log(files, data)) as log:
        assert log.first_index() > 1 and log.last_index() == 20
    assert NoteFiles(files, f"{data}/log").has_backed_up("url")


def test_a_database_is_followed_out_of_its_store(data, other):
    name = "store/engine-00000001"
    before = contents(other)
    engines = RocksEngines(real_filesystem(), f"{data}/store")
    with closing(engines.open()) as engine:
        swap(data / name, other / name)
        assert engines.missing_file() == f"{data}/{name}"
        engine.write({b"k": b"new"})
    swap(data / name, other / name)
    assert contents(other) == before and value_in(data / "store") == b"new"


def test_after_closing_the_path_leads_to_the_new_directory(data, other):
    files = real_filesystem()
    with (
        closing(open_log(files, data)),
        closing(RocksEngines(files, f"{data}/store").open()),
    ):
        notes = NoteFiles(files, f"{data}/log")
        swap(data, other)
    notes.note_backed_up("url")  # too late, from the thread of a backup
    assert not (data / "log/BACKED_UP").exists()
    replace_file(files, f"{data}/log/note", b"")
    assert (data / "log/note").exists()
    with closing(RocksEngines(files, f"{data}/store").open()) as engine:
        assert engine.get(b"k") == b"other"


def test_a_failed_opening_keeps_no_descriptor(data):
    files = real_filesystem()
    log = open_log(real_filesystem(), data)
    with closing(log), pytest.raises(DirectoryInUse) as in_use:
        open_log(files, data)
    next(data.glob("store/*/MANIFEST-*")).unlink()
    with pytest.raises(EngineError) as damaged:
        RocksEngines(files, f"{data}/store").open()
    assert held_below(data) == []
    assert f"{data}/log" in str(in_use.value)
    assert f"{data}/store/engine-00000001/MANIFEST-" in str(damaged.value)
    assert "/proc/" not in str(damaged.value)


def test_errors_of_the_system_name_the_real_paths(data):
    files = real_filesystem()
    with closing(open_log(files, data)), pytest.raises(FileNotFoundError) as raised:
        files.rename(f"{data}/log/old", f"{data}/log/new")
    assert str(raised.value).endswith(f"'{data}/log/old' -> '{data}/log/new'")


def test_a_database_cannot_be_opened_twice(data):
    first = RocksEngines(real_filesystem(), f"{data}/store").open()
    with closing(first), pytest.raises(EngineError, match="lock"):
        RocksEngines(real_filesystem(), f"{data}/store").open()


@pytest.mark.parametrize("reader", ["open_view", "open_lookup"])
def test_a_reader_that_outlives_its_engine_keeps_the_descriptor(data, reader):
    engine = RocksEngines(real_filesystem(), f"{data}/store").open()
    outliving = getattr(engine, reader)()
    engine.close()
    (route,) = (
        one.route
        for one in pin._open.values()
        if os.path.samestat(one.status, os.stat(engine.path))
    )
    assert os.path.samefile(route, engine.path)
    outliving.close()
    assert held_below(data) == []


def test_new_permissions_are_no_move_but_a_closed_directory_in_its_place_is(
    data, other, monkeypatch
):
    pinned, stat = pin.Pin.open(f"{data}/log"), os.stat

    def barred(path, **named):  # the tests may run as root, whom nothing bars
        if str(path).startswith(f"{data}/"):
            raise PermissionError
        return stat(path, **named)

    monkeypatch.setattr(os, "stat", barred)
    assert not pinned.is_moved()
    swap(data, other)
    assert pinned.is_moved()


WITHOUT_PROC = """
import os, sys
from kvdb.tools.offline.files import real_filesystem
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.wal import pin
from kvdb.core.wal.instance import InstanceFile

pin._DESCRIPTORS = "/no/proc"
data, other, aside = sys.argv[1:]
files = real_filesystem()
engines = RocksEngines(files, f"{data}/store")
engine = engines.open()
engine.write({b"k": b"flushed"})
engine.flush()
engine.write({b"k": b"in memory"})
os.rename(data, aside)
os.rename(other, data)
assert engines.missing_file()
try:
    InstanceFile(files, f"{data}/store").write(1)
except FileNotFoundError:
    engine.begin_flush()
    assert not engine.flushed()
    engine.close()
else:
    sys.exit("it has written")
"""


@pytest.mark.slow
def test_without_proc_nothing_is_written_after_a_move(tmp_path, data, other):
    before, aside = contents(other), tmp_path / "aside"
    # In a process of its own, whose exit must not close the database either.
    subprocess.run([sys.executable, "-c", WITHOUT_PROC, data, other, aside], check=True)
    assert contents(data) == before
    assert value_in(aside / "store") == b"flushed"
