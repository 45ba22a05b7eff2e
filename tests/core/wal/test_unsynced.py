"""
Data directories that may have lost acknowledged writes in a power loss are refused.
"""

from __future__ import annotations

import random

import pytest
from twisted.internet.task import Clock

from kvdb.core.wal.unsynced import PowerWasLost, UnsyncedMarker
from simulation.filesystem import SimulatedFileSystem


def disk() -> SimulatedFileSystem:
    filesystem = SimulatedFileSystem(Clock(), random.Random(1))
    filesystem.make_directory("/data/log")
    filesystem.sync_directory("/data/log")
    return filesystem


def test_a_mark_of_this_boot_is_accepted() -> None:
    mark = UnsyncedMarker(disk(), "/data/log", "this boot")
    mark.check()
    mark.begin()
    mark.check()


def test_a_mark_of_another_boot_refuses_the_directory() -> None:
    filesystem = disk()
    UnsyncedMarker(filesystem, "/data/log", "that boot").begin()
    filesystem.crash()
    with pytest.raises(PowerWasLost, match=r"/data/log/unsynced.*member replace"):
        UnsyncedMarker(filesystem, "/data/log", "this boot").check()


def test_a_failed_mark_refuses_the_directory_in_any_boot() -> None:
    filesystem = disk()
    mark = UnsyncedMarker(filesystem, "/data/log", "this boot")
    mark.begin()
    filesystem.space = 0
    filesystem.sync_fails = True
    mark.invalidate()
    with pytest.raises(PowerWasLost, match="its disk failed"):
        mark.check()
    filesystem.crash()
    with pytest.raises(PowerWasLost, match="its disk failed"):
        UnsyncedMarker(filesystem, "/data/log", "the next boot").check()


def test_without_early_acknowledgements_there_is_no_mark() -> None:
    mark = UnsyncedMarker(disk(), "/data/log", "this boot")
    mark.invalidate()
    mark.check()


def test_after_a_sync_any_boot_is_accepted() -> None:
    filesystem = disk()
    mark = UnsyncedMarker(filesystem, "/data/log", "that boot")
    mark.begin()
    mark.end()
    filesystem.crash()
    UnsyncedMarker(filesystem, "/data/log", "this boot").check()
    mark.end()
