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

from kvdb.store.engine.base import Engine, Pair, View
from kvdb.store.errors import Unavailable
from kvdb.telemetry.limits import Limit

MAX_HELD_VIEWS: Final = 256
"""
The maximum number of engine views that slow readers may keep open.  A view that several
readers share counts once.
"""

REOPENED_FROM: Final = 32
"""
The number of open views from which the newest view is reopened for a new revision.
With fewer views, a new revision gets a new view, which spares the earlier readers a
scan of the history.
"""

Scan = Generator[Pair, None, None]


@define(slots=True, eq=False, repr=False)
class SharedView:
    """
    The content of an engine at one revision, for any number of readers.

    @ivar revision: the newest revision in the view.
    @ivar oldest_read: the lowest revision that any of its readers has asked for.
    @ivar current: the engine view for scans of current records.
    @ivar replaced: the engine view for scans of the history.
    @ivar scan: the scan that has positioned the two engine views.  Any other reader
        must seek again before it continues.
    """

    engine: Engine
    revision: int
    oldest_read: int
    current: View
    replaced: View
    readers: int = 0
    scan: Scan | None = None

    def interrupt_scan(self) -> None:
        """End the current scan, so that it no longer refers to the engine views."""
        if self.scan is not None:
            self.scan.close()
            self.scan = None

    def reopen(self, revision: int) -> None:
        """
        Point this view at the engine's present content, whose revision is `revision`.
        """
        self.close()
        self.current, self.replaced = self.engine.open_view(), self.engine.open_view()
        self.revision = revision

    def close(self) -> None:
        """
        Close the engine views, so that the engine can delete the files that they use.
        """
        self.interrupt_scan()
        self.current.close()
        self.replaced.close()


@define(slots=True, eq=False, repr=False)
class SharedViews:
    """The open engine views of a store, which reads of ranges share."""

    _open: set[SharedView] = field(factory=set)
    _held: set[SharedView] = field(factory=set)
    _newest: SharedView | None = None

    def __len__(self) -> int:
        return len(self._open)

    def acquire(self, engine: Engine, newest: int, swept: int, read: int) -> SharedView:
        """
        Return a view for one more reader, who must pass the view to `release` later.

        @param newest: the store's revision.
        @param swept: the revision up to which the engine's history has been removed.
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

    def hold(self, view: SharedView) -> None:
        """
        Count `view` as held by a slow reader, until it is closed.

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
