"""
Reads and replaces the users and roles in a data directory, for `apply --restore`.

No API shows the hashes of passwords, and a cluster that is about to be restored may
have no majority.  So the accounts are read from the member's files, even while it runs.
The time for that depends on the length of the log, and not on the size of the store.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Final

from attrs import evolve

from kvdb.core.store.access.account_change import ChangeAccounts
from kvdb.core.store.access.accounts import AccountTable
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.wal.salvage import SalvagedLog
from kvdb.tools.offline.committed import READ_BYTES, commands_of
from kvdb.tools.offline.directory import OfflineDisk, read_store
from kvdb.tools.offline.files import ReadOnlyFileSystem, SharedLock

READ_ATTEMPTS: Final = 3
"""How often the accounts are read.  A running member may delete a file meanwhile."""


class _WithoutLocks(ReadOnlyFileSystem):
    """Reads a data directory whose member may be running."""

    def lock(self, path: str) -> SharedLock:
        """Return a lock that holds nothing."""
        return SharedLock(path, None)


def read_accounts(directory: str) -> dict[bytes, bytes]:
    """
    Return the engine records of the users and roles of the member in `directory`.

    Entries that it does not know to be committed count too, because a withdrawal may be
    acknowledged before this member learns that.

    @raise EngineError: the store cannot be read, or the log does not continue it.
    @raise UnusableDirectory: the directory has no store.
    """
    for _ in range(READ_ATTEMPTS - 1):
        with suppress(EngineError, FileNotFoundError):
            return _read_once(directory)
    return _read_once(directory)


def _read_once(directory: str) -> dict[bytes, bytes]:
    with read_store(directory) as store:
        accounts, batch = store.accounts, WriteBatch(store.engine)
        index, path = store.applied_index, f"{directory}/log"
        # A write that is in progress looks like damage to the usual reader of the log.
        log = SalvagedLog.read(
            _WithoutLocks(), path, index, store.applied_term, lambda _: None
        )
        with closing(log):
            if log.last_index() == index < log.newest_index:
                raise EngineError(f"{path} lacks the entries after index {index}")
            while index < log.last_index():
                for entry in log.entries(index + 1, log.last_index() + 1, READ_BYTES):
                    index = entry.index
                    for command in commands_of(entry):
                        if isinstance(command, ChangeAccounts):
                            accounts.change(batch, command)
    # The tokens of one cluster must not be valid in the next.
    accounts.state = evolve(accounts.state, token_key=b"")
    return accounts.records()


def replace_accounts(
    disk: OfflineDisk, directory: str, records: Mapping[bytes, bytes]
) -> None:
    """Give a restored member that has never run the `records` of `read_accounts`."""
    with closing(disk.engines(f"{directory}/store").open()) as engine:
        engine.write({**dict.fromkeys(AccountTable.load(engine).records()), **records})
        engine.flush()
