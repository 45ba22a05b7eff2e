"""The destination of release 0.3.0, which writes a continuous backup of layout 1."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread

from kvdb.backup.owner import Owner
from kvdb.backup.writer import Writer
from kvdb.node.backup.destination import ChainEnd
from kvdb.node.backup.place_destination import as_backup_failure
from kvdb.raft.messages import Entry
from kvdb.server.backup_threads import run_in_thread

T = TypeVar("T")


@frozen(slots=True)
class ThreadedDestination:
    """Calls a `Writer` in threads."""

    _reactor: Any
    _writer: Writer

    def claim(
        self, cluster_id: int, instances: frozenset[int]
    ) -> Deferred[ChainEnd | None]:
        def work() -> ChainEnd | None:
            self._writer.claim(Owner(cluster_id, instances))
            found = self._writer.position()
            if found is None:
                return None
            return ChainEnd(
                index=found.index,
                revision=found.revision,
                time_ms=found.time_ms,
                full_index=found.full_index,
                full_time_ms=found.full_time_ms,
                needs_full=found.needs_full,
                last_entry=self._writer.entry_at(found.index),
            )

        return self._in_thread(work)

    def put_segment(
        self, entries: Sequence[Entry], revision: int | None, now_ms: int
    ) -> Deferred[None]:
        return self._in_thread(
            partial(self._writer.put_segment, entries, revision, now_ms)
        ).addCallback(lambda _: None)

    def put_full(self, read_piece: Callable[[], bytes | None]) -> Deferred[None]:
        def work() -> None:
            # The thread asks for one piece at a time, which is the back pressure.
            read = partial(blockingCallFromThread, self._reactor, read_piece)
            self._writer.put_full(iter(read, None))

        return self._in_thread(work)

    def prune(self, before_ms: int) -> Deferred[int]:
        def work() -> int:
            self._writer.prune(before_ms)
            return self._writer.gaps()

        return self._in_thread(work)

    def _in_thread(self, work: Callable[[], T]) -> Deferred[T]:
        return run_in_thread(self._reactor, work).addErrback(as_backup_failure)
