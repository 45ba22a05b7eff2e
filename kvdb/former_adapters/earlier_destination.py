"""Lets a shipper use a destination that implements the interface of release 0.3.0."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, cast

from attrs import frozen
from twisted.internet.defer import Deferred, fail, succeed

from kvdb.backup.place import Claimant
from kvdb.backup.retention import Retention
from kvdb.node.backup import shipper
from kvdb.node.backup.destination import BackupDestination, BackupFailed, Claimed
from kvdb.raft.messages import Entry


class BackupShipper(shipper.BackupShipper):
    """The shipper of release 0.3.0, which takes the destinations of that release."""

    def __init__(self, *args: Any, **keywords: Any) -> None:
        super().__init__(*args, **keywords)
        self.destination = as_current_destination(self.destination)


def as_current_destination(destination: object) -> BackupDestination:
    """Return `destination`, in an adapter if it has the methods of release 0.3.0."""
    if hasattr(destination, "record_end"):
        return cast("BackupDestination", destination)
    return _EarlierDestination(destination)


@frozen(slots=True)
class _EarlierDestination:
    """Implements `BackupDestination` with one history of layout 1, without links."""

    _inner: Any
    check_seconds: float = 0.0

    def claim(
        self, cluster_id: int, instances: frozenset[int], claimant: Claimant
    ) -> Deferred[Claimed]:
        if claimant.foreign:
            return fail(
                BackupFailed(
                    "the backup holds changes that this cluster lacks, as after its"
                    " data was replaced by an older copy: restore from it, or use a new"
                    " one"
                )
            )
        found: Deferred[Any] = self._inner.claim(cluster_id, instances)
        return found.addCallback(lambda end: Claimed(end=end))

    def is_unchanged(self) -> Deferred[bool]:
        return succeed(True)  # such a destination checks that with each segment

    def record_end(self) -> Deferred[None]:
        return succeed(None)

    def put_segment(
        self, entries: Sequence[Entry], revision: int | None, now_ms: int, parent: str
    ) -> Deferred[str]:
        stored: Deferred[None] = self._inner.put_segment(entries, revision, now_ms)
        return stored.addCallback(lambda _: "")

    def put_full(
        self, read_piece: Callable[[], bytes | None], link: str
    ) -> Deferred[None]:
        return cast("Deferred[None]", self._inner.put_full(read_piece))

    def prune(self, before_ms: int, retention: Retention) -> Deferred[int]:
        return cast("Deferred[int]", self._inner.prune(before_ms))
