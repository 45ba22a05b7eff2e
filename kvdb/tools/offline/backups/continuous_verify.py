"""
Checks a continuous backup: reads every object, replays every segment, and compares the
result with each later full backup.
"""

from __future__ import annotations

from contextlib import closing

from attrs import define, field

from kvdb.core.backup.catalog import Catalog, Period
from kvdb.core.backup.names import Full, Segment
from kvdb.core.raft.messages import Entry
from kvdb.core.store.engine.base import Engines
from kvdb.core.store.pair_kinds import RECORDS
from kvdb.tools.offline.backups.archive import ContentDigest
from kvdb.tools.offline.backups.point_in_time import in_order
from kvdb.tools.offline.backups.replay import BadObject, ObjectReader, Replay
from kvdb.tools.offline.recover import in_batches


@define(slots=True)
class Verdict:
    """
    The result of checking a continuous backup.

    @ivar restorable: the first and last revision of each stretch that was replayed.
    @ivar problems: a sentence for each object that is missing or damaged.
    """

    restorable: list[tuple[int, int]] = field(factory=list)
    problems: list[str] = field(factory=list)


def verify_periods(
    catalog: Catalog, periods: list[Period], reader: ObjectReader, engines: Engines
) -> Verdict:
    """
    Check `periods`, using the empty `engines` for the replay.

    @raise StorageError: the storage cannot be read.
    """
    verdict = Verdict()
    if lost := catalog.lost_oldest():
        verdict.problems.append(f"{lost} is missing")
    with closing(Replay(engines, reader)) as replay:
        for period in periods:
            _PeriodCheck(reader, replay, verdict, list(period.fulls)).run(period)
    return verdict


@define(slots=True, eq=False)
class _PeriodCheck:
    """
    Replays one period.  After a damaged object it resumes at the next full backup.

    @ivar _fulls: the full backups that were not checked yet, oldest first.
    @ivar _index: the last entry that was replayed; None before a full backup is loaded.
    """

    _reader: ObjectReader
    _replay: Replay
    _verdict: Verdict
    _fulls: list[Full]
    _index: int | None = None

    def run(self, period: Period) -> None:
        segments = in_order(period)
        self._reader.expect(segments)
        self._check_fulls(period.fulls[0].last)
        for segment in segments:
            self._check_fulls(segment.first - 1)
            self._check_segment(segment)
        self._check_fulls(period.last)
        if period.missing:
            self._report(f"{period.missing} is missing")

    def _check_segment(self, segment: Segment) -> None:
        try:
            entries = self._reader.read_segment(segment)
        except BadObject as error:
            self._report(str(error))
            return
        restorable = self._verdict.restorable
        before = restorable[-1:]
        while self._fulls and (last := self._fulls[0].last) <= segment.last:
            self._apply(entries[: last + 1 - segment.first])
            self._check_fulls(last)
        self._apply(entries)
        if self._index is not None and (problem := self._replay.mismatch(segment)):
            self._verdict.problems.append(problem)
            self._index = None
            # Unless a full backup has begun a new stretch, this segment is not in it.
            if before and before[0][0] == restorable[-1][0]:
                restorable[-1] = before[0]

    def _apply(self, entries: list[Entry]) -> None:
        if entries and self._index is not None and entries[0].index <= self._index + 1:
            self._replay.apply(entries)
            store, restorable = self._replay.store, self._verdict.restorable
            self._index = store.applied_index
            restorable[-1] = restorable[-1][0], store.revision

    def _check_fulls(self, until: int) -> None:
        """Check the full backups up to the index `until`."""
        while self._fulls and self._fulls[0].last <= until:
            full = self._fulls.pop(0)
            try:
                if full.last == self._index:
                    if self._reader.read_full(full, None).digest == self._digest():
                        continue
                    self._verdict.problems.append(
                        f"{full.name} has other keys than the segments before it yield"
                    )
                self._replay.load(full)
            except BadObject as error:
                self._verdict.problems.append(str(error))
            else:
                self._index = full.last
                self._verdict.restorable.append((full.revision, full.revision))

    def _digest(self) -> str:
        digest = ContentDigest()
        for pairs in in_batches(RECORDS.scan(self._replay.store.engine)):
            digest.add(pairs)
        return digest.text()

    def _report(self, problem: str) -> None:
        if self._index is not None:
            revision = self._replay.store.revision
            problem += (
                f"; the last revision that can be restored before it is {revision}"
            )
        self._verdict.problems.append(problem)
