"""
Opens all that can be read of a stopped member, for `recover`, `dump` and `export`.

A start refuses any damage, because a member that has lost acknowledged data endangers
its cluster.  A rescue can do with the store alone::

    store/CURRENT, store/INSTANCE   are inferred from the other files if they are bad
    the store                       all but the ranges of its bad blocks
    the log                         the entries after the store, up to the first gap

It needs no store at all if an intact log can rebuild one
(`kvdb.tools.offline.whole_log`).

Rules: nothing is changed; every loss is described in `Remains.damage` or listed in
`Remains.lost_keys`; a log is never applied to the store of another data directory.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import Any, Final

from attrs import define, field

from kvdb.common.escaping import escaped
from kvdb.common.key_range import KeyRange
from kvdb.core.node.storage.founding_file import FOUNDING_FILE
from kvdb.core.node.storage.log_and_store import check_owner, continues, may_be_ahead
from kvdb.core.raft.messages import NO_NODE, Entry
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.engine.rescue_reader import RescueReader, StoreUnreadable
from kvdb.core.store.engine.rocks import ENGINE_NAME, current_engine
from kvdb.core.store.layout import STATE_KEY
from kvdb.core.store.pair_kinds import RECORDS, PairKind
from kvdb.core.store.store import Store
from kvdb.core.wal.filesystem import CannotRead
from kvdb.core.wal.instance import InstanceFile, PartsDiffer
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.core.wal.salvage import SalvagedLog
from kvdb.core.wal.segment import CorruptLog
from kvdb.tools.offline.committed import READ_BYTES, commands_of, committed_index
from kvdb.tools.offline.damaged_store import DamagedOverlay, last_applicable
from kvdb.tools.offline.directory import (
    LockedDirectory,
    UnusableDirectory,
    locked,
    open_store,
    read_log,
)
from kvdb.tools.offline.files import ReadOnlyFileSystem, is_directory
from kvdb.tools.offline.whole_log import catch_up, founding_store

_INSTANCE: Final = re.compile(r"[0-9a-f]{16}\n")

_PARTS_REMEDY: Final = (
    "Mount or restore the matching part.  To rescue the store alone, copy it into an"
    " empty directory as `store`, and name that directory"
)


class _NoStore(UnusableDirectory):
    """
    The store of a data directory is missing or empty.

    @ivar what: says which of the two, without the advice in the error message.
    """

    def __init__(self, what: str, message: str) -> None:
        super().__init__(message)
        self.what = what


@define(slots=True, eq=False)
class Remains:
    """
    The readable log and store of a member.  Changes to the store stay in memory.

    @ivar identity: the log's, or else what the store shows of it.
    @ivar damage: a sentence for each damaged part and each loss, which names no key.
    @ivar notes: a sentence for each reason why damage has cost nothing.
    @ivar last: the last entry that is in the store or can be applied to it.
    @ivar lacks_log: whether the store has entries that are missing in the log, although
        no snapshot was installed.
    @ivar has_lost_entries: whether damage may have cost entries after `last`.  The torn
        end that a crash leaves in a log is no damage.
    @ivar last_account_change: the last entry that is seen to change users or roles,
        if it is after `last`; otherwise 0.
    @ivar lost_kinds: the kinds of records of which some may be in bad blocks.
    @ivar lost_keys: the ranges of keys in bad blocks.
    """

    lock: LockedDirectory
    store: Store
    damage: list[str]
    lost_kinds: Sequence[PairKind[Any]]
    lost_keys: Sequence[KeyRange]
    log: WriteAheadLog = field(init=False)
    identity: WalIdentity = field(init=False)
    notes: list[str] = field(factory=list)
    last: int = 0
    lacks_log: bool = False
    has_lost_entries: bool = False
    last_account_change: int = 0

    @property
    def committed(self) -> int:
        """The last entry up to `last` that is known to be committed."""
        if self.last == self.store.applied_index:
            return self.last
        return min(self.last, committed_index(self.log, self.store))

    @property
    def may_lack_entries(self) -> bool:
        """Whether the member may have had entries after `last`."""
        return self.has_lost_entries or self.log.repaired is not None

    @property
    def has_lost_records(self) -> bool:
        """Whether bad blocks may hold records that a new cluster would take over."""
        return any(kind.taken_over is not None for kind in self.lost_kinds)

    def note_account_change(self, entry: Entry) -> None:
        """Note `entry` in `last_account_change` if it changes users or roles."""
        for one in commands_of(entry):
            if (
                isinstance(one, ChangeAccounts)
                and one.kind is not AccountChange.SET_TOKEN_KEY
            ):
                self.last_account_change = entry.index


def describe_range(keys: KeyRange) -> str:
    """Describe a range of lost keys by the keys around it, which are not lost."""
    start = "from the first"
    if keys.low:
        start = f"after '{escaped(keys.low[:-1])}'"
    end = "to the last" if keys.high is None else f"and before '{escaped(keys.high)}'"
    return f"all keys {start} {end}"


def has_store(directory: str) -> bool:
    """Whether `directory` has the store of a member, even a damaged one."""
    return is_directory(f"{directory}/store") and bool(_engine_names(directory))


def has_remains(path: str) -> bool:
    """Whether `path` is a member's data directory from which keys may be rescued."""
    if os.path.isfile(f"{path}/log/{FOUNDING_FILE}"):
        return True
    return os.path.isdir(f"{path}/store") and has_store(path)


