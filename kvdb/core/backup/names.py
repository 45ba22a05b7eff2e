"""
The names of the objects of a continuous backup.

A name says what its object holds, so a listing shows what can be restored.  It begins
with the object's last log index, so a listing can start at any index.
"""

from __future__ import annotations

import re
from typing import Final

from attrs import field, frozen

from kvdb.core.backup.link import SAVED_CHAIN, chain_of

OWNER: Final = "kvdb-backup.json"
"""The object with the version of the layout, and the cluster that owns the place."""

NEWEST_MARKER: Final = "newest"
"""The object that names a recent object, so that the loss of the end is noticed."""

OLDEST_MARKER: Final = "oldest"
"""The object that names the oldest full backup that pruning has kept."""

RECIPIENTS: Final = "recipients"
"""The object that shows a change of the public keys (`kvdb.core.backup.recipients`)."""

CLAIMS: Final = "claims"
FULLS: Final = "full"
SEGMENTS: Final = "log"
HISTORIES: Final = "histories"

HISTORY_NAME: Final = r"[0-9a-f]{16}(?:-[0-9a-f]{4})?"
"""Matches the name of a history, which begins with the id of its cluster."""

_LINK: Final = "-([0-9a-f]{32})"
_FULL: Final = re.compile(
    rf"{FULLS}/(\d{{20}})-r(0|[1-9]\d*)-t(\d{{1,15}})(?:{_LINK})?\.kvdb"
)
_SEGMENT: Final = re.compile(
    rf"{SEGMENTS}/(\d{{20}})-from([1-9]\d*)-r(0|[1-9]\d*)-t(\d{{1,15}})"
    rf"(?:{_LINK}{_LINK})?\.seg"
)


@frozen(slots=True, order=True)
class Full:
    """
    A full backup: the store after the entry `last`, taken at `time_ms`.

    @ivar link: the link at that entry (`kvdb.core.backup.link`).
    """

    last: int
    revision: int
    time_ms: int
    size: int = field(default=0, eq=False)
    link: str = ""

    @property
    def name(self) -> str:
        """The name of the object."""
        link = self.link and f"-{self.link}"
        return f"{FULLS}/{self.last:020}-r{self.revision}-t{self.time_ms}{link}.kvdb"

    @property
    def is_saved_by_hand(self) -> bool:
        """Whether no segment continues it, because its link is unknown."""
        return chain_of(self.link) == SAVED_CHAIN


@frozen(slots=True, order=True)
class Segment:
    """
    The log entries from `first` to `last`.

    @ivar revision: the store's revision after the last entry; 0 if unknown.
    @ivar time_ms: the latest time of its entries, but not later than its upload.
    @ivar parent, link: the links before and after its entries
        (`kvdb.core.backup.link`).
    """

    last: int
    first: int
    revision: int
    time_ms: int
    size: int = field(default=0, eq=False)
    parent: str = ""
    link: str = ""

    @property
    def name(self) -> str:
        """The name of the object."""
        links = self.link and f"-{self.parent}-{self.link}"
        return (
            f"{SEGMENTS}/{self.last:020}-from{self.first}-r{self.revision}"
            f"-t{self.time_ms}{links}.seg"
        )


def parse_name(name: str, size: int = 0) -> Full | Segment | None:
    """Return what the object `name` holds; None if kvdb writes no such name."""
    if found := _SEGMENT.fullmatch(name):
        last, first, revision, time_ms = map(int, found.groups()[:4])
        parent, link = found[5] or "", found[6] or ""
        if first <= last and parent[:8] == link[:8]:
            return Segment(last, first, revision, time_ms, size, parent, link)
    if found := _FULL.fullmatch(name):
        last, revision, time_ms = map(int, found.groups()[:3])
        return Full(last, revision, time_ms, size, found[4] or "")
    return None


def segments_after(index: int) -> str:
    """Return a name that sorts just before the segments that end after `index`."""
    return f"{SEGMENTS}/{index + 1:020}"


def split_selector(url: str) -> tuple[str, str]:
    """Split `URL#HISTORY` or `URL#HISTORY.BRANCH`; the second part may be empty."""
    found = re.fullmatch(rf"(.+)#({HISTORY_NAME}(?:\.[0-9a-f]{{12}})?)", url, re.DOTALL)
    return (found[1], found[2]) if found else (url, "")
