"""
Lists the objects of one history of a continuous backup, and finds from their names what
can be restored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define, evolve, field, frozen

from kvdb.core.backup.branches import Fork, split
from kvdb.core.backup.link import chain_of
from kvdb.core.backup.names import (
    FULLS,
    NEWEST_MARKER,
    OLDEST_MARKER,
    SEGMENTS,
    Full,
    Segment,
    parse_name,
    segments_after,
)
from kvdb.core.backup.storage.interface import MissingObject, Storage

SORTED_NAMES: Final = 1000
"""How many names beyond the wanted ones must come in ascending order before a listing
is abandoned.  Some servers do not sort, and their listings are read to the end."""


@define(slots=True)
class Period:
    """
    A stretch of the log in which every state can be restored.  It begins with a full
    backup, and its segments continue that backup without a hole.

    @ivar last: the index of its last entry.
    @ivar revision: the last revision that the names of its objects show.
    @ivar missing: describes the missing object that ends the period.  It is empty if
        the period is the newest, or ends in a gap that a later full backup closes.
    @ivar forks: the places at which a copy of the cluster wrote other entries.
    """

    fulls: list[Full]
    last: int
    revision: int
    time_ms: int
    segments: list[Segment] = field(factory=list)
    missing: str = ""
    forks: list[Fork] = field(factory=list)

    @property
    def size(self) -> int:
        """The size of its objects, in bytes."""
        objects: list[Full | Segment] = [*self.fulls, *self.segments]
        return sum(one.size for one in objects)

    @property
    def end_ms(self) -> int:
        """
        The time of its last state.  Unlike `time_ms`, the latest time of any object,
        it ignores earlier objects whose clock was ahead.
        """
        objects: list[Full | Segment] = [*self.fulls, *self.segments]
        return max(one.time_ms for one in objects if one.last == self.last)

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
    @ivar newest: an object that was written at or shortly before the end, if known.
    @ivar left_out: the objects of the branches that are not followed.
    """

    storage: Storage
    fulls: Sequence[Full]
    oldest: Full | Segment | None
    newest: Full | Segment | None
    left_out: frozenset[Full | Segment] = frozenset()

    @classmethod
    def read(cls, storage: Storage, *, with_newest: bool = True) -> Catalog:
        """
        List the full backups in `storage`.

        @param with_newest: whether to read the marker of the newest object.  On some S3
            servers that fails while the marker is being replaced.
        """
        # A marker is written after the object that it names, so it is read first.
        oldest, newest = (
            read_marker(storage, OLDEST_MARKER),
            read_marker(storage, NEWEST_MARKER) if with_newest else None,
        )
        fulls = list_fulls(storage)
        kept = [one for one in fulls if oldest is None or one.last >= oldest.last]
        return cls(storage, kept or fulls, oldest, newest)

    def lost_oldest(self) -> str:
        """Return the name of the full backup that pruning kept, if it is missing."""
        oldest = self.oldest
        return "" if oldest is None or oldest in self.fulls else oldest.name

    def following(self, branch: str) -> Catalog:
        """
        Return the catalog without the rivals of `branch`.  This lists all objects.

        @raise BadBackup: there is no such branch.
        """
        chained = [one for one in self.fulls if not one.is_saved_by_hand]
        objects: list[Full | Segment] = [*chained, *self._segments(0, None)]
        others, _ = split(self.storage, objects, branch)
        fulls = [one for one in self.fulls if one not in others]
        return evolve(self, fulls=fulls, left_out=frozenset(others))

    def newest_base(self) -> Full | None:
        """Return the newest full backup that segments can continue, if there is one."""
        return next((one for one in self.fulls[::-1] if not one.is_saved_by_hand), None)

    def periods(
        self, since: Full | None = None, until: Full | None = None
    ) -> list[Period]:
        """
        Return the restorable periods, oldest first.  At a fork they follow the longer
        branch.

        @param since, until: the full backups at which to start and to end.  Other
            segments are not listed, so the cost does not depend on the retention.
        """
        fulls = [
            one
            for one in self.fulls
            if (since is None or one >= since) and (until is None or one <= until)
        ]
        if not fulls:
            return []
        objects: list[Full | Segment] = [f for f in fulls if not f.is_saved_by_hand]
        objects += self._segments(fulls[0].last, None if until is None else until.last)
        others, forks = split(self.storage, objects)
        chains: dict[str, list[Full | Segment]] = {}
        for one in objects:
            if one not in others:
                chains.setdefault(chain_of(one.link), []).append(one)
        periods = [period for chain in chains.values() for period in _join(chain)]
        for full in fulls:
            if full.is_saved_by_hand or (full in others and not periods):
                _add_lone_full(periods, full)
        periods.sort(key=lambda one: one.fulls[0])
        for fork in forks:
            later = (one for one in periods if one.last >= fork.index)
            next(later, periods[-1]).forks.append(fork)
        end, newest = periods[-1], self.newest
        if until is not None or newest in others or newest in self.left_out:
            return periods
        if newest is not None and newest.last > end.last and not end.missing:
            end.missing = newest.name
            if isinstance(newest, Segment) and newest.first > end.last + 1:
                end.missing = _describe_hole(end.last + 1, newest.last)
        return periods

    def _segments(self, after: int, until: int | None) -> list[Segment]:
        # A chain whose first full backup was never completed has left useless segments.
        chains = {chain_of(one.link) for one in self.fulls}
        return [
            one
            for one in list_segments(self.storage, after, until)
            if chain_of(one.link) in chains and one not in self.left_out
        ]


def _join(objects: list[Full | Segment]) -> list[Period]:
    """Join the objects of one branch of one chain into periods."""
    # Sort by the index that must be reached before an object is of use.
    objects.sort(
        key=lambda one: (one.last, 0) if isinstance(one, Full) else (one.first - 1, 1)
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
    return periods


def _add_lone_full(periods: list[Period], full: Full) -> None:
    """Add a full backup that no segment continues to its period, or as a new one."""
    for period in periods:
        if period.fulls[0].last <= full.last <= period.last:
            period.add(full)
            period.fulls[1:] = sorted(period.fulls[1:])
            return
    periods.append(Period([full], full.last, full.revision, full.time_ms))


def list_fulls(storage: Storage) -> list[Full]:
    """Return all full backups in `storage`, oldest first."""
    found = (parse_name(*one) for one in storage.list(FULLS))
    return sorted(one for one in found if isinstance(one, Full))


def list_segments(
    storage: Storage, after: int, until: int | None = None
) -> list[Segment]:
    """Return the segments with entries after `after`, up to `until`, in order."""
    found = []
    previous, is_sorted, beyond = "", True, 0
    for name, size in storage.list(SEGMENTS, segments_after(after)):
        previous, is_sorted = name, is_sorted and name > previous
        if not isinstance(one := parse_name(name, size), Segment):
            continue
        if until is None or one.first <= until:
            found.append(one)
        elif is_sorted and (beyond := beyond + 1) >= SORTED_NAMES:
            break
    return sorted(found, key=lambda one: (one.last, one.first))


def _describe_hole(first: int, last: int) -> str:
    return f"the object with the entries {first} to {last} ({SEGMENTS}/*-from{first}-*)"


def read_marker(storage: Storage, name: str) -> Full | Segment | None:
    """Return the object that a marker names; None if it is absent or damaged."""
    try:
        return parse_name(storage.get(name).decode(errors="replace").strip())
    except MissingObject:
        return None
