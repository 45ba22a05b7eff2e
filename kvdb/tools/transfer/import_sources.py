"""Finds out what the argument of `import` names, and opens it as a `KeySource`."""

from __future__ import annotations

import os
import re
import shutil
import stat
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

from attrs import frozen

from kvdb.client.errors import Refused
from kvdb.common.escaping import escaped, printable
from kvdb.core.backup.file_directory import has_only_backups
from kvdb.core.backup.storage.destination import is_continuous
from kvdb.core.backup.storage.patience import Patience
from kvdb.tools.offline.files import etcd_member_directory
from kvdb.tools.transfer.backup_target import (
    check_time_reached,
    is_of_cluster,
    own_history,
)
from kvdb.tools.transfer.caller import Caller, Readable
from kvdb.tools.transfer.file_source import (
    Selection,
    ValidatedKeys,
    protect_neighbours,
    read_text_file,
    validate,
)
from kvdb.tools.transfer.formats.detection import (
    DETECTION_BYTES,
    Format,
    detect_format,
    is_backup,
    may_be_large,
    unknown_format_hint,
)
from kvdb.tools.transfer.formats.directory import is_skipped_file, read_directory
from kvdb.tools.transfer.formats.entries import (
    MAX_DOCUMENT_BYTES,
    InvalidInput,
    Located,
    read_document,
)
from kvdb.tools.transfer.formats.env_file import read_env
from kvdb.tools.transfer.importer import Named
from kvdb.tools.transfer.key_source import KeySource, in_pages
from kvdb.tools.transfer.sorted_keys import sorted_keys

MAX_COPY_SHARE: Final = 0.9
"""The share of the free space for temporary files that a pipe's copy may take."""

_SERVER: Final = re.compile(r"^(?!s3:|file:).*://|^[^/]*:[0-9]+/?$", re.IGNORECASE)
"""Matches `HOST:PORT`, and a URL that is not that of a continuous backup."""


def is_server(source: str) -> bool:
    """Whether the argument of `import` names a server of etcd's API."""
    return not os.path.exists(source) and _SERVER.search(source) is not None


@frozen(slots=True)
class Stored:
    """
    A source of `import` that is not a server.

    @ivar name: for messages.
    @ivar location: its path or URL.
    @ivar file: its content; None for a directory or a continuous backup.
    @ivar is_guessed: whether it is a directory whose format the user has not named.
    """

    name: str
    location: str
    kind: Format
    file: BinaryIO | None = None
    is_guessed: bool = False

    def has_skipped(self, key: bytes) -> bool:
        """Whether the source has `key` in a file that is not read."""
        return self.kind is Format.DIRECTORY and is_skipped_file(self.location, key)


def find_stored(
    source: str, kind: Format | None, standard_input: Readable, cleanup: ExitStack
) -> Stored:
    """
    Open the file, directory or backup `source`, and recognize its format unless `kind`
    gives it.  `-` stands for standard input.

    @raise ValueError: it cannot be read, or its format is unknown.
    """
    name = "standard input" if source == "-" else printable(source)
    try:
        if source == "-":
            file, location = _spooled(standard_input, source, kind, cleanup)
        elif kind in (None, Format.BACKUP) and is_continuous(source):
            return Stored(name, source, Format.BACKUP)
        elif os.path.isdir(source) and (found := _directory_format(source, kind)):
            return Stored(name, source, found, is_guessed=kind is None)
        else:
            file, location = cleanup.enter_context(open(source, "rb")), source
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                file, location = _spooled(file, source, kind, cleanup)
        start = file.read(DETECTION_BYTES)
        file.seek(0)
    except FileNotFoundError:
        raise ValueError(
            f"{name}: file not found; the URL of a server is http://HOST:PORT"
        ) from None
    except OSError as error:
        raise ValueError(f"{name} cannot be read: {error.strerror}") from None
    if kind is Format.DIRECTORY:
        raise ValueError(f"{name} is not a directory")
    if not start:
        # Most likely the program that was to write it has failed.
        raise Refused(f"{name} is empty")
    kind = kind or detect_format(source, start)
    if kind is None:
        raise Refused(
            f"{name}: its format is not recognized", hint=unknown_format_hint(start)
        )
    return Stored(name, location, kind, file)


def _directory_format(path: str, kind: Format | None) -> Format | None:
    """The format of a directory; None if it cannot have the format `kind`."""
    if kind in (Format.DIRECTORY, Format.BACKUP):
        return kind
    if kind in (None, Format.ETCD) and etcd_member_directory(path) is not None:
        return Format.ETCD
    if kind is not None:
        return None
    return Format.BACKUP if has_only_backups(Path(path)) else Format.DIRECTORY


def _longest_copy(directory: str, copied: int) -> float:
    """The most bytes for a copy in `directory`, of which `copied` are there already."""
    usage = shutil.disk_usage(directory)
    if usage.total:
        return MAX_COPY_SHARE * (usage.free + copied)
    # ramfs and an unlimited tmpfs report no size.  They get that of a default tmpfs.
    return MAX_COPY_SHARE * os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2


