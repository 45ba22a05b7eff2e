"""
Records to which public keys a history is encrypted, so that a leader notices a change.

An age file does not show its recipients, and members have no private key to try.  So a
history has a small object with a hash of the keys, and the index since which they are
in use.  A history without that object was never encrypted, or was written by release
0.4.0 or an earlier one.

Rule: a leader updates the record before it stores anything for other keys.
"""

from __future__ import annotations

import hashlib
import io
import re
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from attrs import frozen

from kvdb.core.backup.catalog import list_fulls
from kvdb.core.backup.encryption import AGE_MAGIC
from kvdb.core.backup.file_format import BACKUP_MAGIC
from kvdb.core.backup.histories import folder_of
from kvdb.core.backup.names import RECIPIENTS
from kvdb.core.backup.pieces import PieceFile
from kvdb.core.backup.storage.encrypted import EncryptedStorage
from kvdb.core.backup.storage.interface import MissingObject, Storage

UNENCRYPTED: Final = "none"
"""What releases up to 0.12.0 recorded in place of the hash when they continued an
encrypted history without keys."""


@frozen(slots=True)
class RecipientsRecord:
    """
    The public keys to which a history is currently encrypted.

    @ivar digest: the result of `recipients_digest` for the keys.
    @ivar since_index: each of the keys alone opens the full backups from this log index
        on, and the segments after those.
    """

    digest: str
    since_index: int


def recipients_digest(recipients: Collection[str]) -> str:
    """Return a hash of public keys that does not depend on their order."""
    text = "\n".join(sorted({one.lower() for one in recipients}))
    return hashlib.sha256(text.encode()).hexdigest()


def read_recipients(history: Storage) -> RecipientsRecord | None:
    """Return the record of `history`; None if it is absent or damaged."""
    with suppress(MissingObject):
        if found := re.fullmatch(rb"(\w+) (\d{1,20})\n", history.get(RECIPIENTS)):
            return RecipientsRecord(found[1].decode(), int(found[2]))
    return None


def write_recipients(history: Storage, record: RecipientsRecord) -> None:
    """Create or replace the record of `history`."""
    history.put(RECIPIENTS, f"{record.digest} {record.since_index}\n".encode())


def recorded_encryption(history: Storage) -> bool | None:
    """
    Whether the record of `history` says that it is encrypted; None if there is none.  A
    damaged record says so, because only a history that was encrypted has a record.
    """
    try:
        return not history.get(RECIPIENTS).startswith(f"{UNENCRYPTED} ".encode())
    except MissingObject:
        return None


def is_encrypted(place: Storage, name: str) -> bool | None:
    """
    Whether the history `name` of `place` was last written with encryption; None if
    nothing in it shows that.  This needs no private key.
    """
    stored = place.inner if isinstance(place, EncryptedStorage) else place
    history = folder_of(stored, name)
    if (recorded := recorded_encryption(history)) is not None:
        return recorded
    fulls = list_fulls(history)
    for full in reversed([one for one in fulls if not one.is_saved_by_hand] or fulls):
        with io.BufferedReader(PieceFile(history.stream(full.name))) as file:
            start = file.read(len(AGE_MAGIC))
        if start.startswith((AGE_MAGIC, BACKUP_MAGIC)):  # otherwise it is damaged
            return start == AGE_MAGIC
    return None
