"""The progress of `import` and `export --from` while they verify a stored source."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvdb.cli.runtime.console import size_text
from kvdb.cli.runtime.session import Session

_NOTE_SECONDS: Final = 5.0


def reading_progress(session: Session, name: str) -> Callable[[int], None]:
    """
    Return a function that is told how many bytes of the source `name` have been read.
    It prints them now and then, and ends the command if a signal has come.
    """
    # Imported here, so that the help of a command does not load Twisted.
    from twisted.internet.defer import CancelledError

    from kvdb.cli.runtime.reactor_run import Input

    printed_at = session.reactor.seconds()

    def progress(done: int) -> None:
        nonlocal printed_at
        # The reading blocks the reactor, which therefore cannot cancel the job.  A
        # second signal would exit at once, and leave the temporary store behind.
        if isinstance(session.input, Input) and session.input.is_interrupted:
            raise CancelledError
        now = session.reactor.seconds()
        if now - printed_at >= _NOTE_SECONDS:
            printed_at = now
            session.note(f"reading {name}: {size_text(done)}")

    return progress
