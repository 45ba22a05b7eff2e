"""
The RocksDB engine.

RocksDB's own write-ahead log is disabled, as the Raft log serves that purpose.  All
data is in one column family, so that flushes keep the order of batches, and a crash
leaves a prefix of them.

Files::

    <directory>/CURRENT              the name of the current engine
    <directory>/INSTANCE             see `kvdb.core.wal.instance`
    <directory>/engine-00000001/     RocksDB's own files

RocksDB opens its files by their paths, so it is given the route of a `Pin`, and its
error messages are translated back.

Memory is bounded (`EngineMemory`): `WRITE_BUFFERS` buffers for unflushed writes, a
cache for blocks that were read, and 1 to 5% of the store's size, most for short
records, for the indexes and filters of at most `OPEN_FILES` files.  Indexes and filters
are kept outside the cache, where blocks that are read only once would evict them.

Requests wait for the same disk as RocksDB's threads.  So RocksDB's files are written in
small pieces (see `Writeback`).

When these threads fall behind, RocksDB would make writes wait, and flushes too, even
those that are not waited for.  That would block the reactor.  So RocksDB's limits are
set out of reach, and callers throttle themselves by `backlog`.

Declined: a block cache for all records gains little, and takes memory that the kernel's
page cache uses just as well.  An overlay before RocksDB, or a cache of missing keys,
saves at most 6%.
"""

from __future__ import annotations

import ctypes
import os
import re
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from traceback import clear_frames
from typing import Any, Final, cast

from attrs import define, field, frozen
from rocksdict import (
    AccessType,
    BlockBasedOptions,
    Cache,
    ChecksumType,
    DBCompressionType,
    Env,
    Options,
    Rdict,
    ReadOptions,
    WriteBatch,
    WriteOptions,
)

from kvdb.common.key_range import KeyRange
from kvdb.core.store.engine.base import (
    FULL_BACKLOG,
    MAX_RESERVE_BYTES,
    SLOW_BACKLOG,
    Damage,
    Engine,
    EngineCorrupt,
    EngineError,
    EngineUnreadable,
    LongWrite,
    Pair,
    TooManyTombstones,
)
from kvdb.core.store.engine.compactions import (
    STEP_BYTES,
    Compactions,
    FileHold,
    is_writing_files,
    may_be_cramped,
)
from kvdb.core.store.engine.scratch import SCRATCH_NAME, DiskScratchFile
from kvdb.core.store.engine.writeback import Writeback
from kvdb.core.wal.filesystem import DiskFull, FileSystem, RealFileSystem, replace_file
from kvdb.core.wal.instance import INSTANCE_FILE as INSTANCE
from kvdb.core.wal.pin import Pin, with_real_path

WRITE_BUFFER_BYTES: Final = 64 << 20
"""
The size of a RocksDB write buffer (memtable), which is written out as one file when
full.  Many old revisions of keys are compacted away while they are still in the buffer,
and so never reach the disk.
"""

WRITE_BUFFERS: Final = 3
"""
The number of full RocksDB write buffers (memtables) at which kvdb stops writing until
the disk has caught up (`FULL_BACKLOG`): one buffer being filled, and the others being
written out.
"""

LEVEL_0_FILES: Final = 24
"""
The number of files in RocksDB's level 0 at which kvdb stops writing until compactions
have caught up (`FULL_BACKLOG`).
"""

UNCOMPACTED_BYTES: Final = 64 << 30
"""
The bytes waiting for RocksDB's compactions at which kvdb stops writing until the
compactions have caught up (`FULL_BACKLOG`).
"""

INFO_LOG_BYTES: Final = 256 << 10
"""The size at which RocksDB starts a new diagnostic `LOG` file; it keeps two."""

MANIFEST_BYTES: Final = 4 << 20
"""The size at which RocksDB starts a new `MANIFEST`, the list of its files."""

_OUT_OF_REACH: Final = 1 << 20

WRITE_BUFFER_FILTER: Final = 0.02
"""
The fraction of a write buffer that is spent on a Bloom filter, which speeds up reads of
keys that are not in the buffer.
"""

