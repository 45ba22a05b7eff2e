"""
Cost estimation: *weighs* a write by the stored keys that it will touch, which its
request does not show.

A request of a few bytes can delete 100,000 keys.  If the `WriteWindow` took it for a
short command, a burst of them would put many seconds of work into the log, and every
renewal would wait behind that work.

Rules:

* A write is weighed once, when it is next to be proposed.  So no time is spent on
  writes that are refused or shed, however often their clients retry.
* Weighing runs in slices, and ends once the write is known to fill the window.  The
  writes behind it in its queue wait meanwhile, so that their order stays.
* A weight only decides when later writes are proposed.  A wrong one, as on a follower
  that has not yet applied the keys, changes no result.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.core.node.writes.write_kinds import OPERATION_WORK
from kvdb.core.node.writes.write_window import ASSUMED_RATE, QUEUE_SECONDS
from kvdb.core.store.applying.dry_run import Tally
from kvdb.core.store.applying.pace import Work
from kvdb.core.store.commands import Command, Delete
from kvdb.core.store.engine.base import EngineError, TooManyTombstones, never_over
from kvdb.core.store.store import Store

ALWAYS_WEIGHED_WORK: Final = ASSUMED_RATE * QUEUE_SECONDS
"""The work up to which a write is weighed even if less would fill the window.  The
window is measured in such weights, so weights that shrank with it would keep it
small."""


@define(slots=True, eq=False)
class Weighing:
    """The weighing of one command, which may take several turns of the reactor."""

    _store: Store
    _clock: IReactorTime
    _command: Command
    _tally: Tally = field(init=False, factory=Tally)
    _dry_run: Work[None] | None = field(init=False, default=None)
    _seconds: float = field(init=False, default=0.0)

    def advance(self, window: float, is_over: Callable[[], bool]) -> int | None:
        """
        Count more of the keys that the command touches.

        @param window: the work that fills the window, beyond which nothing is counted.
        @param is_over: tells whether the time of this slice is used up.
        @return: the work of those keys, or None if another slice is needed.
        """
        if type(self._command) is Delete:  # for speed, one key needs no dry run
            return self._work_of_key(self._command.key)
        tally, most = self._tally, max(window, ALWAYS_WEIGHED_WORK)
        tally.is_over = lambda: _work_of(tally) >= most or is_over()
        if self._dry_run is None:
            self._dry_run = self._store.dry_run(self._command, tally)
        begun, is_paused = self._clock.seconds(), False
        try:
            next(self._dry_run)
            is_paused = True
        except (StopIteration, EngineError):
            pass  # applying the command reads the same records, and reports the error
        except TooManyTombstones:
            # Applying passes over all of them, and nobody knows how many they are.
            return _work_of(tally) + int(ALWAYS_WEIGHED_WORK)
        finally:
            tally.is_over = never_over  # or only the garbage collector could free it
        self._seconds += self._clock.seconds() - begun
        # The time stands for what no count shows: reads from a slow disk, and the
        # tombstones that the engine passes over.  Applying takes that time again.
        work = _work_of(tally) + int(self._seconds * ASSUMED_RATE)
        return None if is_paused and work < most else work

    def _work_of_key(self, key: bytes) -> int:
        """Return the work of deleting `key`, with the time of reading its record."""
        begun = self._clock.seconds()
        try:
            record = self._store.encoded(key)
        except EngineError:
            return 0  # applying the command reads the same record, and reports that
        work = 0 if record is None else OPERATION_WORK + len(record)
        return work + int((self._clock.seconds() - begun) * ASSUMED_RATE)


def _work_of(tally: Tally) -> int:
    return tally.keys * OPERATION_WORK + tally.size
