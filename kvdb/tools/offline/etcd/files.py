"""
Checks the files of etcd as a whole.  A data directory of etcd has::

    member/snap/db       the database; a snapshot is a copy of it, and its SHA-256
    member/wal/*.wal     the log, which may be ahead of the database

Rule: outside a data directory, a file without a checksum is refused unless the user
allows it: it may be a truncated snapshot, or a database that lags behind its log.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO, Final

from kvdb.core.backup.file_format import EtcdBackup
from kvdb.core.bolt.reader import BadBoltFile, BoltReader
from kvdb.tools.offline.directory import Progress
from kvdb.tools.offline.files import is_directory
from kvdb.tools.offline.sources import Source

ETCD_READ_BYTES: Final = 1 << 20
"""The number of bytes of an etcd snapshot that are hashed or copied at a time."""

_SECTOR_BYTES: Final = 512
_CHECKSUM_BYTES: Final = 32


@contextmanager
def seekable_file(source: Source, scratch: str) -> Iterator[BinaryIO]:
    """
    Yield the file of `source` for random access.  A pipe is first copied to a file
    without a name in the directory `scratch`.
    """
    if source.file.seekable():
        yield source.file
        return
    with tempfile.TemporaryFile(dir=scratch) as copy:
        copy.write(source.start)
        shutil.copyfileobj(source.file, copy, ETCD_READ_BYTES)
        yield copy


def check_file(file: BinaryIO, reader: BoltReader, progress: Progress) -> bool:
    """
    Check the length of an etcd file, and the SHA-256 at its end if it has one.  As in
    etcd, the length shows whether it has one.

    @return: whether the file has a checksum.
    @raise BadBoltFile: the file is damaged or truncated.
    """
    size = file.seek(0, os.SEEK_END)
    rest = size % _SECTOR_BYTES
    if size < reader.pages * reader.page_bytes or rest not in (0, _CHECKSUM_BYTES):
        raise BadBoltFile(
            f"it is truncated, or has surplus bytes: it has {size} bytes, and a"
            " snapshot of its pages would have"
            f" {reader.pages * reader.page_bytes + _CHECKSUM_BYTES}"
        )
    if not rest:
        return False
    file.seek(0)
    digest, left = hashlib.sha256(), size - rest
    while left and (part := file.read(min(left, ETCD_READ_BYTES))):
        digest.update(part)
        left -= len(part)
        progress(size - left)
    if file.read() != digest.digest():
        raise BadBoltFile("its SHA-256 does not match, so it is damaged")
    return True


def find_log(source: Source, has_checksum: bool, may_be_bare: bool) -> str | None:
    """
    Return the directory of the log that belongs to etcd's database; None if there is no
    log to compare the database with.

    @param may_be_bare: whether to accept a database that has neither log nor checksum.
    @raise EtcdBackup: nothing shows that the database is complete.
    """
    if source.member is not None and is_directory(f"{source.member}/wal"):
        return f"{source.member}/wal"
    if has_checksum or may_be_bare:
        return None
    if source.member is not None:
        raise EtcdBackup(
            f"{source.name}: etcd's log, member/wal, is missing, so the database may"
            " lack the latest writes.  What to do: if etcd ran with --wal-dir, make"
            " member/wal a link to that directory; or use a snapshot; or accept the"
            " risk with --skip-hash-check"
        )
    raise EtcdBackup(
        f"{source.name}: the SHA-256 at its end is missing, so it is a truncated"
        " snapshot, or a copy of etcd's member/snap/db, which may lack the latest"
        " writes.  What to do: name a complete snapshot or etcd's whole data directory,"
        " or accept the risk with --skip-hash-check"
    )
