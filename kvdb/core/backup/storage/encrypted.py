"""
Encrypts the full backups and segments in another storage, and decrypts them.

Rules:

* names, sizes, and the small records that describe the backup stay readable.  They hold
  no data of the store, and let a member continue and prune a backup that it cannot
  read;
* each object shows by its first bytes whether it is encrypted, so encryption can be
  turned on, and its keys changed, in an existing backup.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import chain
from typing import Final

from attrs import define, field

from kvdb.core.backup.encryption import AGE_MAGIC, Identities, encrypt
from kvdb.core.backup.file_format import BACKUP_MAGIC
from kvdb.core.backup.pieces import written_by
from kvdb.core.backup.segment import BACKUP_SEGMENT_MAGIC
from kvdb.core.backup.storage.interface import Storage

_HOLDS_DATA: Final = (BACKUP_MAGIC, BACKUP_SEGMENT_MAGIC)


@define(slots=True, eq=False)
class EncryptedStorage:
    """
    Implements `Storage` on top of `inner`.  Reading raises `MissingKey` for an object
    that none of the `identities` opens.

    @ivar recipients: the public keys for new objects; without any they stay plain.
    @ivar has_decrypted: whether an encrypted object was read to its end.
    @ivar has_read_plain: whether an unencrypted full backup or segment was read.
    """

    inner: Storage
    identities: Identities
    recipients: Sequence[str] = ()
    has_decrypted: bool = field(default=False, init=False)
    has_read_plain: bool = field(default=False, init=False)

    @property
    def url(self) -> str:
        return self.inner.url

    def put(self, name: str, data: bytes) -> None:
        if self.recipients and data.startswith(_HOLDS_DATA):
            out = io.BytesIO()
            encrypt([data], self.recipients, out)
            data = out.getvalue()
        self.inner.put(name, data)

    def put_stream(self, name: str, pieces: Iterable[bytes]) -> None:
        if not self.recipients:
            self.inner.put_stream(name, pieces)
            return
        with closing(written_by(partial(encrypt, pieces, self.recipients))) as sealed:
            self.inner.put_stream(name, sealed)

    def get(self, name: str) -> bytes:
        data = self.inner.get(name)
        if not data.startswith(AGE_MAGIC):
            self.has_read_plain |= data.startswith(_HOLDS_DATA)
            return data
        out = io.BytesIO()
        self.identities.decrypt(f"{self.url}/{name}", [data], out)
        self.has_decrypted = True
        return out.getvalue()

    def stream(self, name: str) -> Iterator[bytes]:
        rest, start = self.inner.stream(name), b""
        while len(start) < len(AGE_MAGIC) and (piece := next(rest, None)) is not None:
            start += piece
        pieces = chain([start] if start else [], rest)
        if not start.startswith(AGE_MAGIC):
            self.has_read_plain |= start.startswith(_HOLDS_DATA)
            yield from pieces
            return
        place = f"{self.url}/{name}"
        yield from written_by(partial(self.identities.decrypt, place, pieces))
        self.has_decrypted = True

    def list(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        return self.inner.list(folder, after)

    def delete(self, names: Sequence[str]) -> None:
        self.inner.delete(names)