CACHE_BYTES: Final = 64 << 20
"""The block cache of a member's engine.  What it lacks is read from the disk."""

BULK_CACHE_BYTES: Final = 8 << 20
"""
The block cache of an engine that an offline command fills.  Such a command reads few
blocks twice, so a larger cache would only take memory.
"""

BULK_FILE_BYTES: Final = 16 << 20
"""
The size of the files that compactions write while an offline command fills an engine.
RocksDB holds a hash of every key of a file in memory until the file is complete.
"""

OPEN_FILES: Final = 512
"""The most files that RocksDB keeps open for later reads."""

TOMBSTONE_WINDOW: Final = 8192
TOMBSTONES_IN_WINDOW: Final = 7000
"""
RocksDB compacts a file that has this many tombstones among `TOMBSTONE_WINDOW`
consecutive records, because a scan that begins there would read all of them.  Removing
old history rarely leaves tombstones so dense; with a lower number, every file would be
compacted immediately.
"""

TABLE_FORMAT: Final = 6
"""
The format of RocksDB's tables.  A later rocksdict may default to one that earlier
releases of kvdb cannot read, which would end the way back from an upgrade.
"""

_CURRENT = "CURRENT"
_FIRST: Final = "engine-00000001"
_ROCKS_FILE: Final = re.compile(r"CURRENT|MANIFEST-\d+|\d+\.(sst|log)")
ENGINE_NAME: Final = re.compile(r"engine-\d{8}")
"""The names of the subdirectories that hold RocksDB databases.  Anything else beside
them, such as an operator's archive of one, is left alone."""
_CORRUPT: Final = re.compile(r"Corruption|No such file|CURRENT (is missing|names)")
# RocksDB also calls it corruption if a later version has written a file.  It counts its
# formats from 1, so a number in the hundreds comes from a damaged footer.
_NEWER_FORMAT: Final = re.compile(r"unsupported format_version: \d\d?\b|unknown tag")


@frozen(slots=True)
class EngineMemory:
    """The bytes of each of an engine's write buffers, and of its cache of blocks."""

    write_buffer: int = field(factory=lambda: WRITE_BUFFER_BYTES)
    cache: int = field(factory=lambda: CACHE_BYTES)


def _options(
    is_bulk: bool = False,
    open_files: int = OPEN_FILES,
    memory: EngineMemory | None = None,
) -> Options:
    memory = memory or EngineMemory()
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_write_buffer_size(memory.write_buffer)
    options.set_max_write_buffer_number(_OUT_OF_REACH)
    options.set_level_zero_slowdown_writes_trigger(_OUT_OF_REACH)
    options.set_level_zero_stop_writes_trigger(_OUT_OF_REACH)
    options.set_soft_pending_compaction_bytes_limit(0)
    options.set_hard_pending_compaction_bytes_limit(0)
    options.set_max_compaction_bytes(STEP_BYTES)
    options.set_avoid_unnecessary_blocking_io(True)  # a closed view removes no files
    options.set_memtable_whole_key_filtering(True)
    options.set_memtable_prefix_bloom_ratio(WRITE_BUFFER_FILTER)
    options.set_max_background_jobs(2)
    # By default RocksDB starts 15 threads to open a store, and aborts the process if
    # the system refuses one.
    options.set_max_file_opening_threads(1)
    # The threads keep their normal priority.  Writes wait for flushes and compactions
    # (`backlog`), and on a busy machine a low priority would leave those no CPU time.
    options.set_env(Env())
    options.set_max_open_files(open_files)
    # By default the open files are spread over 64 caches.  With a low limit each would
    # hold one, and even a small store would open its files again and again.
    options.set_table_cache_num_shard_bits(0)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(INFO_LOG_BYTES)
    options.set_max_manifest_file_size(MANIFEST_BYTES)
    options.set_stats_dump_period_sec(0)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_level_compaction_dynamic_level_bytes(True)
    options.add_compact_on_deletion_collector_factory(
        TOMBSTONE_WINDOW, TOMBSTONES_IN_WINDOW, 0.0
    )
    if is_bulk:
        options.set_target_file_size_base(BULK_FILE_BYTES)
    table = BlockBasedOptions()
    table.set_format_version(TABLE_FORMAT)
    table.set_checksum_type(ChecksumType.xxh3())
    table.set_block_cache(Cache(BULK_CACHE_BYTES if is_bulk else memory.cache))
    table.set_bloom_filter(10, False)
    table.set_cache_index_and_filter_blocks(False)
    options.set_block_based_table_factory(table)
    return options


