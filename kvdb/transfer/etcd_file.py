"""
Reads the keys in a file of etcd: one that `etcdctl snapshot save` wrote, or
`member/snap/db` in the data directory of a member that is stopped.

A saved file ends with its SHA-256, which is checked first; that of a member has none.

The file has all revisions of all keys, in the order of their numbers.  They are
replayed into `SortedKeys`, so the whole file is validated before a key is yielded.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from hashlib import sha256
from io import SEEK_END
from typing import BinaryIO, Final

from attrs import define

from kvdb.bolt.reader import BadBoltFile, BoltReader
from kvdb.bolt.records import KEYS, META_BUCKET, REVISION, KeyValue, decode_key_value
from kvdb.client.errors import Refused
from kvdb.transfer.key_source import FILE_PAGE_BYTES, SourceKey, SourcePage, in_pages
from kvdb.transfer.sorted_keys import SortedKeys, sorted_keys

SECTOR_BYTES: Final = 512
"""The size of an etcd file without a trailing checksum is a multiple of this."""

_OTHER_FILES: Final = {
    b"\x1f\x8b": "compressed: unpack it with gunzip",
    b"PK\x03\x04": "compressed: unpack it with unzip",
    b"\xfd7zXZ": "compressed: unpack it with unxz",
    b"\x28\xb5\x2f\xfd": "compressed: unpack it with unzstd",
    b"\xff\xfe": "text in UTF-16, as > of PowerShell writes it",
    b'{"': "JSON, not a snapshot",
}
"""
Maps the first bytes of files that may be mistaken for an etcd file to a description for
the error message. etcd's own files begin with zeros.
"""


@define(slots=True, eq=False)
class EtcdFile:
    """
    An etcd snapshot or database file from which `import` reads keys.

    @ivar name: the file's name, for messages.
    """

    name: str
    file: BinaryIO

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """
        The keys that begin with `prefix`, in byte order.

        @raise Refused: the file is not one of etcd, or is damaged; the text says where.
        """
        try:
            for page in self._pages(prefix):
                yield page
        except (BadBoltFile, ValueError) as error:
            hint = "Save a new one with `etcdctl snapshot save`."
            raise Refused(f"{self.name}: {error}", hint=hint) from error

    def _pages(self, prefix: bytes) -> Iterator[SourcePage]:
        self.file.seek(0)
        start = self.file.read(SECTOR_BYTES)
        for magic, what in _OTHER_FILES.items():
            if start.startswith(magic):
                raise Refused(f"{self.name} is {what}")
        reader = BoltReader.open(self.file)
        _check_digest(self.file)
        with sorted_keys() as keys:
            revision = _replay(reader, prefix, keys)
            left = len(keys)
            for entries in in_pages(keys):
                yield SourcePage(revision, left, entries)
                left -= len(entries)


def _replay(reader: BoltReader, prefix: bytes, keys: SortedKeys) -> int:
    """Apply the file's changes below `prefix` to `keys`, and return its revision."""
    revision = 1
    for stored, entry in _entries(reader):
        revision = _revision(stored)
        if not entry.key.startswith(prefix):
            continue
        if len(stored) > REVISION.size:  # etcd marks a deletion with a further byte
            keys.discard(entry.key)
        else:
            keys.put(SourceKey(entry.key, entry.value, entry.lease != 0))
    for name, value in reader.pairs(META_BUCKET):
        if name == b"finishedCompactRev":
            revision = max(revision, _revision(value))
    return revision


def _entries(reader: BoltReader) -> Iterator[tuple[bytes, KeyValue]]:
    for stored, data in reader.pairs(KEYS):
        yield stored, decode_key_value(data)


def _revision(stored: bytes) -> int:
    if len(stored) < REVISION.size:
        raise BadBoltFile(f"the revision {stored!r} is invalid")
    return int(REVISION.unpack_from(stored)[0])


def _check_digest(file: BinaryIO) -> None:
    """
    Check the SHA-256 at the end of a saved etcd snapshot.  As in etcd, the file's
    length shows whether it has one.

    @raise BadBoltFile: the checksum does not match the content.
    """
    left = file.seek(0, SEEK_END)
    digest = sha256()
    if left % SECTOR_BYTES != digest.digest_size:
        return
    left -= digest.digest_size
    file.seek(0)
    while left and (part := file.read(min(left, FILE_PAGE_BYTES))):
        digest.update(part)
        left -= len(part)
    if file.read() != digest.digest():
        raise BadBoltFile("its checksum is wrong, so it is damaged or truncated")
