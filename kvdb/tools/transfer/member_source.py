"""Reads the keys in the data directory of a stopped member, for `export --from`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from kvdb.client.errors import Refused
from kvdb.core.store.codecs.command_codec import UnknownCommand
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.store_state import StoreFormatError
from kvdb.core.wal.filesystem import DirectoryInUse
from kvdb.core.wal.instance import PartsDiffer
from kvdb.core.wal.log import WalFormatError
from kvdb.core.wal.segment import CorruptLog
from kvdb.core.wal.unsynced import this_boot
from kvdb.tools.offline.committed import apply_until
from kvdb.tools.offline.directory import UnusableDirectory
from kvdb.tools.offline.recover import opened
from kvdb.tools.transfer.backup_source import BackupSource


@contextmanager
def member_source(
    directory: str, revision: int | None, time_ms: int | None
) -> Iterator[BackupSource]:
    """
    Open the keys that `kvdbctl recover` would save from `directory`.

    @raise Refused: the member is running, its store cannot be read completely, or
        another state than the newest is asked for.
    """
    if revision is not None or time_ms is not None:
        raise Refused(f"{directory} can be read only at its newest state")
    with ExitStack() as cleanup:
        try:
            survivor = cleanup.enter_context(opened(directory, this_boot()))
            remains = survivor.remains
            apply_until(remains.log, remains.store, remains.last)
        except (
            CorruptLog,
            DirectoryInUse,
            EngineError,
            PartsDiffer,
            StoreFormatError,
            UnknownCommand,
            UnusableDirectory,
            WalFormatError,
        ) as error:
            raise Refused(str(error)) from error
        except OSError as error:
            what = error.filename or directory
            raise Refused(f"{what}: {error.strerror or error}") from error
        found = survivor.survey
        notes = [f"WARNING: {text}" for text in found.own_losses()]
        notes += found.notes
        if found.uncertain:
            notes.append(
                f"{found.uncertain} entries that may not be committed are included"
            )
        yield BackupSource(remains.store, notes)