@contextmanager
def read_remains(directory: str) -> Iterator[Remains]:
    """
    Lock the data directory of a stopped member, and open what can be read of it.

    @raise DirectoryInUse: the member is running.
    @raise EngineError: no key of the store can be read, or rebuilt from the log.
    @raise PartsDiffer: the store belongs to another log.
    @raise UnusableDirectory: the directory has no store, and the log cannot rebuild it.
    """
    with ExitStack() as stack:
        lock = stack.enter_context(
            locked(directory, needs_log=not has_store(directory))
        )
        try:
            found = _read_store_and_log(stack, lock)
        except (StoreUnreadable, _NoStore) as error:
            if (rebuilt := _rebuild(stack, lock, error.what)) is None:
                raise
            found = rebuilt
        if found.last_account_change <= found.last:
            found.last_account_change = 0
        yield found


def _read_store_and_log(stack: ExitStack, lock: LockedDirectory) -> Remains:
    """Open the store, if any key of it can be read, and the log that continues it."""
    directory = lock.directory
    damage: list[str] = []
    path = _engine_path(directory, damage)
    scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvdb-"))
    reader = stack.enter_context(closing(RescueReader(path, scratch)))
    if reader.guessed_manifest:
        damage.append(f"{path}/CURRENT is bad: {reader.guessed_manifest} is used")
    engine = DamagedOverlay.over(reader)
    if engine.lost_keys() == [KeyRange(b"", None)]:
        raise reader.refusal()
    store = open_store(engine, path)
    if reader.lost:
        rebuilt = _rebuild(stack, lock, f"{path} has bad blocks", store)
        if rebuilt is not None:
            return rebuilt
    found = Remains(lock, store, damage, engine.lost_kinds(), engine.lost_keys())
    if reader.lost:
        damage.append(_describe_blocks(path, found))
    _open_log(stack, directory, found)
    if STATE_KEY in engine.unknown:
        found.last, found.has_lost_entries = store.applied_index, True
        damage.append(
            "the store's revision and its position in the log are lost, so no entry"
            f" is applied: writes after revision {store.revision}, that of its"
            " newest readable key, may be lost"
        )
    else:
        _check_parts(directory, found)
        _find_last(found, reader)
    return found


def _rebuild(
    stack: ExitStack, lock: LockedDirectory, what: str, damaged: Store | None = None
) -> Remains | None:
    """
    Replace a damaged store by the cluster's initial one, to which the whole log can be
    applied.  Return None if the log does not allow that.

    @param what: describes the damage.
    @param damaged: the damaged store, if a part of it can be read.
    @raise PartsDiffer: the damaged store belongs to another log.
    """
    try:
        log = stack.enter_context(read_log(lock.directory))
    except (CorruptLog, CannotRead, FileNotFoundError, ValueError):
        return None
    store = founding_store(log)
    if store is None or (damaged is not None and not catch_up(log, store, damaged)):
        return None
    assert log.identity is not None, "a founder has an identity"
    found = Remains(lock, store, [what], (), (), last=log.last_index())
    found.log, found.identity = log, log.identity
    found.notes.append(
        "the log reaches back to the cluster's founding, so the store is rebuilt from"
        " it"
    )
    _check_parts(lock.directory, found)
    return found


def _engine_names(directory: str) -> list[str]:
    return sorted(filter(ENGINE_NAME.fullmatch, os.listdir(f"{directory}/store")))


def _engine_path(directory: str, damage: list[str]) -> str:
    """Return the path of the engine in use, even if `CURRENT` does not name it."""
    store = f"{directory}/store"
    if not has_store(directory):
        raise _NoStore(
            f"the store in {store} is missing",
            f"{store} has no engine: this member has no keys yet, or its store is lost",
        )
    name, names = current_engine(ReadOnlyFileSystem(), store), _engine_names(directory)
    if name in names:
        return f"{store}/{name}"
    if len(names) > 1:
        # One of them may be a snapshot that was received only in part.
        raise StoreUnreadable(
            f"{store}/CURRENT names none of {', '.join(names)}",
            ": in a copy of the directory, write the name of one into it, and check"
            " that with kvdbctl fsck",
        )
    damage.append(f"{store}/CURRENT is bad: {names[0]}, the only engine, is used")
    return f"{store}/{names[0]}"


