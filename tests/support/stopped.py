"""The data of a stopped member."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from kvdb.core.store.store import Store
from kvdb.core.wal.log import WriteAheadLog
from kvdb.tools.offline.directory import locked, read_log, read_store


@contextmanager
def read_directory(directory: str) -> Iterator[tuple[WriteAheadLog, Store]]:
    """Lock a data directory, and open its log and store."""
    with ExitStack() as stack:
        stack.enter_context(locked(directory))
        log = stack.enter_context(read_log(directory))
        yield log, stack.enter_context(read_store(directory))
