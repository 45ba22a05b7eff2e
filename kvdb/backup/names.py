"""
The names of the objects of a continuous backup.

A name says what its object holds, so a listing shows what can be restored.  It begins
with the object's last log index, so a listing can start at any index.
"""

from __future__ import annotations

import re
from typing import Final

from attrs import field, frozen

OWNER: Final = "kvdb-backup.json"
"""The object with the version of the layout, and the cluster that owns the place."""

NEWEST_MARKER: Final = "newest"
"""The object that names the last object written, so that its loss is noticed."""

OLDEST_MARKER: Final = "oldest"
"""The object that names the oldest full backup that pruning has kept."""

CLAIMS: Final = "claims"
FULLS: Final = "full"
SEGMENTS: Final = "log"

_FULL: Final = re.compile(rf"{FULLS}/(\d{{20}})-r(0|[1-9]\d*)-t(\d{{1,15}})\.kvdb")
_SEGMENT: Final = re.compile(
    rf"{SEGMENTS}/(\d{{20}})-from([1-9]\d*)-r(0|[1-9]\d*)-t(\d{{1,15}})\.seg"
)


@frozen(slots=True, order=True)
class Full:
    """A full backup: the store after the entry `last`, taken at `time_ms`."""

    last: int
    revision: int
    time_ms: int
    size: int = field(default=0, eq=False)

    @property
    def name(self) -> str:
        """The name of the object."""
        return f"{FULLS}/{self.last:020}-r{self.revision}-t{self.time_ms}.kvdb"


@frozen(slots=True, order=True)
class Segment:
    """
    The log entries from `first` to `last`.

    @ivar revision: the store's revision after the last entry; 0 if unknown.
    @ivar time_ms: the latest time of its entries, but not later than its upload.
    """

    last: int
    first: int
    revision: int
    time_ms: int
    size: int = field(default=0, eq=False)

    @property
    def name(self) -> str:
        """The name of the object."""
        return (
            f"{SEGMENTS}/{self.last:020}-from{self.first}-r{self.revision}"
            f"-t{self.time_ms}.seg"
        )


def parse_name(name: str, size: int = 0) -> Full | Segment | None:
    """Return what the object `name` holds; None if kvdb writes no such name."""
    if found := _SEGMENT.fullmatch(name):
        last, first, revision, time_ms = map(int, found.groups())
        return Segment(last, first, revision, time_ms, size)
    if found := _FULL.fullmatch(name):
        last, revision, time_ms = map(int, found.groups())
        return Full(last, revision, time_ms, size)
    return None


def segments_after(index: int) -> str:
    """Return a name that sorts just before the segments that end after `index`."""
    return f"{SEGMENTS}/{index + 1:020}"
