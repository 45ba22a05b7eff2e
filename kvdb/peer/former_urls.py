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
from twisted.python.failure import Failure

from kvdb.wal.filesystem import DiskFull
from kvdb.wal.moves import InvalidMoves, Move, MovesFile


@define(slots=True, eq=False)
class FormerURLs:
    """
    @ivar file: keeps them; None for nowhere.
    @ivar failed: gets the errors of its disk.
    """

    file: MovesFile | None = None
    failed: Callable[[Failure], None] = Failure.raiseException
    _moves: dict[int, Move] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        if self.file is not None:
            with suppress(InvalidMoves):
                self._moves = self.file.read()

    def of(self, node: int) -> tuple[str, ...]:
        """The former URL of a member, if it has one."""
        return self._moves[node].old if node in self._moves else ()

    def changed(self, before: Mapping[int, str], urls: Mapping[int, str]) -> None:
        """The members had other URLs, or the same."""
        moves = {node: move for node, move in self._moves.items() if node in urls}
        for node, url in urls.items():
            if before.get(node, url) != url:
                moves[node] = Move(self.of(node) or (before[node],), url)
        self._keep(moves)

    def reached(self, node: int) -> None:
        """A member was reached at its URL."""
        self._keep({n: move for n, move in self._moves.items() if n != node})

    def _keep(self, moves: dict[int, Move]) -> None:
        before, self._moves = self._moves, moves
        if self.file is None or moves == before:
            return
        try:
            if moves:
                self.file.write(moves)
            else:
                self.file.remove()
        except DiskFull:
            pass  # they are known until a restart
        except Exception:
            # Called by connections, which cannot handle the error.
            self.failed(Failure())