class _BoundedIterator:
    """
    A RocksDB iterator together with its upper bound.  rocksdict holds only a raw
    pointer to the bound's bytes, so they must live as long as the iterator.
    """

    def __init__(self, iterator: Any, bound: bytes) -> None:
        self._iterator, self._bound = iterator, bound
        # For speed, the methods that every scan calls bypass `__getattr__`.
        self.key, self.value, self.next = iterator.key, iterator.value, iterator.next
        self.seek, self.status = iterator.seek, iterator.status

    def __getattr__(self, name: str) -> Any:
        return getattr(self._iterator, name)


def _bounded_iterator(db: Rdict, high: bytes, max_skipped: int = 0) -> Any:
    """
    An iterator with the upper bound `high`: without it, RocksDB would read through all
    deleted keys after `high` to find the next one.

    @param max_skipped: the most deleted keys that one step passes over; 0 for any.
    """
    options = ReadOptions()
    if max_skipped:
        options.set_max_skippable_internal_keys(max_skipped)
    options.set_iterate_upper_bound(high)
    return _BoundedIterator(db.iter(options), high)


def _scan(
    path: str, damage: Damage, iterator: Any, low: bytes | None, high: bytes
) -> Iterator[Pair]:
    """Yield the pairs before `high`, from `low` or else from the present position."""
    if low is not None:
        iterator.seek(low)
    while (key := iterator.key()) is not None and key < high:
        yield key, iterator.value()
        iterator.next()
    _check_end(path, damage, iterator)


def _check_end(path: str, damage: Damage, iterator: Any) -> None:
    """Raise `EngineError` if `iterator` has stopped because a read failed."""
    try:
        iterator.status()  # a bad block ends the iteration, like the end
    except Exception as error:
        # rocksdict has no other sign of RocksDB's status than this text.
        if str(error).startswith("Result incomplete"):
            raise TooManyTombstones from error
        raise _read_error(path, damage, error) from error


@define(slots=True, eq=False)
class RocksView:
    """
    A `View` of a RocksDB database at one moment, for one scan at a time.

    The view is a RocksDB iterator, which sees the content at its creation. A snapshot
    of rocksdict, the Python binding, would not do: it preserves old content for reads
    of single keys, but not for iteration.

    @ivar _hold: tells the compactions, while it exists, that the view holds files.
    @ivar _empty: the keys that the last seek passed without finding any.  The iterator
        has no upper bound, so a seek steps over all deleted keys up to the next key
        that exists.  A range that is read in parts would repeat that for each part.
    """

    _path: str
    _iterator: Any
    _damage: Damage = field(factory=Damage)
    _hold: FileHold | None = None
    _empty: KeyRange = field(init=False, default=KeyRange(b"", b""))

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        iterator, empty = self._iterator, self._empty
        if low in empty:
            if empty.high is None or high <= empty.high:
                return iter(())
            return _scan(self._path, self._damage, iterator, empty.high, high)
        iterator.seek(low)
        if (found := iterator.key()) is None:
            _check_end(self._path, self._damage, iterator)
        self._empty = KeyRange(low, found)
        return _scan(self._path, self._damage, iterator, None, high)

    def close(self) -> None:
        self._iterator = self._hold = None


@define(slots=True, eq=False)
class RocksLookup:
    """A `Lookup` in a snapshot of a RocksDB database."""

    _path: str
    _snapshot: Any
    _damage: Damage

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes = self._snapshot[key]
        except Exception as error:
            # rocksdict has no other sign of a missing key than this text.
            if error.args == ("key not found",):
                return None
            raise _read_error(self._path, self._damage, error) from error
        return value

    def close(self) -> None:
        self._snapshot = None


