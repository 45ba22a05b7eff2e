"""Adds a backup file to a continuous backup, for `snapshot save URL`."""

from __future__ import annotations

import io
import threading
from collections.abc import Callable, Iterator
from typing import BinaryIO

from kvdb.backup.catalog import list_fulls
from kvdb.backup.encryption import AGE_MAGIC
from kvdb.backup.histories import folder_of
from kvdb.backup.link import SAVED_CHAIN, first_link
from kvdb.backup.names import Full
from kvdb.backup.owner import Owner
from kvdb.backup.pieces import PieceFile
from kvdb.backup.place import Claimant, Place
from kvdb.backup.storage.encrypted import EncryptedStorage
from kvdb.backup.storage.interface import Storage, StorageError
from kvdb.offline.backups.archive import ARCHIVE_READ_BYTES, verify
from kvdb.offline.directory import Progress
from kvdb.offline.sources import Source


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
    # Only the leader knows whether all members can continue a place of layout 2.
    place = Place(storage)
    claim = place.claim(owner, Claimant(random_bits=int(contents.sha256[:4], 16)))
    if not claim.is_certain:
        raise StorageError(
            f"{storage.url} has several histories of this cluster: save to a file"
        )
    if isinstance(storage, EncryptedStorage) and not storage.recipients:
        _check_unencrypted(folder_of(storage.inner, claim.history))
    link = first_link(SAVED_CHAIN, None) if claim.history else ""
    header = place.writer.put_full(pieces(), link)
    index, revision = header.applied_index, header.revision
    if stored_in is not None:
        stored_in(place.writer.storage.url)
    return Full(index, revision, header.time_ms, contents.size, link)


def _check_unencrypted(history: Storage) -> None:
    """Refuse to add readable data to a history whose owner has it encrypted."""
    fulls = list_fulls(history)
    fulls = [one for one in fulls if not one.is_saved_by_hand] or fulls
    if not fulls:
        return
    with io.BufferedReader(PieceFile(history.stream(fulls[-1].name))) as file:
        if file.read(len(AGE_MAGIC)) == AGE_MAGIC:
            raise StorageError(
                f"nothing was stored, because the backup in {history.url} is encrypted:"
                " give its public key with --recipient"
            )