def _spooled(
    stream: Readable, source: str, kind: Format | None, cleanup: ExitStack
) -> tuple[BinaryIO, str]:
    """
    Copy a pipe to a temporary file, because readers seek, and return the file and a
    path to it.  The file has no name, so nothing remains of it even after a kill.
    On a read-only file system the copy is in memory, and its path is empty.

    The copy is cut short if its reader will refuse its format or its size anyway.

    @raise Refused: the copy would take more than `MAX_COPY_SHARE` of the free space.
    """
    file: BinaryIO
    try:
        directory = tempfile.gettempdir()
        file = cleanup.enter_context(tempfile.TemporaryFile())
    except FileNotFoundError:  # the file system is read-only
        directory, file = "", BytesIO()
    data = stream.read(DETECTION_BYTES)
    kind = kind or detect_format(source, data)
    is_limited = not may_be_large(kind, data)
    while data:
        file.write(data)
        if kind in (None, Format.DIRECTORY):
            break
        if is_limited and file.tell() > MAX_DOCUMENT_BYTES:
            break
        if not directory and file.tell() > MAX_DOCUMENT_BYTES:
            raise Refused(
                "no directory for temporary files is writable, and the input exceeds"
                f" {MAX_DOCUMENT_BYTES >> 20} MiB in memory",
                hint="Import a regular file, or set TMPDIR to a writable directory.",
            )
        if directory and file.tell() > _longest_copy(directory, file.tell()):
            raise Refused(
                f"the input has more than {file.tell() >> 20} MiB, which is"
                f" {MAX_COPY_SHARE:.0%} of the free space in {printable(directory)}",
                hint="Import a regular file, or set TMPDIR to a larger disk.",
            )
        data = stream.read(DETECTION_BYTES)
    file.seek(0)
    return file, f"/dev/fd/{file.fileno()}" if directory else ""


async def open_stored(
    session: Caller,
    stored: Stored,
    selection: Selection,
    delete: bool,
    cleanup: ExitStack,
    skip_hash_check: bool = False,
    progress: Callable[[int], None] = lambda done: None,
    at_revision: int | None = None,
    time_ms: int | None = None,
    patience: Patience | None = None,
) -> KeySource:
    """
    Return the keys of `stored`, which can be read until `cleanup` ends.

    @param skip_hash_check: accept a database of etcd with neither checksum nor log.
    @param progress: called with the bytes of a backup or of etcd's file read so far.
    @param patience: with this, reads wait for a busy storage.
    @param at_revision, time_ms: the state of a backup to read, if not its newest.
    @raise Refused: the source is invalid; the message says where.
    """
    keys = cleanup.enter_context(sorted_keys())
    found: Iterable[Located] = ()
    revision = 0
    try:
        with ExitStack() as reading:
            if stored.kind in (Format.BACKUP, Format.ETCD):
                # Imported here, because it loads RocksDB.
                from kvdb.tools.transfer.backup_source import backup_source

                if not stored.location:
                    raise InvalidInput("a backup needs a writable directory in TMPDIR")
                status = None
                if is_continuous(stored.location):
                    status = await session.client.status()
                opening = backup_source(
                    stored.location,
                    at_revision,
                    name=stored.name,
                    time_ms=time_ms,
                    skip_hash_check=skip_hash_check,
                    of_etcd=stored.kind is Format.ETCD,
                    progress=progress,
                    own="" if status is None else own_history(status),
                    patience=patience,
                )
                backup = reading.enter_context(opening)
                for text in backup.notes:
                    session.note(text)
                # A mere copy into another cluster undoes no writes of the backup's.
                if status is not None and (delete or is_of_cluster(backup, status)):
                    await check_time_reached(
                        session, backup, status, selection.dest_prefix, time_ms
                    )
                revision = backup.revision
                entries = backup.keys(selection.prefix)
                if stored.kind is Format.ETCD:
                    # As from a running etcd, keys that the cluster refuses are left
                    # out later, and do not fail the whole import.
                    for page in in_pages(entries):
                        for entry in page:
                            keys.put(entry)
                        await session.sleep(0)
                else:
                    found = (Located(escaped(one.key), one) for one in entries)
            elif stored.file is None:
                found = _read_tree(session, stored)
            elif stored.kind is Format.ENV:
                found = _read_env(session, stored.file)
            else:
                deleting = selection.prefix if delete else None
                found = read_text_file(stored.kind, stored.file, deleting)
            await validate(session, found, selection, keys)
        if delete:
            await protect_neighbours(session, selection, keys)
    except InvalidInput as error:
        raise Refused(f"{stored.name}: {error}", hint="Nothing was written.") from error
    except OSError as error:
        what = error.filename or stored.name
        raise ValueError(f"{what} cannot be read: {error.strerror}") from None
    return ValidatedKeys(keys, revision)


def _read_env(session: Caller, file: BinaryIO) -> Iterator[Located]:
    """Yield the keys of a .env file, and then name the lines that may be misread."""
    lines: dict[str, Named] = defaultdict(Named)
    yield from read_env(
        read_document(file), lambda what, line: lines[what].add(b"%d" % line)
    )
    for what, named in lines.items():
        word = "line" if named.count == 1 else "lines"
        session.note(f"{what} is kept as it is written in {word} {named}")


def _read_tree(session: Caller, stored: Stored) -> Iterator[Located]:
    """Yield the keys of a directory, and then name the files that were skipped."""
    skipped = Named()
    for one in read_directory(stored.location, lambda at: skipped.add(os.fsencode(at))):
        if stored.is_guessed and is_backup(one.place, one.entry.value):
            raise InvalidInput(
                f"{one.place}: is a backup: import that file to copy its keys, or use"
                " --format directory to store each file as a value"
            )
        yield one
    if skipped.count:
        session.note(f"skipped, as their names begin with a dot: {skipped}")
