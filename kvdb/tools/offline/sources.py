"""
Opens a stored source of data, for `snapshot restore`, `snapshot verify`, `import`,
`export --from` and `rollback --from`.

::

    a continuous backup, by URL or directory         ContinuousSource
    a backup file of kvdb                            Source
    a directory of backup files                      Source: the newest of them
    a snapshot, database or data directory of etcd   Source, with `is_of_etcd`

Each kind has one reader, which checks the content while it copies it into a store:
`backups.point_in_time`, `backups.archive` and `etcd.restore`.  So a command cannot
accept what another refuses.

Rules:

* nothing in a source is changed;
* an encrypted source is decrypted while it is read, with the keys that the environment
  names (`kvdb.core.backup.encryption`);
* a database that a running etcd has locked is refused, and no etcd can start on a
  database while it is read.
"""

from __future__ import annotations

import fcntl
import io
import os
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import BinaryIO, Final

from attrs import frozen

from kvdb.core.backup.encryption import AGE_MAGIC, Identities
from kvdb.core.backup.file_directory import newest_backup
from kvdb.core.backup.file_format import HEADER_BYTES, BadBackup
from kvdb.core.backup.histories import Selection
from kvdb.core.backup.names import split_selector
from kvdb.core.backup.pieces import PieceFile, pieces_of, written_by
from kvdb.core.backup.storage.destination import is_continuous, open_storage
from kvdb.core.backup.storage.interface import Storage
from kvdb.core.backup.storage.patience import Patience
from kvdb.core.bolt.pages import begins_bolt_file
from kvdb.core.wal.filesystem import DirectoryInUse
from kvdb.tools.offline.directory import UnusableDirectory
from kvdb.tools.offline.files import etcd_member_directory, is_directory

_OTHER_FILES: Final = {
    b"\x1f\x8b": "compressed: unpack it with gunzip",
    b"PK\x03\x04": "compressed: unpack it with unzip",
    b"\xfd7zXZ": "compressed: unpack it with unxz",
    b"\x28\xb5\x2f\xfd": "compressed: unpack it with unzstd",
    b"\xff\xfe": "text in UTF-16, as > of PowerShell writes it",
    b"-----BEGIN AGE": "in the text form of age: decrypt it with age --decrypt",
    b'{"': "JSON, not a snapshot",
}
"""Describes, by their first bytes, files that may be mistaken for a backup."""


@frozen(slots=True)
class Source:
    """
    An open backup file of kvdb, or an open snapshot or database of etcd.

    @ivar name: what messages call it.
    @ivar start: the first bytes of the file, which have already been read from it.
    @ivar member: etcd's directory `member` if the file is the database in it.
    @ivar notes: what the user must be told about the choice of the file.
    @ivar is_encrypted: whether `file` yields the decrypted content of the stored file.
    """

    name: str
    file: BinaryIO
    start: bytes
    member: str | None
    notes: Sequence[str] = ()
    is_encrypted: bool = False

    @property
    def is_of_etcd(self) -> bool:
        """Whether the source comes from etcd, and is not a backup of kvdb."""
        return self.member is not None or begins_bolt_file(self.start)

    @property
    def size(self) -> int:
        """The size of the file in bytes; 0 for a pipe."""
        return os.fstat(self.file.fileno()).st_size


@frozen(slots=True)
class ContinuousSource:
    """A continuous backup that is to be read."""

    storage: Storage


def open_continuous(url: str, patience: Patience | None = None) -> ContinuousSource:
    """
    Open the continuous backup at `url`, or one of its histories for `URL#HISTORY`.

    @param patience: with this, reads wait for a busy storage.
    @raise StorageError: the URL is invalid.
    """
    place, wanted = split_selector(url)
    storage = open_storage(place, os.environ, patience=patience)
    return ContinuousSource(Selection(storage, "", wanted) if wanted else storage)


@contextmanager
def open_source(
    path: str, name: str | None = None, patience: Patience | None = None
) -> Iterator[Source | ContinuousSource]:
    """
    Find out what kind of source the path or URL `path` names, and open it.

    @param name: what messages call a file, if not by its `path`.
    @param patience: with this, reads wait for a busy storage.
    @raise BadBackup: the file is of another kind, or no backup is the newest.
    @raise DirectoryInUse: etcd is running on the database.
    @raise OSError, StorageError: the source cannot be read.
    @raise UnusableDirectory: the path is a directory without a source.
    """
    if is_continuous(path):
        yield open_continuous(path, patience)
        return
    name, member = name or path, etcd_member_directory(path)
    notes = []
    if member is not None:
        path = f"{member}/snap/db"
    elif is_directory(path):
        newest = newest_backup(Path(path))
        if newest is None:
            raise UnusableDirectory(
                f"{name} is a directory, but not a data directory of etcd: it has no"
                " member/snap/db.  Nor has it a backup named kvdb-TIME.backup"
            )
        path = name = str(newest)
        notes.append(f"using {name}, the newest backup in its directory")
    with open(path, "rb") as stored, _decrypted(name, stored) as (file, start):
        source = Source(name, file, start, member, notes, file is not stored)
        for magic, what in _OTHER_FILES.items():
            if source.start.startswith(magic):
                raise BadBackup(f"{name} is {what}")
        if source.is_of_etcd and file.seekable():
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                raise DirectoryInUse(
                    f"{name} is in use by a running etcd: stop it, or use a snapshot"
                    " from `etcdctl snapshot save`"
                ) from None
        yield source


@contextmanager
def _decrypted(name: str, stored: BinaryIO) -> Iterator[tuple[BinaryIO, bytes]]:
    """Yield a file with the plain content of `stored`, and its first bytes."""
    start = stored.read(HEADER_BYTES)
    if not start.startswith(AGE_MAGIC):
        yield stored, start
        return
    decrypt = Identities.of(os.environ).decrypt
    pieces = written_by(partial(decrypt, name, chain([start], pieces_of(stored))))
    with closing(pieces):
        file = io.BufferedReader(_DecryptedFile(pieces, stored.fileno()))
        try:
            start = file.read(HEADER_BYTES)
        except BadBackup as error:
            raise BadBackup(f"{name}: {error}") from error
        yield file, start


class _DecryptedFile(PieceFile):
    """Decrypted pieces, with the stored file's descriptor for its size and identity."""

    def __init__(self, pieces: Iterator[bytes], descriptor: int) -> None:
        super().__init__(pieces)
        self._descriptor = descriptor

    def fileno(self) -> int:
        return self._descriptor
