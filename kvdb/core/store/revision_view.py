"""
A point-in-time view of the changes of one revision.

Watches send a large revision at the pace of their clients.  The view keeps its events
and records readable even if the revision is compacted in the meantime.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import cast

from attrs import define, field

from kvdb.core.store.codecs.record_codec import Event, decode_record
from kvdb.core.store.commands import Record
from kvdb.core.store.engine.base import Engine, Lookup, Pair, View
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.errors import CompactedRevision
from kvdb.core.store.history import History, history_key
from kvdb.core.store.layout import RECORD_PREFIX


@define(slots=True, eq=False)
class _ViewReads:
    """The reading methods of an `Engine`, served by a `View` and a `Lookup`."""

    view: View
    lookup: Lookup

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        return self.view.scan(low, high)

    def get(self, key: bytes) -> bytes | None:
        return self.lookup.get(key)


@define(slots=True, eq=False)
class RevisionView:
    """
    The events of `revision` and their records, as `engine` has them when the view is
    created.  The caller must close the view.
    """

    _engine: Engine
    revision: int
    _reads: _ViewReads = field(init=False)
    _batch: WriteBatch = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._reads = _ViewReads(self._engine.open_view(), self._engine.open_lookup())
        self._batch = WriteBatch(cast(Engine, self._reads))

    def part(self, number: int) -> Sequence[Event]:
        """
        The events of the revision's part `number`, counted from 0.

        @raise CompactedRevision: the part was swept before the view was opened.
        """
        parts = History().event_parts(self._batch, self.revision - 1, first_part=number)
        for revision, events, found, _ in parts:
            if (revision, found) == (self.revision, number):
                return events
            break
        raise CompactedRevision(f"revision {self.revision} has been compacted")

    def written(self, key: bytes) -> Record:
        """The record of `key`, which the revision has put."""
        get = self._reads.get
        data = get(history_key(key, self.revision)) or get(RECORD_PREFIX + key)
        assert data, f"no record of revision {self.revision}"
        return decode_record(data)

    def replaced(self, event: Event) -> Record | None:
        """The record that a key had before `event`; None if the key did not exist."""
        return History().replaced(self._batch, event)

    def close(self) -> None:
        """Let the engine delete the files that it has kept for this view."""
        self._reads.view.close()
        self._reads.lookup.close()