@define(slots=True, eq=False)
class RocksWrite:
    """
    A `LongWrite` to a RocksDB database.

    @ivar _write: writes one of RocksDB's batches to the database.
    """

    _write: Callable[[WriteBatch], None]
    _batch: WriteBatch = field(factory=partial(WriteBatch, raw_mode=True))

    def add(self, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
        _add_changes(self._batch, changes)

    def remove_range(self, low: bytes, high: bytes) -> None:
        self._batch.delete_range(low, high)

    def commit(self) -> None:
        self._write(self._batch)


def _add_changes(
    writes: WriteBatch, changes: Iterable[tuple[bytes, bytes | None]]
) -> None:
    put = writes.put
    for key, value in changes:
        if value is None:
            writes.delete(key)
        else:
            put(key, value)


@define(slots=True, eq=False)
class RocksEngine:
    """
    The `Engine` that keeps its records in the RocksDB database at `path`.

    @ivar is_bulk: whether an offline command fills it, which needs less memory.
    @ivar open_files: the most files that it keeps open for later reads.
    @ivar _parent: the directory that has the database; by default the one that is above
        `path` now.  None once the engine is closed, like `_pin`.
    @ivar on_close: called when the engine has been closed.
    """

    path: str
    is_bulk: bool = False
    open_files: int = OPEN_FILES
    memory: EngineMemory = field(factory=EngineMemory)
    _parent: Pin | None = field(default=None, kw_only=True)
    on_close: Callable[[], None] = field(default=lambda: None, init=False)
    damage: Damage = field(init=False, factory=Damage)
    _pin: Pin | None = field(default=None, init=False)
    _db: Rdict = field(init=False)
    _write_options: Any = field(init=False)  # its stubs are wrong
    _writeback: Writeback = field(init=False)
    _compactions: Compactions = field(init=False)
    _flush_sequence: int = 0

    def __attrs_post_init__(self) -> None:
        try:
            self._open(self._pin_directory())
        except BaseException:
            self._pin = self._parent = None
            raise

    def _pin_directory(self) -> str:
        """Create the database's directory if needed, pin it, and return its route."""
        try:
            if self._parent is None:
                os.makedirs(self.path, exist_ok=True)
                self._parent = Pin.open(os.path.dirname(self.path))
            with suppress(FileExistsError):
                os.mkdir(self._parent.route(self.path))
            self._pin = Pin.open(self.path, self._parent)
            return self._pin.route(self.path)
        except OSError as error:
            failure = ValueError(f"IO error: {error.strerror}")
            raise _engine_error(self.path, failure) from error

    def _open(self, route: str) -> None:
        options = _options(self.is_bulk, self.open_files, self.memory)
        is_cramped = may_be_cramped(route)
        options.set_disable_auto_compactions(is_cramped)
        # Also passed by name: an existing column family would otherwise be opened with
        # its stored options, and without the cache.
        families = {"default": options}
        try:
            self._db = Rdict(route, options=options, column_families=families)
        except Exception as error:
            raise _engine_error(self.path, error) from error
        # An iterator or a snapshot keeps RocksDB open after `close`, and RocksDB's last
        # act is to delete the files on its route that it does not know.  So the pin
        # must last as long.  rocksdict gives each of them a reference to the function
        # that decodes values, which it never calls in raw mode.
        self._db.set_loads(cast(Any, self._pin))
        self._write_options = WriteOptions()
        self._write_options.disable_wal = True
        self._writeback = Writeback(route, partial(is_writing_files, self._db))
        self._compactions = Compactions(route, self._db, is_cramped)

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(key)
        except Exception as error:
            raise _read_error(self.path, self.damage, error) from error
        return value

    def get_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        try:
            values: Any = self._db.get(list(keys))
        except Exception as error:
            raise _read_error(self.path, self.damage, error) from error
        return cast("list[bytes | None]", values)

    def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        writes = WriteBatch(raw_mode=True)
        _add_changes(writes, batch.items())
        self._write(writes)

    def begin_write(self) -> LongWrite:
        return RocksWrite(self._write)

    def _write(self, writes: WriteBatch) -> None:
        # An engine has no timer, and needs these threads only once its files grow.
        self._writeback.try_start()
        self._compactions.try_start()
        try:
            self._db.write(writes, self._write_options)
        except Exception as error:
            raise _engine_error(self.path, error) from error

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        return _scan(
            self.path, self.damage, _bounded_iterator(self._db, high), low, high
        )

    def try_scan(self, low: bytes, high: bytes, max_skipped: int) -> Iterator[Pair]:
        iterator = _bounded_iterator(self._db, high, max_skipped)
        return _scan(self.path, self.damage, iterator, low, high)

    def begin_flush(self) -> None:
        self._flush_sequence = self._db.latest_sequence_number()
        self._flush(wait=False)

    def flushed(self) -> bool:
        # Each change has a sequence number, and is an entry of a write buffer until its
        # file is durable.  In this order, a buffer that is handed over counts twice.
        buffered = self._property("num-entries-active-mem-table")
        buffered += self._property("num-entries-imm-mem-tables")
        if self._db.latest_sequence_number() - buffered >= self._flush_sequence:
            return True
        self._check_background()
        return False

    def _property(self, name: str) -> int:
        return self._db.property_int_value(f"rocksdb.{name}") or 0

    def _check_background(self) -> None:
        """
        Raise the error of a background flush that has failed, so that callers do not
        wait for that flush forever.
        """
        if self._property("background-errors"):
            self.write({})

    def flush(self) -> None:
        self._flush(wait=True)

    def is_moved(self) -> bool:
        """Whether the path of this open engine now leads to another directory."""
        return self._pin is not None and self._pin.is_moved()

    def _is_unreachable(self) -> bool:
        return self._pin is not None and self._pin.is_unreachable()

    def _flush(self, *, wait: bool) -> None:
        if self._is_unreachable():
            if wait:
                raise EngineError(f"{self.path} was deleted or moved")
            return  # `flushed` stays false, so the Raft log keeps the changes
        try:
            self._db.flush(wait)
        except Exception as error:
            raise _engine_error(self.path, error) from error

    def open_view(self) -> RocksView:
        hold = self._compactions.hold_files()
        return RocksView(self.path, self._db.iter(), self.damage, hold)

    def open_lookup(self) -> RocksLookup:
        return RocksLookup(self.path, self._db.snapshot(), self.damage)

    @property
    def size_bytes(self) -> int:
        return self._property("total-sst-files-size") + self.unflushed_bytes

    @property
    def unflushed_bytes(self) -> int:
        return self._property("cur-size-all-mem-tables")

    @property
    def compaction_bytes(self) -> int:
        size = self._property("live-sst-files-size") + self.unflushed_bytes
        return max(0, min(size, MAX_RESERVE_BYTES) - self._compactions.unfinished_bytes)

    @property
    def held_bytes(self) -> int:
        total = self._property("total-sst-files-size")
        return max(0, total - self._property("live-sst-files-size"))

    @property
    def backlog(self) -> int:
        buffers = self.unflushed_bytes / self.memory.write_buffer
        part = (buffers - 1) / (WRITE_BUFFERS - 1)
        if part >= 1:
            self._check_background()
        if FULL_BACKLOG * part >= SLOW_BACKLOG:
            # RocksDB starts to flush a full buffer only at its next write.  If one
            # large batch has overfilled the buffer, callers would hold that write back.
            self.write({})
        if self._property("num-running-compactions"):  # or waiting would not help
            files = int(self._db.property_value("rocksdb.num-files-at-level0") or 0)
            size = self._property("estimate-pending-compaction-bytes")
            part = max(part, files / LEVEL_0_FILES, size / UNCOMPACTED_BYTES)
        return max(0, int(FULL_BACKLOG * part))

    def reclaim(self) -> None:
        self._compactions.is_requested = True

    @property
    def is_reclaiming(self) -> bool:
        self._compactions.try_start()  # a full disk allows no write that would do this
        return self._compactions.is_requested or self._compactions.is_running

    @property
    def is_reclaim_deferred(self) -> bool:
        return self._compactions.is_deferred

    def close(self) -> None:
        try:
            if self._is_unreachable():
                self._abandon()
            else:
                self._flush_and_close()
        finally:
            self._pin = self._parent = None
            on_close, self.on_close = self.on_close, lambda: None
            on_close()

    def _flush_and_close(self) -> None:
        try:
            self.flush()
        finally:
            self._writeback.stop()
            self._compactions.stop()
            with suppress(Exception):  # of another flush, which is cancelled
                self._db.close()
            self._db.set_loads(cast(Any, None))

    def _abandon(self) -> None:
        """
        Leave RocksDB open until the process ends.  Closing it, even by freeing it,
        would write and delete files in the directory that has taken its path.
        """
        self._writeback.stop()
        self._compactions.stop(cancels=False)
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._db))

    def remove(self, parent: Pin | None = None) -> None:
        """
        Close the engine, and remove its files.

        @param parent: the directory that has the engine, if that is closed already.
        """
        parent = self._parent or parent
        # Closing flushes the engine, which may fail.  The files must be removed anyway.
        with suppress(DiskFull, EngineError):
            self.close()
        if parent is not None:
            _remove_tree(parent, self.path)


