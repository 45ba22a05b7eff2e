"""Adds a backup file to a continuous backup, for `snapshot save URL`."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from typing import BinaryIO, Final

from kvdb.core.backup.link import SAVED_CHAIN, first_link
from kvdb.core.backup.names import Full
from kvdb.core.backup.owner import Owner, read_layout
from kvdb.core.backup.place import Claimant, Place
from kvdb.core.backup.storage.encrypted import EncryptedStorage
from kvdb.core.backup.storage.interface import Storage, StorageError
from kvdb.tools.offline.backups.archive import ARCHIVE_READ_BYTES, verify
from kvdb.tools.offline.directory import Progress
from kvdb.tools.offline.sources import Source

LAYOUT_2_STORE_FORMAT: Final = 5
"""The first store format which proves that a cluster knows layout 2 of a place."""


def upload(
    file: BinaryIO,
    storage: Storage,
    progress: Progress,
    stop: threading.Event,
    stored_in: Callable[[str], None] | None = None,
) -> Full:
    """
    Verify the backup in `file`, and store it if the place is empty or belongs to the
    backup's cluster.

    @param stop: aborts the upload when it is set.
    @param stored_in: receives the URL of the history that has got the backup.
    @raise BadBackup: the backup is damaged.
    @raise StorageError: it was not stored.
    """

    def check_stop(done: int) -> None:
        if stop.is_set():
            raise StorageError("the upload was interrupted")

    def pieces() -> Iterator[bytes]:
        file.seek(0)
        while piece := file.read(ARCHIVE_READ_BYTES):
            check_stop(file.tell())
            progress(file.tell())
            yield piece

    file.seek(0)
    contents = verify(Source("the backup", file, b"", None), check_stop)
    owner = Owner.of(contents.header.cluster_id, contents.members)
    # The claim raises the layout, which would end the continuous backup of a cluster
    # that knows only layout 1.
    if contents.store_format < LAYOUT_2_STORE_FORMAT and read_layout(storage) == 1:
        raise StorageError(
            "nothing was stored, because the cluster may be too old to use"
            f" {storage.url} afterwards: save to a file, or upgrade the cluster first"
        )
    place = Place(storage)
    claim = place.claim(owner, Claimant(random_bits=int(contents.sha256[:4], 16)))
    if not claim.is_certain:
        raise StorageError(
            f"{storage.url} has several histories of this cluster: save to a file"
        )
    is_plain = isinstance(storage, EncryptedStorage) and not storage.recipients
    if is_plain and place.requires_encryption():
        raise StorageError(
            f"nothing was stored, because the backup in {place.writer.storage.url} is"
            " encrypted: give its public key with --recipient"
        )
    link = first_link(SAVED_CHAIN, None)
    header = place.writer.put_full(pieces(), link)
    index, revision = header.applied_index, header.revision
    if stored_in is not None:
        stored_in(place.writer.storage.url)
    return Full(index, revision, header.time_ms, contents.size, link)
