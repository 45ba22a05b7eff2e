"""
Releases a storage engine whose store could not be opened.

A process may open the same path again while it still has the error: a member with
`--rejoin` does, and so can a program that embeds a member.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from traceback import clear_frames

from kvdb.core.store.engine.base import Engine, EngineError
from kvdb.core.wal.filesystem import DiskFull


@contextmanager
def released_on_error(engine: Engine) -> Iterator[None]:
    """
    Close `engine` if the `with` block raises an error, so that its files can be opened
    again however long that error is kept.
    """
    try:
        yield
    except BaseException as error:
        _clear_variables(error)
        # Closing flushes, which may fail too.  The first error says what is wrong.
        with suppress(DiskFull, EngineError):
            engine.close()
        raise


def _clear_variables(error: BaseException) -> None:
    """Drop the local variables that the tracebacks of `error` and its causes hold."""
    # RocksDB keeps a closed database open and locked for as long as one of its
    # iterators exists, and a scan that has failed leaves its iterator in a traceback.
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        if (one := pending.pop()) is not None and id(one) not in seen:
            seen.add(id(one))
            clear_frames(one.__traceback__)
            pending += one.__cause__, one.__context__
