"""Implements `BackupDestination` on a `Place`, however its blocking calls are run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvdb.core.backup.owner import Owner
from kvdb.core.backup.place import Claimant, Place
from kvdb.core.backup.retention import Retention
from kvdb.core.backup.storage.interface import StorageError
from kvdb.core.node.backup.destination import BackupFailed, ChainEnd, Claimed
from kvdb.core.raft.messages import Entry
from kvdb.core.threads import NoThread

T = TypeVar("T")

CHECK_SECONDS: Final = 60.0
"""The seconds between two checks for another writer, and two records of the backup's
end, on storage that charges for each request."""


@frozen(slots=True)
class PlaceDestination:
    """
    Implements `BackupDestination`.  By default it calls `place` at once, which suits
    storage in memory.

    @ivar run: runs a blocking function, for example in a thread.
    @ivar in_reactor: calls a function in the reactor, from where `run` runs.
    """

    place: Place
    check_seconds: float = CHECK_SECONDS
    run: Callable[[Callable[[], Any]], Deferred[Any]] = maybeDeferred
    in_reactor: Callable[[Callable[[], Any]], Any] = lambda work: work()

    def claim(
        self, cluster_id: int, instances: frozenset[int], claimant: Claimant
    ) -> Deferred[Claimed]:
        def work() -> Claimed:
            claim = self.place.claim(Owner(cluster_id, instances), claimant)
            found, end = claim.position, None
            if found is not None:
                entry = None if found.link else self.place.writer.entry_at(found.index)
                end = ChainEnd(
                    index=found.index,
                    revision=found.revision,
                    time_ms=found.time_ms,
                    full_index=found.full_index,
                    full_time_ms=found.full_time_ms,
                    needs_full=found.needs_full,
                    last_entry=entry,
                    link=found.link,
                    is_forked=found.is_forked,
                )
            return Claimed(
                end=end,
                history=claim.history,
                is_certain=claim.is_certain,
                notice=claim.notice,
                recipients_index=claim.recipients_index,
            )

        return self._call(work)

    def is_unchanged(self) -> Deferred[bool]:
        return self._call(self.place.is_unchanged)

    def record_end(self) -> Deferred[None]:
        return self._call(self.place.writer.record_end)

    def put_segment(
        self, entries: Sequence[Entry], revision: int | None, now_ms: int, parent: str
    ) -> Deferred[str]:
        put = self.place.writer.put_segment
        return self._call(partial(put, entries, revision, now_ms, parent))

    def put_full(
        self, read_piece: Callable[[], bytes | None], link: str
    ) -> Deferred[None]:
        # The storage asks for one piece at a time, which is the back pressure.
        pieces = iter(partial(self.in_reactor, read_piece), None)
        return self._call(partial(self.place.put_full, pieces, link))

    def prune(self, before_ms: int, retention: Retention) -> Deferred[int]:
        return self._call(partial(self.place.prune, before_ms, retention))

    def _call(self, work: Callable[[], T]) -> Deferred[T]:
        return self.run(work).addErrback(as_backup_failure)


def as_backup_failure(failure: Failure) -> Any:
    """An errback that turns a `StorageError` or `NoThread` into `BackupFailed`."""
    failure.trap(StorageError, NoThread)
    raise BackupFailed(str(failure.value))
