"""
Connects a member to the storage of its continuous backup, whose calls block.

Rules:

* Each call runs in a thread of its own, so storage that hangs delays nothing else.  The
  caller bounds their number (`kvdb.node.backup.shipper`).
* The threads are daemons: the process exits without waiting for them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from threading import Thread
from typing import Any, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread
from twisted.python.failure import Failure

from kvdb.backup.owner import Owner
from kvdb.backup.storage.destination import open_storage
from kvdb.backup.storage.interface import StorageError
from kvdb.backup.writer import Writer
from kvdb.node.backup.destination import BackupFailed, ChainEnd
from kvdb.raft.messages import Entry
from kvdb.server.preflight import StartupError

T = TypeVar("T")


@frozen(slots=True)
class ThreadedDestination:
    """Implements `BackupDestination` by calling a `Writer` in threads."""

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
        )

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
        done: Deferred[T] = Deferred()

        def run() -> None:
            try:
                result = work()
            except StorageError as error:
                self._reactor.callFromThread(done.errback, BackupFailed(str(error)))
            except BaseException:  # a panic in a library's Rust code is no Exception
                self._reactor.callFromThread(done.errback, Failure())
            else:
                self._reactor.callFromThread(done.callback, result)

        Thread(target=run, name="backup", daemon=True).start()
        return done


def open_destination(
    reactor: Any, url: str, recipients: Sequence[str] = ()
) -> ThreadedDestination | None:
    """
    Return the destination at `url` without contacting it; None if `url` is empty.

    @param recipients: the public keys to which the backup is encrypted, if any.
    @raise StartupError: an AWS variable in the process's environment is invalid.
    """
    if not url:
        return None
    try:
        return ThreadedDestination(
            reactor, Writer(open_storage(url, os.environ, recipients))
        )
    except StorageError as error:
        raise StartupError(f"--backup-url: {error}") from None
