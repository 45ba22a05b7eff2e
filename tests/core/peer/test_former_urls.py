"""Where members were before their URLs changed."""

from random import Random
from unittest import mock

from twisted.internet.task import Clock, deferLater

from kvdb.common import portable
from kvdb.core.peer.former_urls import FormerURLs
from kvdb.core.wal.filesystem import RealFileSystem, SyncFailed
from kvdb.core.wal.moves import FORMER_URLS, MovesFile
from simulation.filesystem import SimulatedFileSystem


def test_the_url_that_worked_is_kept_until_the_new_one_has():
    clock = Clock()
    disk = SimulatedFileSystem(clock, Random(1))
    file = MovesFile(disk, "/log", FORMER_URLS)
    former = FormerURLs(file)
    former.changed({2: "a", 3: "x"}, {2: "mistyped", 3: "y"})
    former.changed({2: "mistyped", 3: "y"}, {2: "b"})
    clock.pump([1] * 4)
    disk.crash()
    former = FormerURLs(file)
    former.changed({}, {2: "b"})
    assert (former.of(2), former.of(3)) == (("a",), ())
    former.reached(2)
    assert (former.of(2), disk.list("/log")) == ((), [])


def test_a_change_is_in_the_file_at_once_and_synced_outside_the_reactor(tmp_path):
    clock, failures = Clock(), []
    thread = mock.Mock(run=lambda work, may_wait=False: deferLater(clock, 1, work))
    file = MovesFile(RealFileSystem(thread), str(tmp_path), FORMER_URLS)
    former = FormerURLs(file, failures.append)
    sync = mock.Mock(side_effect=OSError)
    with mock.patch.multiple(portable, sync_data=sync, sync_file=sync):
        former.changed({2: "a"}, {2: "b"})
        assert FormerURLs(file).of(2) == ("a",)
        former.reached(2)
        sync.assert_not_called()
        clock.advance(1)
    assert [one.type for one in failures] == [SyncFailed, SyncFailed]


def test_a_full_disk_keeps_the_url_in_memory():
    disk, failures = SimulatedFileSystem(Clock(), Random(1), space=0), []
    former = FormerURLs(MovesFile(disk, "/log", FORMER_URLS), failures.append)
    former.changed({2: "a"}, {2: "b"})
    assert (former.of(2), failures) == (("a",), [])
