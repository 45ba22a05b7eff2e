"""The progress of `import` and `export --from` while they verify a stored source."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from kvdb.core.backup.storage.patience import Patience
from kvdb.tools.cli.runtime.console import size_text
from kvdb.tools.cli.runtime.session import Session

_NOTE_SECONDS: Final = 5.0
_SIGNAL_SECONDS: Final = 0.1


def reading_progress(session: Session, name: str) -> Callable[[int], None]:
    """
    Return a function that is told how many bytes of the source `name` have been read.
    It prints them now and then, and ends the command if a signal has come.
    """
    printed_at = session.reactor.seconds()

    def progress(done: int) -> None:
        nonlocal printed_at
        _end_if_interrupted(session)
        now = session.reactor.seconds()
        if now - printed_at >= _NOTE_SECONDS:
            printed_at = now
            session.note(f"reading {name}: {size_text(done)}")

    return progress


def reading_patience(session: Session) -> Patience:
    """Return a `Patience` with a busy storage, which a signal ends."""

    def sleep(seconds: float) -> None:
        for _ in range(math.ceil(seconds / _SIGNAL_SECONDS)):
            _end_if_interrupted(session)
            time.sleep(_SIGNAL_SECONDS)

    return Patience(session.note, sleep=sleep)


def _end_if_interrupted(session: Session) -> None:
    # Imported here, so that the help of a command does not load Twisted.
    from twisted.internet.defer import CancelledError

    from kvdb.tools.cli.runtime.reactor_run import Input

    # The reading blocks the reactor, which therefore cannot cancel the job.  A
    # second signal would exit at once, and leave the temporary store behind.
    if isinstance(session.input, Input) and session.input.is_interrupted:
        raise CancelledError
