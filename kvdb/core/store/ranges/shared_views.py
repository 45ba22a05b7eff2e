"""
The engine views through which ranges are read, and how reads share them.

An engine view keeps files that the engine could otherwise delete, so a member may have
only a few hundred, while thousands of reads can be in flight.  A view contains the
history too, so it serves a read at any revision that had not been swept when the view
was opened.  Reads therefore share views, and during a burst the newest view is reopened
for each new revision instead of adding another one.

Rule: opening a view never fails, because a transaction does so after its commit.  The
limit applies only to a read that goes on at the pace of its client (`hold`).
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from attrs import define, field

from kvdb.core.store.engine.base import Engine, Pair, View
from kvdb.core.store.errors import Unavailable
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

MAX_HELD_VIEWS: Final = 256
"""
The maximum number of point-in-time views of the storage engine that slow clients of
range reads may keep open.  Each view keeps the engine from deleting old files.  A view
that several readers share counts once.
"""

REOPENED_FROM: Final = 32
"""
The number of open point-in-time views of the storage engine at which range reads stop
opening one for each new revision.  The newest view is then moved forward to the new
revision instead.  That has a cost: its earlier readers must then look up their revision
in the history of keys.
"""

Scan = Generator[Pair, None, None]


@define(slots=True, eq=False, repr=False)
class SharedView:
    """
    A point-in-time view of the store that any number of range reads share.  It consists
    of two iterators of the storage engine.

    @ivar revision: the newest revision in the view.
    @ivar oldest_read: the lowest revision that any of its readers has asked for.
    @ivar current: the iterator for scans of current records.
    @ivar replaced: the iterator for scans of overwritten and deleted records.
    @ivar scan: the scan that last positioned the two iterators.  Any other reader must
        seek again before it continues.
    """

    engine: Engine
    revision: int
    oldest_read: int
    current: View
    replaced: View
    readers: int = 0
    scan: Scan | None = None

    def interrupt_scan(self) -> None:
        """
        End the scan that is using this shared view's iterators, so that another reader
        can move them.  The interrupted reader seeks again when it continues.
        """
        if self.scan is not None:
            self.scan.close()
            self.scan = None

    def reopen(self, revision: int) -> None:
        """
        Move this point-in-time view forward to the storage engine's present content,
        whose revision is `revision`.
        """
        self.close()
        self.current, self.replaced = self.engine.open_view(), self.engine.open_view()
        self.revision = revision

    def close(self) -> None:
        """
        Close this view's iterators, so that the storage engine can delete the files
        that it kept for them.
        """
        self.interrupt_scan()
        self.current.close()
        self.replaced.close()


@define(slots=True, eq=False, repr=False)
class SharedViews:
    """
    The open point-in-time views of a store.  Range reads share them, because each view
    keeps the storage engine from deleting old files.
    """

    _open: set[SharedView] = field(factory=set)
    _held: set[SharedView] = field(factory=set)
    _newest: SharedView | None = None

    def __len__(self) -> int:
        return len(self._open)

    def acquire(self, engine: Engine, newest: int, swept: int, read: int) -> SharedView:
        """
        Return a point-in-time view of `engine` for one more range read, shared with
        other reads if possible.  The caller must pass the view to `release` later.

        @param newest: the store's revision.
        @param swept: the oldest revision whose state is still whole in the engine.
        @param read: the revision that the reader asks for.
        """
        view = self._newest
        if view is not None and view.engine is not engine:
            view = None  # a snapshot has been installed
        if view is not None and view.revision != newest:
            # Its readers must still find their revisions in the engine's history.
            can_reopen = view not in self._held and view.oldest_read >= swept
            if can_reopen and len(self._open) >= REOPENED_FROM:
                view.reopen(newest)
            else:
                view = None
        if view is None:
            current, replaced = engine.open_view(), engine.open_view()
            view = self._newest = SharedView(engine, newest, read, current, replaced)
            self._open.add(view)
        view.readers += 1
        view.oldest_read = min(view.oldest_read, read)
        return view

    def pool_use(self) -> PoolUse:
        """Return the number of views that slow readers hold, and its limit."""
        return PoolUse(len(self._held), MAX_HELD_VIEWS)

    def hold(self, view: SharedView) -> None:
        """
        Record that a point-in-time view of the store stays open for as long as a client
        takes to read.  Until it is closed, the view counts towards `MAX_HELD_VIEWS`.

        @raise Unavailable: slow readers hold too many other views.
        """
        if view not in self._held and len(self._held) >= MAX_HELD_VIEWS:
            raise Unavailable(
                f"{MAX_HELD_VIEWS} long reads are in progress, which is the maximum",
                "Retry, or ask another member.",
                limit=Limit.HELD_VIEWS,
            )
        self._held.add(view)

    def release(self, view: SharedView) -> None:
        """
        Record that a reader has finished with `view`; the last reader closes the view.
        """
        view.readers -= 1
        if not view.readers:
            view.close()
            self._open.discard(view)
            self._held.discard(view)
            if view is self._newest:
                self._newest = None
