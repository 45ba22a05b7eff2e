"""
Reads backups, and verifies all their checksums.
"""

from __future__ import annotations

import hashlib
import os
import re
import struct
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final

from attrs import define, evolve, field, frozen

from kvdb.core.backup.file_format import (
    BackupHeader,
    BackupReader,
    BadBackup,
    EtcdBackup,
    LaterBackup,
)
from kvdb.core.store.commands import Member
from kvdb.core.store.engine.base import Pair
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.layout import SINGLE_PREFIX
from kvdb.core.store.pair_kinds import (
    MEMBERS,
    MEMBERSHIP,
    OUTCOMES,
    RECORDS,
    kind_of,
)
from kvdb.core.store.snapshots.snapshot import (
    SNAPSHOT_FORMAT,
    SNAPSHOT_MAGIC,
    BadSnapshot,
    SnapshotReader,
)
from kvdb.core.store.store import Store
from kvdb.tools.offline.directory import Progress
from kvdb.tools.offline.sources import Source

ARCHIVE_READ_BYTES: Final = 256 << 10
"""The number of bytes that are read from a backup file at a time."""

ARCHIVE_REMEDY: Final = "copy the backup again from its source, or take a new one"

_LENGTHS: Final = struct.Struct(">II")
_SNAPSHOT_START: Final = re.compile(b"." + SNAPSHOT_MAGIC + b"(..)", re.DOTALL)


def is_key(pair: Pair) -> bool:
    """
    Whether a record of the storage engine holds a client's key, not internal state.
    """
    return pair[0].startswith(RECORDS.prefix)


@frozen(slots=True)
class Contents:
    """
    A summary of a backup.

    @ivar keys: the number of keys.
    @ivar members: the members of the cluster.
    @ivar outcomes: the number of write outcomes that are kept for retries.
    @ivar size: the size of the file, in bytes.
    @ivar sha256: the checksum at the end of the file, which identifies the backup.
    @ivar digest: the SHA-256 of all keys with their values and revisions.
    @ivar store_format: the format of the store in it.
    """

    header: BackupHeader
    keys: int
    members: Sequence[Member]
    outcomes: int
    size: int
    sha256: str
    digest: str
    store_format: int


@define(slots=True, eq=False)
class ContentDigest:
    """
    The SHA-256 of all keys with their records (value, revisions, version).  For each
    key, in order: the lengths of key and record (4 bytes each, big-endian), the key
    without its leading `k`, the record.  A backup and a cluster restored from it have
    the same digest.

    @ivar keys: the number of keys.
    """

    keys: int = 0
    _sha256: hashlib._Hash = field(factory=hashlib.sha256)

    def add(self, pairs: Iterable[Pair]) -> None:
        """
        Add records of the storage engine to the digest.  Records that hold internal
        state, not a client's key, are ignored.
        """
        parts: list[bytes] = []
        for pair in pairs:
            if is_key(pair):
                key, record = pair[0][1:], pair[1]
                self.keys += 1
                parts += (_LENGTHS.pack(len(key), len(record)), key, record)
        self._sha256.update(b"".join(parts))

    def text(self) -> str:
        """Return the digest of the keys added so far, in hexadecimal."""
        return self._sha256.hexdigest()


@define(slots=True, eq=False)
class _BackupState:
    """Collects a backup's internal state, such as its members, while it is read."""

    members: list[Member] = field(factory=list)
    learners: Sequence[int] = ()
    outcomes: int = 0
    _state: dict[bytes, bytes | None] = field(factory=dict)

    def add(self, pairs: Iterable[Pair]) -> None:
        for key, value in pairs:
            if key.startswith(SINGLE_PREFIX):
                self._state[key] = value
            kind = kind_of(key)
            if kind is MEMBERS:
                self.members.append(MEMBERS.decode(key[1:], value)[1])
            elif kind is OUTCOMES:
                self.outcomes += 1
            elif kind is MEMBERSHIP:
                self.learners = MEMBERSHIP.decode(b"", value).learners

    def all_members(self) -> list[Member]:
        """
        Return the backup's members, with the learners marked.  The roles are known only
        when the whole backup has been read.
        """
        learners = self.learners
        return [evolve(one, learner=one.id in learners) for one in self.members]

    def check(self, header: BackupHeader, snapshot: SnapshotReader) -> int:
        """
        Check that the snapshot and the store in a backup match the backup's header, and
        return the store's format.

        @raise BadBackup: the contents differ from the header.
        @raise StoreFormatError: a later release wrote the store.
        """
        engines = MemoryEngines()
        engines.open().write(self._state)
        try:
            store = Store.open(engines)
        except (struct.error, ValueError) as error:
            raise BadBackup(f"the store in the backup is invalid: {error}") from error
        for what, in_header, in_contents in (
            ("cluster", f"{header.cluster_id:016x}", f"{store.cluster_id:016x}"),
            ("index", header.applied_index, snapshot.index),
            ("term", header.applied_term, snapshot.term),
            ("index", header.applied_index, store.applied_index),
            ("term", header.applied_term, store.applied_term),
            ("revision", header.revision, store.revision),
            ("compacted revision", header.compacted_revision, store.compacted_revision),
        ):
            if in_header != in_contents:
                raise BadBackup(
                    f"the header of the backup has {what} {in_header}, but its contents"
                    f" {what} {in_contents}"
                )
        return store.format_version