def _remove_tree(parent: Pin, path: str) -> None:
    """Remove as much as possible of the directory `path` in `parent`."""
    with suppress(OSError):
        shutil.rmtree(parent.route(path), ignore_errors=True)


def _may_pass(text: str) -> bool:
    """
    Whether RocksDB's error `text` says that the operating system has failed a call,
    which shows nothing about the store's contents, unless a file is missing.
    """
    # Anywhere in the text: RocksDB wraps some of these errors as "Corruption".
    return "IO error" in text and "No such file" not in text


def _engine_error(path: str, error: Exception) -> Exception:
    text = with_real_path(str(error), path)
    if "No space left" in text or "quota exceeded" in text:
        return DiskFull(
            f"no space on the disk for {path}: free some space, then start again"
        )
    if "Permission denied" in text:
        return EngineError(
            f"RocksDB in {path} cannot go on ({text}).  Run kvdb as the owner of these"
            " files, or change the owner of all of them to the user that runs it"
        )
    if _may_pass(text):
        return EngineError(
            f"RocksDB in {path} cannot go on ({text}).  Start this member again: the"
            " error may have passed.  If it persists, check the disk.  Only if the disk"
            " has failed, replace this member (kvdbctl member replace ID), or in a"
            " cluster of one restore a backup, or rescue what can be read (kvdbctl"
            " recover)"
        )
    is_corrupt = _CORRUPT.search(text) and not _NEWER_FORMAT.search(text)
    return (EngineCorrupt if is_corrupt else EngineError)(
        f"RocksDB in {path} cannot go on ({text}).  Check the disk.  If the other"
        " members are healthy, replace this one (kvdbctl member replace ID); otherwise"
        " restore a backup, or rescue what can be read (kvdbctl recover)"
    )


