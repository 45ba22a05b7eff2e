"""
Opens existing data directories for reading, and creates new ones.

Rules:

* a directory that is in use by a member is refused;
* nothing here changes an existing data directory;
* a new directory has a temporary name until it is complete and durable, so an
  unfinished one is never mistaken for a data directory;
* an empty directory may be a mount point, which cannot be replaced.  Its contents are
  built in a subdirectory and then moved up, the log last: until the log is there, a
  member refuses to start (`kvdb.core.wal.data_directory`).
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.common.scratch_directory import scratch_directory
from kvdb.core.backup.member_notes import NoteFiles
from kvdb.core.node.storage.log_and_store import open_log_and_store
from kvdb.core.store.engine.base import (
    FULL_BACKLOG,
    Engine,
    EngineError,
    Engines,
    ScratchFile,
)
from kvdb.core.store.engine.rocks import RocksEngines, RocksReader, current_engine
from kvdb.core.store.store import Store
from kvdb.core.wal.aside import is_data
from kvdb.core.wal.data_directory import UNFINISHED, etcd_refusal, has_log, why_unusable
from kvdb.core.wal.filesystem import DirectoryInUse, FileSystem, hold_lock
from kvdb.core.wal.instance import InstanceFile
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.tools.offline.committed import Overlay
from kvdb.tools.offline.files import (
    ReadOnlyFileSystem,
    SharedLock,
    is_directory,
    real_filesystem,
)

OWN_NAMES: Final = frozenset({"log", "store"})
"""The names of the subdirectories of a data directory."""

RESTORE_BUFFER_BYTES: Final = 32 << 20
"""The unflushed bytes in the engine at which a restore waits for the disk."""

Progress = Callable[[int], None]
"""A progress callback, called with the total number of bytes read so far."""


class UnusableDirectory(Exception):
    """
    An offline command cannot use a path or an option; the message says what to do.
    """


@frozen(slots=True)
class OfflineDisk:
    """
    The file system, storage engines and randomness with which `restore` and `recover`
    create data directories.

    @ivar engines: returns the engines of a store directory.
    @ivar entropy: returns the given number of unpredictable bytes.
    """

    filesystem: FileSystem
    engines: Callable[[str], Engines]
    entropy: Callable[[int], bytes]


def real_disk() -> OfflineDisk:
    """The file system, engines and randomness of this machine."""
    filesystem = real_filesystem()
    return OfflineDisk(
        filesystem,
        lambda path: RocksEngines(filesystem, path, is_bulk=True),
        os.urandom,
    )


def keep_pace(engine: Engine) -> None:
    """Wait for the disk if an engine that is being filled holds much in memory."""
    if engine.unflushed_bytes >= RESTORE_BUFFER_BYTES or engine.backlog >= FULL_BACKLOG:
        engine.flush()


# Existing directories.


@frozen(slots=True)
class OneEngine:
    """Implements `Engines` for a single engine that is only read."""

    _engine: Engine
    directory: str
    is_discarding = False

    def open(self) -> Engine:
        return self._engine

    def missing_file(self) -> str | None:
        return None

    def stage(self) -> Engine:
        """Raise an error, because a read-only store cannot install a snapshot."""
        raise AssertionError("a read-only store cannot install a snapshot")

    def open_scratch(self) -> ScratchFile:
        """Raise an error, because nothing may be written beside a read-only store."""
        raise AssertionError("a read-only store has no temporary files")

    def switch(self, staged: Engine) -> None:
        """Do nothing: a read-only store never has a staged engine to switch to."""

    def discard(self, staged: Engine) -> None:
        """Do nothing: a read-only store never has a staged engine to discard."""


@frozen(slots=True)
class LockedDirectory:
    """
    A data directory that an offline command has locked, so that no member starts in it.
    """

    directory: str
    _lock: SharedLock

    def check(self) -> None:
        """
        Check that no member was started in the directory since it was opened.

        @raise DirectoryInUse: the directory had no lock file, and a member was started
            in it.
        """
        # A missing lock file is not created, since nothing here may be changed.
        if not self._lock.held and os.path.exists(self._lock.path):
            raise DirectoryInUse(
                f"a node was started in {self.directory} meanwhile, so the data read"
                " may be inconsistent: stop the node first"
            )


@contextmanager
def locked(directory: str, *, needs_log: bool = True) -> Iterator[LockedDirectory]:
    """
    Lock a data directory, so that no member can start in it during the `with` block.

    @param needs_log: whether a directory without a log is refused.
    @raise DirectoryInUse: a member uses the directory, or, if there was no lock file,
        was started in it during the block.
    @raise OSError: the directory cannot be accessed.
    @raise UnusableDirectory: the path is not a data directory.
    """
    if why := why_unusable(ReadOnlyFileSystem(), directory):
        raise UnusableDirectory(why)
    if needs_log and not is_directory(f"{directory}/log"):
        raise UnusableDirectory(
            f"{directory} is not a kvdb data directory: {directory}/log not found"
        )
    lock = ReadOnlyFileSystem().lock(f"{directory}/log/lock")
    try:
        kept = LockedDirectory(directory, lock)
        try:
            yield kept
        except Exception:
            kept.check()  # a member that was started meanwhile can be the cause
            raise
        kept.check()
    finally:
        lock.release()


@contextmanager
def read_log(directory: str) -> Iterator[WriteAheadLog]:
    """
    Open the log of a data directory as a starting member would, but without changing
    it.

    @raise CorruptLog: the log is damaged.
    """
    log = WriteAheadLog.open(ReadOnlyFileSystem(), f"{directory}/log", Clock())
    try:
        yield log
    finally:
        log.close()


@contextmanager
def read_engine(directory: str) -> Iterator[RocksReader]:
    """
    Open the storage engine of a data directory for reading.

    @raise EngineError: the engine cannot be read.
    @raise UnusableDirectory: the directory has no engine.
    """
    store = f"{directory}/store"
    name = current_engine(ReadOnlyFileSystem(), store)
    if name is None:
        raise UnusableDirectory(
            f"{store}/CURRENT not found: this member has no keys yet"
        )
    path = f"{store}/{name}"
    if "/" in name or not is_directory(path):
        raise EngineError(f"{store}/CURRENT names {name[:50]!r}, which does not exist")
    with scratch_directory() as scratch:
        engine = RocksReader(path, scratch)
        try:
            yield engine
        finally:
            engine.close()


@contextmanager
def read_store(directory: str) -> Iterator[Store]:
    """
    Open the store of a data directory.  Changes to the store stay in memory.

    @raise EngineError: the store cannot be read.
    @raise UnusableDirectory: the directory has no store.
    """
    with read_engine(directory) as engine:
        yield open_store(Overlay(engine), engine.path)


def open_store(engine: Overlay, path: str) -> Store:
    """
    Open the store in `engine`, an overlay on the engine in the directory `path`.

    @raise EngineError: the store cannot be read.
    """
    try:
        return Store.open(OneEngine(engine, os.path.dirname(path)))
    except (struct.error, ValueError) as error:
        raise EngineError(
            f"the state in {path} is invalid ({error}): run kvdbctl fsck"
        ) from error


# New directories.


def other_owner(directory: str) -> tuple[int, int] | None:
    """
    Return the user that a member will probably run as in `directory`, if that is not
    the current user.  That user is the owner of the directory, or else of its nearest
    existing parent.

    @return: the user and group ids; None if the owner is the current user, or root,
        whose directories say nothing about the member's user.
    """
    # The new directory is not handed over with chown: as the owner of its parent, that
    # user could replace it by a link to any file before the chown.
    path = os.path.realpath(directory)
    while not os.path.lexists(path):
        path = os.path.dirname(path)
    found = os.stat(path)
    if found.st_uid in (0, os.geteuid()):
        return None
    return found.st_uid, found.st_gid


@contextmanager
def new_directory(filesystem: FileSystem, directory: str) -> Iterator[str]:
    """
    Create a data directory, or fill an empty one.  The caller writes `log` and `store`
    into the temporary directory that is yielded, and they are moved into place when
    they are durable.  After an error nothing is left.

    @raise DirectoryInUse: a member uses the temporary directory.
    @raise UnusableDirectory: the path cannot be used, for example if it is not empty.
    """
    path = os.path.realpath(directory)
    if os.path.lexists(path) and not os.path.isdir(path):
        raise UnusableDirectory(f"{directory} is not a directory")
    in_place = os.path.isdir(path)
    made = f"{path}/{UNFINISHED}" if in_place else path + UNFINISHED
    if in_place:
        _check_empty(filesystem, directory)
    if os.path.lexists(made) and (os.path.islink(made) or not os.path.isdir(made)):
        raise UnusableDirectory(f"{made} exists, and is not a directory: remove it")
    try:
        filesystem.make_directory(made)
        with _lock_working_directory(made, path):
            try:
                yield made
                _sync_tree(filesystem, made)
                try:
                    if in_place:
                        _move_up(filesystem, made, path)
                    else:
                        filesystem.rename(made, path)
                except OSError as error:
                    if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                        raise
                    raise _not_empty(directory) from error  # it was filled meanwhile
                filesystem.sync_directory(os.path.dirname(made))
            except BaseException:
                with suppress(OSError):
                    _undo_partial_move(path)
                shutil.rmtree(made, ignore_errors=True)
                raise
    except (KeyboardInterrupt, SystemExit):
        with suppress(OSError):
            os.rmdir(
                made
            )  # if interrupted before `_lock_working_directory` has locked it
        raise


def _not_empty(directory: str) -> UnusableDirectory:
    return UnusableDirectory(
        f"{directory} is not empty: name a new directory, or an empty one"
    )


def _check_empty(filesystem: FileSystem, directory: str) -> None:
    """
    Check that `directory` holds only what an empty volume has, data that was moved
    aside, or what a killed restore or recovery has left.

    @raise UnusableDirectory: the directory holds anything else.
    """
    names = set(filter(is_data, os.listdir(directory))) - {UNFINISHED}
    for name in sorted(OWN_NAMES & names):
        path = f"{directory}/{name}"
        if os.path.ismount(path):
            raise UnusableDirectory(
                f"{path} is a mount point: name a new directory, and then move the"
                " files of its log and its store to their places"
            )
        if os.path.isdir(path) and not os.listdir(path):
            names.discard(name)
    if _is_half_moved(directory):
        names.discard("store")
    if why := etcd_refusal(filesystem, directory):
        raise UnusableDirectory(why)
    if names:
        raise _not_empty(directory)


def _move_up(filesystem: FileSystem, made: str, path: str) -> None:
    """Move the store and the log from `made` into its parent `path`."""
    filesystem.rename(f"{made}/store", f"{path}/store")
    # The log completes the directory, so it must not reach the disk before the store.
    filesystem.sync_directory(made)
    filesystem.sync_directory(path)
    filesystem.rename(f"{made}/log", f"{path}/log")
    os.rmdir(made)


def _is_half_moved(path: str) -> bool:
    """Whether `_move_up` has moved the store into `path`, but not the log."""
    made = f"{path}/{UNFINISHED}"
    return (
        os.path.isdir(f"{path}/store")
        and os.path.isdir(made)
        and os.listdir(made) == ["log"]
        and not has_log(ReadOnlyFileSystem(), path)
    )


def _undo_partial_move(path: str) -> None:
    """
    Move the store back into the working directory, if a restore or recovery was
    interrupted after moving the store into `path` but before moving the log.
    """
    if _is_half_moved(path):
        os.rename(f"{path}/store", f"{path}/{UNFINISHED}/store")


@contextmanager
def _lock_working_directory(made: str, path: str) -> Iterator[None]:
    """Lock `made`, the working directory for `path`, and then empty it."""
    in_use = UnusableDirectory(f"{made} is in use by another process")
    # Another run may rename or remove it before it is locked here.
    try:
        fd = os.open(made, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    except FileNotFoundError:
        raise in_use from None
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_ours = os.path.samestat(os.fstat(fd), os.stat(made))
        except (BlockingIOError, FileNotFoundError):
            is_ours = False
        if not is_ours:
            raise in_use
        _undo_partial_move(path)
        _remove_unfinished(made)
        yield
    finally:
        os.close(fd)


def _remove_unfinished(made: str) -> None:
    """Remove what a killed restore or recovery has left in its working directory."""
    left = os.listdir(made)
    if not OWN_NAMES.issuperset(left):
        raise UnusableDirectory(f"{made} exists, and has unknown contents: remove it")
    if os.path.exists(f"{made}/log/lock"):
        hold_lock(f"{made}/log/lock").release()
    for name in left:
        shutil.rmtree(f"{made}/{name}")


def _sync_tree(filesystem: FileSystem, directory: str) -> None:
    """Sync all files and directories in a directory."""
    for path, _, names in os.walk(directory):
        for name in names:
            file = filesystem.open(f"{path}/{name}")
            try:
                file.sync()
            finally:
                file.close()
        filesystem.sync_directory(path)


def write_log(
    disk: OfflineDisk,
    directory: str,
    node_id: int,
    store: Store,
    origin: int | None = None,
) -> None:
    """
    Create the log of a new member that starts with the contents of `store`.

    @param origin: the id of the cluster that those contents come from, if any.  With
        one, the new cluster's first leader advances the revision.
    """
    instance_id = int.from_bytes(disk.entropy(8), "big") >> 1 | 1
    log = WriteAheadLog.open(disk.filesystem, f"{directory}/log", Clock())
    try:
        log.set_identity(WalIdentity(store.cluster_id, node_id, instance_id))
        open_log_and_store(log, store)
        InstanceFile(disk.filesystem, f"{directory}/store").write(instance_id)
        if origin is not None:
            NoteFiles(disk.filesystem, log.directory).note_origin(origin)
        result_of(log.sync())
    finally:
        log.close()


def result_of(done: Deferred[None]) -> None:
    """Raise the error of a Deferred that has already fired, if it failed."""
    results: list[object] = []
    done.addBoth(results.append)
    assert results, "the file system must be synchronous"
    if isinstance(results[0], Failure):
        results[0].raiseException()