def verify(path: str | Source, progress: Progress) -> Contents:
    """
    Read the whole backup at `path`, verify its checksums, and return its summary.

    @raise BadBackup: the backup is damaged or incomplete.
    @raise StoreFormatError: a later release wrote the store in it.
    """
    return read_through(path, lambda pairs: None, progress)


def read_through(
    path: str | Source, sink: Callable[[Sequence[Pair]], None], progress: Progress
) -> Contents:
    """
    Read and verify the whole backup at `path`, pass its engine records to `sink` in
    batches, and return its summary.

    @raise BadBackup: the backup is damaged or incomplete; discard what `sink` received.
    @raise StoreFormatError: a later release wrote the store in it.
    """
    if isinstance(path, str):
        with open(path, "rb") as file:
            return read_through(Source(path, file, b"", None), sink, progress)
    try:
        return read_contents(path, sink, progress)
    except (EtcdBackup, LaterBackup) as error:  # the text says what to do
        raise type(error)(f"{path.name}: {error}") from error
    except BadBackup as error:
        raise BadBackup(
            f"{path.name}: {error}.  What to do: {ARCHIVE_REMEDY}"
        ) from error


def read_contents(
    source: Source, sink: Callable[[Sequence[Pair]], None], progress: Progress
) -> Contents:
    """Like `read_through`, but its errors name neither the source nor a remedy."""
    reader, snapshot = BackupReader(), SnapshotReader()
    digest, state = ContentDigest(), _BackupState()
    rest = iter(partial(source.file.read, ARCHIVE_READ_BYTES), b"")
    for data in chain([source.start], rest):
        for chunk in reader.feed(data):
            pairs = _pairs_of(snapshot, chunk)
            try:
                state.add(pairs)
            except (struct.error, ValueError) as error:
                raise BadBackup(f"its members are invalid: {error}") from error
            try:
                sink(pairs)
            except (struct.error, ValueError) as error:
                raise BadBackup(f"its data is invalid: {error}") from error
            digest.add(pairs)
        if data:
            progress(reader.size)
    header = reader.finish()
    if not snapshot.whole:
        raise BadBackup("the snapshot in the backup is truncated")
    store_format = state.check(header, snapshot)
    return Contents(
        header,
        digest.keys,
        state.all_members(),
        state.outcomes,
        reader.size,
        reader.digest,
        digest.text(),
        store_format,
    )


def _pairs_of(snapshot: SnapshotReader, chunk: bytes) -> list[Pair]:
    try:
        return snapshot.decode(chunk)
    except BadSnapshot as error:
        if (version := _snapshot_format(chunk)) > SNAPSHOT_FORMAT:
            raise LaterBackup(
                f"the backup has a snapshot of format {version}, this release of kvdb"
                f" reads {SNAPSHOT_FORMAT}: use a later release"
            ) from error
        raise BadBackup(f"the snapshot in the backup is invalid: {error}") from error


def _snapshot_format(chunk: bytes) -> int:
    """The format version in the first chunk of a snapshot; 0 for other chunks."""
    found = _SNAPSHOT_START.match(chunk)
    return 0 if found is None else int.from_bytes(found[1], "big")


def size_of(path: str) -> int:
    """The size of a file, in bytes."""
    return os.path.getsize(path)