def _read_error(path: str, damage: Damage, error: Exception) -> Exception:
    """
    The error to raise for a failed read of RocksDB.  It is also recorded in `damage`,
    so that the member learns of it.
    """
    if not _may_pass(str(error)):
        return damage.found(str(_engine_error(path, error)))
    text = with_real_path(str(error), path)
    damage.read_failure = (
        f"RocksDB in {path} could not read ({text}).  Try again: the error may have"
        " passed.  If it persists, restart this member and check the disk"
    )
    return EngineUnreadable(damage.read_failure, "Try again, or ask another member.")


def current_engine(filesystem: FileSystem, directory: str) -> str | None:
    """
    The name of the subdirectory of `directory` that holds the RocksDB database in use,
    as the file `CURRENT` gives it; None if that file does not exist.
    """
    path = f"{directory}/{_CURRENT}"
    if not filesystem.exists(path):
        return None
    file = filesystem.open(path)
    try:
        return file.read(0, 256).decode("latin-1").strip()
    finally:
        file.close()


@define(slots=True, eq=False)
class RocksReader:
    """
    A read-only `Engine` for a RocksDB database that no member has open.

    RocksDB writes to the directory of a database even if it is opened read-only, so the
    database's files are linked into a scratch directory, which is opened instead.

    @ivar scratch: the directory for the links, which must be empty.
    """

    path: str
    scratch: str
    damage: Damage = field(init=False, factory=Damage)
    _db: Rdict = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._link_files()
        self._open(_options())

    def _open(self, options: Options) -> None:
        options.create_if_missing(False)
        try:
            self._db = Rdict(
                self.scratch,
                options=options,
                column_families={"default": options},
                access_type=AccessType.read_only(),
            )
        except Exception as error:
            raise self._error(error) from error

    def _link_files(self) -> None:
        for name in os.listdir(self.path):
            if _ROCKS_FILE.fullmatch(name):
                os.symlink(
                    os.path.abspath(f"{self.path}/{name}"), f"{self.scratch}/{name}"
                )

    def _error(self, error: Exception) -> Exception:
        text = str(error).replace(self.scratch, self.path)
        return _engine_error(self.path, ValueError(text))

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(key)
        except Exception as error:
            raise self._error(error) from error
        return value

    def get_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        return [self.get(key) for key in keys]

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        try:
            bounded = _bounded_iterator(self._db, high)
            yield from _scan(self.path, self.damage, bounded, low, high)
        except EngineError as error:
            raise EngineError(str(error).replace(self.scratch, self.path)) from error

    def try_scan(self, low: bytes, high: bytes, max_skipped: int) -> Iterator[Pair]:
        """Scan without a bound, because no member waits for a read-only engine."""
        return self.scan(low, high)

    def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        """Fail with an assertion, because this engine is read-only."""
        raise AssertionError(f"a write to {self.path}, which is read-only")

    def begin_write(self) -> LongWrite:
        """Fail with an assertion, because this engine is read-only."""
        raise AssertionError(f"a write to {self.path}, which is read-only")

    def begin_flush(self) -> None:
        """Do nothing, because a read-only engine has nothing to flush."""

    def flushed(self) -> bool:
        """Return True, because a read-only engine has nothing to flush."""
        return True

    def flush(self) -> None:
        """Do nothing, because a read-only engine has nothing to flush."""

    def open_view(self) -> RocksView:
        return RocksView(self.path, self._db.iter(), self.damage)

    def open_lookup(self) -> RocksLookup:
        return RocksLookup(self.path, self._db.snapshot(), self.damage)

    @property
    def size_bytes(self) -> int:
        return self._db.property_int_value("rocksdb.total-sst-files-size") or 0

    @property
    def unflushed_bytes(self) -> int:
        """Always 0, because a read-only engine writes nothing."""
        return 0

    compaction_bytes = held_bytes = 0
    is_reclaiming = is_reclaim_deferred = False
    backlog = 0

    def reclaim(self) -> None:
        """Do nothing, because a read-only engine must not compact its files."""

    def close(self) -> None:
        self._db.close()


