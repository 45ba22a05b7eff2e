"""
Finds and rebuilds the state that a continuous backup has at a revision or a time.

Rules:

* the state at a revision is the last one with that revision, so it includes the changes
  of users, roles and leases up to the next write;
* the state at a time ends before the first entry that was proposed later, and a
  time that the recorded times leave ambiguous is refused (`time_choice`);
* a restore follows one history, and one branch of it; if it is unclear which, it is
  refused;
* if the requested state cannot be reached, nothing else is restored in its place.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Final

from attrs import frozen

from kvdb.common.recorded_times import exact_utc
from kvdb.core.backup.branches import Fork
from kvdb.core.backup.catalog import Catalog, Period
from kvdb.core.backup.file_format import HEADER_BYTES, BadBackup, decode_header
from kvdb.core.backup.histories import History, choose_history, selector
from kvdb.core.backup.names import Full, Segment
from kvdb.core.backup.owner import read_owner
from kvdb.core.backup.storage.interface import MissingKey, Storage
from kvdb.core.store.engine.base import Engines
from kvdb.core.store.store import Store
from kvdb.tools.offline.backups.fetch_ahead import Start, in_thread
from kvdb.tools.offline.backups.replay import BadObject, ObjectReader, Replay
from kvdb.tools.offline.backups.saved_fallback import load_saved
from kvdb.tools.offline.backups.time_choice import index_at
from kvdb.tools.offline.directory import Progress

CLOCK_SKEW_MS: Final = 300_000
"""
How long before a requested time a full backup must have been taken to be trusted to
contain no later write.  After that backup, the time of each entry is looked at.
"""


@frozen(slots=True)
class Rebuilt:
    """
    The requested state.

    @ivar warnings: damage that the restore was able to work around.
    @ivar backup_end_ms: the time at which the backup ends, if the newest state or a
        later time was requested.
    @ivar history: the name of the history; empty if the backup has layout 1.
    @ivar other_histories: the names of the place's other histories.
    """

    replay: Replay
    warnings: Sequence[str]
    backup_end_ms: int | None
    history: str = ""
    other_histories: Sequence[str] = ()

    @property
    def store(self) -> Store:
        """The store with that state."""
        return self.replay.store


def describe_history(history: str, others: Sequence[str]) -> str:
    """Tell the user which history was chosen, if there were `others`."""
    return (
        f"using the history {history}; the backup also has {', '.join(others)}, which"
        " you can choose as URL#HISTORY"
    )


def describe_end(end_ms: int, revision: int, time_ms: int | None) -> str:
    """Tell the user that a backup ends at `end_ms`, before any wanted `time_ms`."""
    text = f"the backup ends at {exact_utc(end_ms)}"
    if time_ms is not None:
        text = f"WARNING: {text}, before {exact_utc(time_ms)}"
    return (
        f"{text}, with revision {revision}: if the cluster had later writes, they are"
        " missing"
    )


def describe_fork(place: Storage, history: History, fork: Fork) -> str:
    """Tell the user of `fork`, and how to choose one of its branches."""
    choices = " or ".join(
        f"{selector(place, history.name, name)} (up to revision {revision})"
        for name, revision in fork.branches
    )
    return (
        "two copies of the cluster, such as a machine and its clone, have written"
        f" different changes to this history.  To follow one, use the URL {choices}"
    )


def open_catalog(storage: Storage, branch: str = "") -> tuple[Catalog, int]:
    """
    List the full backups of the history in `storage`, and return them with the id of
    their cluster.

    @param branch: the branch to follow at forks.
    @raise BadBackup: there is no full backup.
    """
    owner = read_owner(storage)
    catalog = Catalog.read(storage)
    if not catalog.fulls:
        if lost := catalog.oldest or catalog.newest:
            what = lost.name if isinstance(lost, Full) else "the full backup"
            raise BadBackup(
                f"{storage.url}: {what} is missing: nothing can be restored"
            )
        raise BadBackup(f"{storage.url} holds no continuous backup")
    if branch:
        catalog = catalog.following(branch)
    if owner is not None:
        return catalog, owner.cluster_id
    start = next(storage.stream(catalog.fulls[-1].name), b"")
    header = decode_header(start[:HEADER_BYTES])
    return catalog, header.cluster_id


@contextmanager
def rebuilt(
    storage: Storage,
    engines: Engines,
    progress: Progress,
    revision: int | None = None,
    time_ms: int | None = None,
    start: Start = in_thread,
    time_of_day: Callable[[], float] = time.time,
    own: str = "",
) -> Iterator[Rebuilt]:
    """
    Rebuild, in the empty `engines`, the state at `revision` or at `time_ms`, or else
    the newest state.

    @param start: starts the download of a segment ahead of its use.
    @param time_of_day: returns the current time, in seconds since 1970.
    @param own: the history to prefer; see `kvdb.core.backup.histories.choose_history`.
    @raise BadBackup: that state cannot be restored; the message says what can.
    @raise StorageError: the storage cannot be read.
    """
    assert revision is None or time_ms is None, "both a revision and a time"
    place = storage
    history, branch, others = choose_history(place, revision, time_ms, own)
    storage = history.storage
    catalog, cluster_id = open_catalog(storage, branch)
    reader = ObjectReader(storage, cluster_id, progress, start)
    now_ms = int(time_of_day() * 1000)
    index = None if time_ms is None else _index_at(catalog, reader, time_ms, now_ms)
    bases = [
        full
        for full in catalog.fulls
        if (revision is None or full.revision <= revision)
        and (index is None or full.last <= index)
    ]
    if not bases:
        raise BadBackup(
            f"{storage.url}: the oldest revision that can be restored is"
            f" {catalog.fulls[0].revision}"
        )
    with closing(Replay(engines, reader)) as replay:
        damage: list[str] = []
        until = next(
            (f for f in catalog.fulls if f > bases[-1] and not f.is_saved_by_hand), None
        )
        bases = _usable(catalog, bases, until)
        try:
            periods = catalog.periods(
                _load_newest(replay, bases, damage, storage.url), until
            )
            is_reached = _advance(replay, reader, periods[0], revision, index, damage)
            store = replay.store
            for fork in (fork for one in periods for fork in one.forks):
                is_before = (revision or index) and store.applied_index <= fork.index
                if not is_before and (revision is None or revision > fork.revision):
                    choice = describe_fork(place, history, fork)
                    raise BadBackup(f"{storage.url}: {choice}")
            if revision is not None:
                is_reached |= store.revision == revision
            elif index is not None:
                is_reached = store.applied_index == index
            else:
                is_reached = store.applied_index == periods[-1].last
                is_reached &= not periods[-1].missing
            if not is_reached:
                raise BadBackup(f"{storage.url}: {_why_not(store, periods, damage)}")
        except (BadBackup, MissingKey) as failure:
            periods = catalog.periods(until=until)
            damage = [load_saved(replay, catalog, periods, revision, index, failure)]
            store = replay.store
        warnings = [f"{text}, but this restore did not need it" for text in damage]
        end_ms = periods[-1].end_ms
        is_at_end = until is None and store.applied_index == periods[-1].last
        wants_end = revision is None and (
            time_ms is None or (is_at_end and time_ms > end_ms)
        )
        yield Rebuilt(
            replay, warnings, end_ms if wants_end else None, history.name, others
        )


def in_order(period: Period) -> list[Segment]:
    """Return the segments of `period` in the order in which they are applied."""
    return sorted(period.segments, key=lambda one: (one.first, one.last))


def _usable(catalog: Catalog, fulls: list[Full], until: Full | None) -> list[Full]:
    """
    Leave out the full backups that were saved by hand within a period.  They may come
    from a copy of the cluster, so no segment is applied to them.
    """
    chained = [one for one in fulls if not one.is_saved_by_hand]
    if not chained:
        return fulls
    if fulls[-1] == chained[-1]:
        return chained
    end = catalog.periods(chained[-1], until)[0].last
    return chained + [one for one in fulls if one.last > end]


def _load_newest(
    replay: Replay, fulls: Sequence[Full], damage: list[str], url: str
) -> Full:
    """Load the newest of `fulls` that is intact, and add the others to `damage`."""
    for full in reversed(fulls):
        try:
            replay.load(full)
        except BadObject as error:
            damage.append(str(error))
        else:
            return full
    raise BadBackup(
        f"{url}: {'; '.join(damage)}.  There is no earlier full backup to start from"
    )


def _advance(
    replay: Replay,
    reader: ObjectReader,
    period: Period,
    revision: int | None,
    index: int | None,
    damage: list[str],
) -> bool:
    """
    Apply the segments of `period` up to `revision` or `index`, or as far as possible.

    @return: whether a command was found that leads beyond `revision`.
    @raise BadBackup: a segment does not lead to the revision that it names.
    """
    segments = in_order(period)
    reader.expect(segments)
    for segment in segments:
        applied = replay.store.applied_index
        if segment.first > applied + 1 or applied == index:
            break
        if segment.last <= applied:
            continue
        try:
            entries = reader.read_segment(segment)
        except BadObject as error:
            damage.append(str(error))  # an overlapping segment may stand in for it
            continue
        if index is not None:
            entries = entries[: index + 1 - segment.first]
        before = replay.store.revision
        if revision is None or 0 < segment.revision <= revision:
            replay.apply(entries)
        elif replay.apply_up_to(entries, revision):
            return True
        if problem := replay.mismatch(segment):
            raise BadBackup(
                f"{reader.storage.url}: {problem}.  The last revision that can be"
                f" restored before that is {before}: pass --revision {before}"
            )
    return False


def _why_not(store: Store, periods: Sequence[Period], damage: Sequence[str]) -> str:
    """Explain why the replay of the first of `periods` has ended at `store`."""
    reasons = list(damage)
    if store.applied_index == periods[0].last:
        if periods[0].missing:
            reasons.append(f"{periods[0].missing} is missing")
        elif len(periods) > 1 and not damage:
            reasons.append(
                f"the backup has a gap before revision {periods[1].fulls[0].revision}"
            )
    if not reasons:
        return f"the newest revision in the backup is {store.revision}"
    return (
        f"{'; '.join(reasons)}.  The last revision that can be restored before that is"
        f" {store.revision}: pass --revision {store.revision}"
    )


def _in_time_order(fulls: Sequence[Full], now_ms: int) -> Iterator[Full]:
    """Yield the full backups whose times are neither in the future nor out of order."""
    highest = 0
    for full in fulls:
        if highest <= full.time_ms <= now_ms:
            highest = full.time_ms
            yield full


def _index_at(catalog: Catalog, reader: ObjectReader, time_ms: int, now_ms: int) -> int:
    """Return the index of the last entry of the state at `time_ms`."""
    early = [one for one in catalog.fulls if one.time_ms <= time_ms - CLOCK_SKEW_MS]
    # Some may only seem early, if they were taken while a clock was behind.  That shows
    # as a time that is out of order, except perhaps in the newest.
    ordered = [f for f in _in_time_order(catalog.fulls, now_ms) if f in early]
    start = ordered[-2] if len(ordered) > 1 else catalog.fulls[0]
    late = [f for f in catalog.fulls if f.time_ms > time_ms + CLOCK_SKEW_MS]
    late = [one for one in late if one > start]

    def is_relevant(one: Full | Segment) -> bool:
        if one.last <= start.last:
            return isinstance(one, Full) and one.last == start.last
        # Any number of full backups may only seem late, until a clock is corrected.
        # But no correction leads to a time before that of the trusted start.
        is_far = len(late) > 1 and one.last > late[1].last
        return not (is_far and one.time_ms < start.time_ms <= time_ms)

    url, periods = catalog.storage.url, catalog.periods()
    return index_at(url, periods, reader.read_segment, time_ms, now_ms, is_relevant)
