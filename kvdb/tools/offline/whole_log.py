"""
Rebuilds a store from a log that has every entry since the founding of an empty cluster.

On any other initial state, the entries would give a store that no member ever had: keys
would be missing, conditional writes would have other results, and accounts could be
off.  So only the founding file (`kvdb.core.node.storage.founding_file`) admits a log.

Rules: the store is built in memory, whose use is bounded by the size of the log.
"""

from __future__ import annotations

from kvdb.core.node.storage.founding_file import FoundingFile
from kvdb.core.node.storage.log_and_store import continues
from kvdb.core.store.engine.memory import MemoryEngine
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import BOOTSTRAP_INDEX
from kvdb.core.wal.log import WriteAheadLog
from kvdb.tools.offline.committed import Overlay, apply_until
from kvdb.tools.offline.directory import open_store
from kvdb.tools.offline.files import ReadOnlyFileSystem


def founding_store(log: WriteAheadLog) -> Store | None:
    """
    Return the store with which the cluster of `log` began; None unless it is known to
    have begun empty, and `log` has all entries since.
    """
    identity = log.identity
    # During an installation, the store may be a snapshot that is ahead of the log.
    if identity is None or identity.installing:
        return None
    if log.first_index() != BOOTSTRAP_INDEX + 1:
        return None
    records = FoundingFile(ReadOnlyFileSystem(), log.directory, identity).read()
    if records is None:
        return None
    engine = Overlay(MemoryEngine())
    engine.write(records)
    return open_store(engine, log.directory)


def catch_up(log: WriteAheadLog, store: Store, damaged: Store) -> bool:
    """
    Apply to `store`, the `founding_store` of `log`, the entries that a `damaged` store
    is known to have applied, and which are therefore committed.

    @return: False if `damaged` is newer than the log, which is then an older copy.
    """
    if damaged.applied_index > BOOTSTRAP_INDEX:
        if not continues(log, damaged):
            return False
        apply_until(log, store, damaged.applied_index)
        return True
    # Its index may be in a bad block, so that only the revisions of its keys show how
    # new it is.  The trial also applies entries that `store` must not get yet.
    trial = founding_store(log)
    assert trial is not None, "the log has rebuilt a store before"
    apply_until(log, trial, log.last_index())
    return trial.revision >= damaged.revision