def _describe_blocks(path: str, found: Remains) -> str:
    kinds = [kind for kind in found.lost_kinds if kind.taken_over is not None]
    names = ", ".join(kind.name for kind in kinds)
    if not kinds:
        return f"{path} has bad blocks, but no keys, leases or accounts are in them"
    if kinds == [RECORDS]:
        return f"{path} has bad blocks, whose keys are lost"
    return f"{path} has bad blocks, and records of these kinds may be lost: {names}"


def _open_log(stack: ExitStack, directory: str, found: Remains) -> None:
    """Open the log as a start does if possible, and otherwise what is left of it."""
    store, path = found.store, f"{directory}/log"
    try:
        log = stack.enter_context(read_log(directory))
    except CorruptLog as error:
        why = f"{error.path} is corrupt at offset {error.offset} ({error.why})"
    except (CannotRead, FileNotFoundError, ValueError) as error:
        why = f"{path} cannot be read as a whole ({error})"
    else:
        if log.identity is None:
            why = f"{path} is missing, or has lost its beginning"
        elif store.applied_index + 1 < log.first_index():
            why = f"{path} begins at index {log.first_index()}, after the store's end"
        else:
            found.log, found.identity = log, log.identity
            return
    if not store.applied_index:
        raise _NoStore(
            f"the store in {directory}/store is empty",
            f"entries are missing: the store is empty, and {why}; restore a backup",
        )
    found.damage.append(why)
    found.log = SalvagedLog.read(
        ReadOnlyFileSystem(),
        path,
        store.applied_index,
        store.applied_term,
        found.note_account_change,
    )
    stack.callback(found.log.close)
    found.identity = found.log.identity or _identity_in_store(directory, store)


def _identity_in_store(directory: str, store: Store) -> WalIdentity:
    """Infer the identity of a member whose log is lost; its id may be `NO_NODE`."""
    text = InstanceFile(ReadOnlyFileSystem(), f"{directory}/store").read() or ""
    instance_id = int(text, 16) if _INSTANCE.fullmatch(text) else 0
    ids = [
        one.id
        for one in store.members.values()
        if len(store.members) == 1 or one.instance_id == instance_id != 0
    ]
    return WalIdentity(store.cluster_id, ids[0] if ids else NO_NODE, instance_id)


def _check_parts(directory: str, found: Remains) -> None:
    """
    Check that the log and the store belong together.

    @raise PartsDiffer: they are parts of two data directories.
    """
    instance = InstanceFile(ReadOnlyFileSystem(), f"{directory}/store")
    text, own = instance.read(), f"{found.identity.instance_id:016x}\n"
    if found.log.identity is None or text == own:
        return
    try:
        # Two random ids differ in nearly all digits, and a flipped bit changes one.
        if text and _INSTANCE.fullmatch(text) and sum(map(str.__ne__, text, own)) > 1:
            instance.check(found.identity.instance_id, found.log.directory)
        check_owner(found.log, found.store)
    except PartsDiffer as error:
        raise PartsDiffer(error.what, _PARTS_REMEDY) from error
    if text is not None:  # earlier releases wrote no such file
        found.damage.append(f"{instance.path} is bad, and is ignored")


def _find_last(found: Remains, reader: RescueReader) -> None:
    """Determine how far the log can be applied, and describe what is lost after it."""
    log, store = found.log, found.store
    # A store is ahead of its log after a snapshot, or if the log was lost.
    is_log = continues(log, store)
    found.lacks_log = not is_log and not may_be_ahead(log, store)
    found.last = newest = log.last_index() if is_log else store.applied_index
    if reader.lost and is_log:
        found.last = last_applicable(reader, log, newest)
    if found.last < newest:
        found.damage.append(f"entry {found.last + 1} needs records in the bad blocks")
    has_lost_end = False
    if isinstance(log, SalvagedLog):
        # A log that ends before the store, as a refused start leaves one, is not whole.
        has_lost_end = log.has_lost_end or log.newest_index < store.applied_index
        newest = max(newest, log.newest_index)
    else:
        first = found.last + 1
        while first <= newest:
            for entry in log.entries(first, newest + 1, READ_BYTES):
                found.note_account_change(entry)
                first += 1
    if found.last < newest:
        more = ", and any after them," if has_lost_end else ""
        found.damage.append(
            f"the entries {found.last + 1} to {newest}{more} are lost: the data is as"
            " it was before them"
        )
    elif has_lost_end:
        found.damage.append(f"if the log had entries after {newest}, they are lost")
    elif isinstance(log, SalvagedLog):
        found.notes.append("no entry is lost by the damage to the log")
    found.has_lost_entries = found.last < newest or has_lost_end or found.lacks_log
