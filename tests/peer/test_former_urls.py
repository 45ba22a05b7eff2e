"""Where members were before their URLs changed."""

from random import Random

from twisted.internet.task import Clock

from kvdb.peer.former_urls import FormerURLs
from kvdb.simulation.filesystem import SimulatedFileSystem
from kvdb.wal.moves import FORMER_URLS, MovesFile


def test_the_url_that_worked_is_kept_until_the_new_one_has():
    disk = SimulatedFileSystem(Clock(), Random(1))
    file = MovesFile(disk, "/log", FORMER_URLS)
    former = FormerURLs(file)
    former.changed({2: "a", 3: "x"}, {2: "mistyped", 3: "y"})
    former.changed({2: "mistyped", 3: "y"}, {2: "b"})
    disk.crash()
    former = FormerURLs(file)
    former.changed({}, {2: "b"})
    assert (former.of(2), former.of(3)) == (("a",), ())
    former.reached(2)
    assert (former.of(2), disk.list("/log")) == ((), [])