@define(slots=True, eq=False)
class RocksEngines:
    """
    The `Engines` of a member: RocksDB databases in subdirectories of `directory`.

    The directory is pinned in `filesystem` from `open` until the engine in use is
    closed.

    @ivar in_background: runs the closing and removal of an engine, which wait for the
        disk, outside the reactor.
    @ivar is_bulk: whether an offline command fills them, which needs less memory.
    @ivar open_files: the most files that each keeps open for later reads.
    """

    filesystem: RealFileSystem
    directory: str
    in_background: Callable[[Callable[[], None]], object] = lambda work: work()
    _current: RocksEngine | None = None
    is_bulk: bool = field(default=False, kw_only=True)
    open_files: int = field(default=OPEN_FILES, kw_only=True)
    memory: EngineMemory = field(factory=EngineMemory, kw_only=True)
    _discarded: set[RocksEngine] = field(factory=set, init=False)  # and not yet removed
    _pin: Pin | None = field(default=None, init=False)

    def open(self) -> Engine:
        self._unpin()
        self.filesystem.make_directory(self.directory)
        self._pin = self.filesystem.pin(self.directory)
        try:
            self._current = self._open_engine(self._clear_up())
        except BaseException as error:
            self._unpin()
            clear_frames(error.__traceback__)  # which would keep the descriptor open
            raise
        self._current.on_close = self._unpin
        return self._current

    def _unpin(self) -> None:
        if self._pin is not None:
            self.filesystem.unpin(self._pin)
            self._pin = None

    def _open_engine(self, path: str) -> RocksEngine:
        return RocksEngine(
            path, self.is_bulk, self.open_files, self.memory, parent=self._pin
        )

    def _remove_files(self, path: str) -> None:
        if self._pin is not None:
            _remove_tree(self._pin, path)

    def _clear_up(self) -> str:
        """Remove what a crash has left, and return the path of the engine in use."""
        name = current_engine(self.filesystem, self.directory)
        if name is None:
            name = _FIRST
            self._check_unnamed()
            # Durable before it is named: otherwise a crash could leave the name of a
            # missing engine, and an empty one would be created in its place.
            self.filesystem.make_directory(f"{self.directory}/{name}")
            self._write_current(name)
        elif not (
            ENGINE_NAME.fullmatch(name)
            and self.filesystem.exists(f"{self.directory}/{name}")
        ):
            raise _engine_error(
                self.directory,
                ValueError(f"{_CURRENT} names {name[:50]!r}, which is not found"),
            )
        for other in self.filesystem.list(self.directory):
            if other in (f"{_CURRENT}.new", f"{INSTANCE}.new", SCRATCH_NAME):
                # left by a crash, like the engines below
                self.filesystem.remove(f"{self.directory}/{other}")
            elif other != name and ENGINE_NAME.fullmatch(other):
                self._remove_files(f"{self.directory}/{other}")
        path = f"{self.directory}/{name}"
        files = self.filesystem.list(path)
        if _CURRENT not in files and any(one.endswith(".sst") for one in files):
            # RocksDB would create an empty database, and remove the old one's manifest,
            # without which nothing can be rescued.
            raise _engine_error(path, ValueError(f"{_CURRENT} is missing"))
        return path

    def _check_unnamed(self) -> None:
        """
        Check that a store directory is new if it lacks the file `CURRENT`, which names
        the RocksDB database in use.  Opening the directory removes all databases but
        one, and must not remove one with data.

        @raise EngineError: a database other than the initial `engine-00000001` exists.
        """
        for other in self.filesystem.list(self.directory):
            if ENGINE_NAME.fullmatch(other) and other != _FIRST:
                raise _engine_error(
                    self.directory, ValueError(f"{_CURRENT} is missing")
                )

    def _write_current(self, name: str) -> None:
        path = f"{self.directory}/{_CURRENT}"
        replace_file(self.filesystem, path, name.encode() + b"\n")

    def missing_file(self) -> str | None:
        assert self._current is not None, "checked before it was opened"
        if self._pin is not None and self._pin.is_moved():
            return self.directory
        if self._current.is_moved():
            return self._current.path
        for directory in (self.directory, self._current.path):
            # RocksDB has a file of the same name in its own directory.
            if not self.filesystem.exists(f"{directory}/{_CURRENT}"):
                return f"{directory}/{_CURRENT}"
        return None

    def stage(self) -> Engine:
        names = self.filesystem.list(self.directory)
        numbers = [int(name[7:]) for name in names if ENGINE_NAME.fullmatch(name)]
        path = f"{self.directory}/engine-{max(numbers) + 1:08}"
        try:
            return self._open_engine(path)
        except BaseException:
            self._remove_files(path)
            raise

    def open_scratch(self) -> DiskScratchFile:
        return DiskScratchFile.create(
            self.filesystem, self.directory, self.in_background
        )

    def switch(self, staged: Engine) -> None:
        assert isinstance(staged, RocksEngine)
        before = self._current
        assert before is not None
        self._write_current(staged.path.rpartition("/")[2])
        self._current = staged
        staged.on_close, before.on_close = before.on_close, staged.on_close
        self.discard(before)

    def discard(self, staged: Engine) -> None:
        assert isinstance(staged, RocksEngine)
        self._discarded.add(staged)
        self.in_background(partial(self._remove, staged, self._pin))

    def _remove(self, engine: RocksEngine, parent: Pin | None) -> None:
        try:
            engine.remove(parent)
        finally:
            self._discarded.discard(engine)

    @property
    def is_discarding(self) -> bool:
        return bool(self._discarded)
