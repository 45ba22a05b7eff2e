"""
A sorted set of keys with their values, for more keys than fit in memory.

The keys are kept in a temporary SQLite database.  SQLite creates its file only when the
cache overflows, lets only the owner read it, and unlinks it at once, so that nothing
remains of it even after a kill.  The file is in `$TMPDIR`, by default `/var/tmp`.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final

from attrs import frozen

from kvdb.client.errors import Refused
from kvdb.tools.transfer.key_source import SourceKey

SORT_CACHE_BYTES: Final = 32 << 20
"""The memory in which `import` sorts keys before it uses a temporary file."""


@frozen(slots=True)
class SortedKeys:
    """Keys with their values, iterated in byte order.  `sorted_keys` creates one."""

    _database: sqlite3.Connection

    def put(self, entry: SourceKey) -> None:
        """Add a key, or replace its value."""
        row = entry.key, entry.has_lease, entry.value
        self._database.execute("REPLACE INTO keys VALUES (?, ?, NULL, ?)", row)

    def add(self, entry: SourceKey, place: str) -> str | None:
        """
        Add a key that a file has at `place`.  If an earlier call added the key, change
        nothing, and return the place of that call.
        """
        # The name of a file may have surrogates, which SQLite refuses in text.
        row = entry.key, entry.has_lease, os.fsencode(place), entry.value
        try:
            self._database.execute("INSERT INTO keys VALUES (?, ?, ?, ?)", row)
        except sqlite3.IntegrityError:
            query = "SELECT place FROM keys WHERE key = ?"
            return os.fsdecode(self._database.execute(query, row[:1]).fetchone()[0])
        return None

    def discard(self, key: bytes) -> None:
        """Remove a key if it is present."""
        self._database.execute("DELETE FROM keys WHERE key = ?", (key,))

    def __len__(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM keys").fetchone()[0])

    def __iter__(self) -> Iterator[SourceKey]:
        rows = self._database.execute("SELECT key, value, lease FROM keys ORDER BY key")
        return (SourceKey(key, value, bool(lease)) for key, value, lease in rows)


@contextmanager
def sorted_keys() -> Iterator[SortedKeys]:
    """
    Provide an empty `SortedKeys` that is discarded at the end of the block.

    @raise Refused: the temporary file cannot be written.
    """
    try:
        with closing(sqlite3.connect("")) as database:
            database.execute(f"PRAGMA cache_size = -{SORT_CACHE_BYTES >> 10}")
            database.execute("PRAGMA journal_mode = OFF")
            database.execute(
                "CREATE TABLE keys (key BLOB PRIMARY KEY, lease, place, value)"
            )
            yield SortedKeys(database)
    except sqlite3.OperationalError as error:
        raise Refused(
            f"the temporary file for sorting keys cannot be written: {error}",
            hint="Set TMPDIR to a writable directory with free space.",
        ) from error
