"""
The URLs that members had before theirs were changed.

A member listens at a new URL from its next start.  Until then it is at the former one,
and has a certificate for that.

Rules: a former URL is kept, also over a restart of this node, until the member was
reached at the new one; it is only a hint, so a file that is damaged is ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvdb.core.wal.filesystem import DiskFull
from kvdb.core.wal.moves import InvalidMoves, Move, MovesFile


@define(slots=True, eq=False)
class FormerURLs:
    """
    Remembers the previous peer URL of each member whose URL has changed, until the
    member is reached at the new one.

    @ivar file: stores the former URLs across restarts; None keeps them only in memory.
    @ivar failed: is called with errors from writing the file.
    """

    file: MovesFile | None = None
    failed: Callable[[Failure], None] = Failure.raiseException
    _moves: dict[int, Move] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        if self.file is not None:
            with suppress(InvalidMoves):
                self._moves = self.file.read()

    def of(self, node: int) -> tuple[str, ...]:
        """
        The former peer URLs at which member `node` may still listen; empty if there are
        none.
        """
        return self._moves[node].old if node in self._moves else ()

    def changed(self, before: Mapping[int, str], urls: Mapping[int, str]) -> None:
        """
        Remember the old URL of each member whose URL differs between `before` and
        `urls`, and forget members that are gone.
        """
        moves = {node: move for node, move in self._moves.items() if node in urls}
        for node, url in urls.items():
            if before.get(node, url) != url:
                moves[node] = Move(self.of(node) or (before[node],), url)
        self._save(moves)

    def reached(self, node: int) -> None:
        """
        Forget the former URL of member `node`, which has been reached at its current
        URL.
        """
        self._save({n: move for n, move in self._moves.items() if n != node})

    def _save(self, moves: dict[int, Move]) -> None:
        before, self._moves = self._moves, moves
        if self.file is None or moves == before:
            return
        # All members get here together, so waiting for slow disks would silence the
        # whole cluster.
        saved = Deferred.fromCoroutine(self.file.save_later(moves))
        # The URLs are only hints, and on a full disk stay in memory until a restart.
        saved.addErrback(lambda failure: failure.trap(DiskFull))
        saved.addErrback(self.failed)
