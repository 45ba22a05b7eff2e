"""
Lists the objects of a continuous backup, and finds from their names what can be
restored.  No full backup or segment is read.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, field, frozen

from kvdb.backup.names import (
    FULLS,
    NEWEST_MARKER,
    OLDEST_MARKER,
    SEGMENTS,
    Full,
    Segment,
    parse_name,
    segments_after,
)
from kvdb.backup.storage.interface import MissingObject, Storage


@define(slots=True)
class Period:
    """
    A stretch of the log in which every state can be restored.  It begins with a full
    backup, and its segments continue that backup without a hole.

    @ivar last: the index of its last entry.
    @ivar revision: the last revision that the names of its objects show.
    @ivar missing: describes the missing object that ends the period.  It is empty if
        the period is the newest, or ends in a gap that a later full backup closes.
    """

    fulls: list[Full]
    last: int
    revision: int
    time_ms: int
    segments: list[Segment] = field(factory=list)
    missing: str = ""

    @property
    def size(self) -> int:
        """The size of its objects, in bytes."""
        objects: list[Full | Segment] = [*self.fulls, *self.segments]
        return sum(one.size for one in objects)

    def add(self, one: Full | Segment) -> None:
        """Extend the period by an object that overlaps or continues it."""
        if isinstance(one, Full):
            self.fulls.append(one)
        else:
            self.segments.append(one)
        self.last = max(self.last, one.last)
        self.revision = max(self.revision, one.revision)
        self.time_ms = max(self.time_ms, one.time_ms)


@frozen(slots=True)
class Catalog:
    """
    The full backups in a storage, and access to its segments.

    @ivar fulls: the full backups that are not pruned, oldest first.
    @ivar oldest: the oldest full backup that pruning has kept, if it has ever run.
    @ivar newest: the object that was written last, if that is known.
    """

    storage: Storage
    fulls: Sequence[Full]
    oldest: Full | Segment | None
    newest: Full | Segment | None

    @classmethod
    def read(cls, storage: Storage, *, with_newest: bool = True) -> Catalog:
        """
        List the full backups in `storage`.

        @param with_newest: whether to read the marker of the newest object.  On some S3
            servers that fails while the marker is being replaced.
        """
        # A marker is written after the object that it names, so it is read first.
        oldest, newest = (
            _marker(storage, OLDEST_MARKER),
            _marker(storage, NEWEST_MARKER) if with_newest else None,
        )
        fulls = list_fulls(storage)
        kept = [one for one in fulls if oldest is None or one.last >= oldest.last]
        return cls(storage, kept or fulls, oldest, newest)

    def lost_oldest(self) -> str:
        """Return the name of the full backup that pruning kept, if it is missing."""
        oldest = self.oldest
        return "" if oldest is None or oldest in self.fulls else oldest.name

    def periods(self, since: Full | None = None) -> list[Period]:
        """
        Return the restorable periods, oldest first.

        @param since: the full backup at which to start.  Earlier segments are not
            listed, so the cost does not depend on the retention.
        """
        fulls = [one for one in self.fulls if since is None or one >= since]
        if not fulls:
            return []
        objects: list[Full | Segment] = [*fulls]
        objects += list_segments(self.storage, fulls[0].last)
        # Sort by the index that must be reached before an object is of use.
        objects.sort(
            key=lambda one: (
                (one.last, 0) if isinstance(one, Full) else (one.first - 1, 1)
            )
        )
        periods: list[Period] = []
        waiting: list[Segment] = []  # not connected yet; a full backup may do that
        for one in objects:
            period = periods[-1] if periods else None
            if isinstance(one, Segment):
                if period is not None and one.first <= period.last + 1:
                    period.add(one)
                    continue
                if period is not None and not period.missing:
                    period.missing = _describe_hole(period.last + 1, one.first - 1)
                waiting.append(one)
            elif period is not None and one.last <= period.last:
                period.add(one)
            else:
                periods.append(Period([one], one.last, one.revision, one.time_ms))
                for segment in waiting:
                    if segment.last > one.last:
                        periods[-1].add(segment)
                waiting = []
        end, newest = periods[-1], self.newest
        if newest is not None and newest.last > end.last and not end.missing:
            end.missing = newest.name
            if isinstance(newest, Segment) and newest.first > end.last + 1:
                end.missing = _describe_hole(end.last + 1, newest.last)
        return periods


def list_fulls(storage: Storage) -> list[Full]:
    """Return all full backups in `storage`, oldest first."""
    found = (parse_name(*one) for one in storage.list(FULLS))
    return sorted(one for one in found if isinstance(one, Full))


def list_segments(storage: Storage, after: int) -> list[Segment]:
    """Return the segments that end after the index `after`, oldest first."""
    found = (parse_name(*one) for one in storage.list(SEGMENTS, segments_after(after)))
    return sorted(one for one in found if isinstance(one, Segment))


def _describe_hole(first: int, last: int) -> str:
    return f"the object with the entries {first} to {last} ({SEGMENTS}/*-from{first}-*)"


def _marker(storage: Storage, name: str) -> Full | Segment | None:
    """Return the object that a marker names; None if it is absent or damaged."""
    try:
        return parse_name(storage.get(name).decode(errors="replace").strip())
    except MissingObject:
        return None
