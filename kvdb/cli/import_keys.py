"""
`import`: copies the keys of an etcd, or of a file that it wrote, into the cluster.

Rules:

* Only keys whose value differs are written, so the command can be repeated, and a
  repetition after an interruption goes on where it is needed.
* No key is deleted, and nothing is changed at the source.
* Keys that keep their names get revisions far beyond those of the source, and older
  ones count as compacted: programs that resume a watch here are told to list again.
* A write is bounded in keys and bytes; a longer value is written alone.
* What the cluster refuses as too long is left out, and listed at the end.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterator, Sequence
from typing import Any, BinaryIO, Final

import click
from attrs import asdict, define, field

from kvdb.cli.console import DONE, REFUSED, escaped, printable
from kvdb.cli.etcd_file import EtcdFile
from kvdb.cli.etcd_source import EtcdSource, KeySource, SourceKey
from kvdb.cli.options import FILE_NAME, Command, key_argument, read_secret
from kvdb.cli.session import Job, Session
from kvdb.client import txn
from kvdb.client.addresses import endpoint_url
from kvdb.client.errors import BadRequest, Forbidden, Refused, Unauthorized
from kvdb.client.model import KeyValue
from kvdb.client.tls import TLS
from kvdb.client.transport import HTTPTransport
from kvdb.store.commands import REVISION_STEP

MAX_WRITE_KEYS: Final = 100
"""
The maximum number of keys that `import` writes per transaction.  Members accept 128.
"""

MAX_WRITE_BYTES: Final = 64 << 10
"""
The maximum bytes of keys and values that `import` writes per transaction.  A larger
record is written alone.
"""

MAX_LISTED_KEYS: Final = 1000
"""
How many refused keys `import` names in its summary.  Further ones are only counted.
"""

IMPORT_PROGRESS_SECONDS: Final = 5.0
"""Seconds between two progress lines of `import`."""


_SERVER: Final = re.compile(r"://|:[0-9]+$")
"""Matches an import source that is a URL or `HOST:PORT`.  Any other is a file name."""


@define(slots=True, kw_only=True)
class Summary:
    """
    The counts and problems of one run of `import`.

    @ivar revision: the revision at which the source was read.
    @ivar leased: keys that were not copied, as they have a lease.
    @ivar left_out: keys that the cluster refused.
    @ivar reasons: the first refused keys, each with the reason.
    @ivar hint: what to do about the last refusal.
    """

    revision: int = 0
    written: int = 0
    unchanged: int = 0
    leased: int = 0
    left_out: int = 0
    reasons: list[str] = field(factory=list)
    hint: str = ""

    @property
    def read(self) -> int:
        """The number of keys that were read from the source of the import."""
        return self.written + self.unchanged + self.leased + self.left_out


@click.command("import", cls=Command)
@click.argument("source", type=FILE_NAME)
@click.option("--prefix", default="", help="Copy only keys that begin with this.")
@click.option(
    "--dest-prefix", help="Replaces --prefix in the copies.  By default, it is kept."
)
@click.option("--leased", is_flag=True, help="Copy keys with a lease too, without it.")
@click.option(
    "--keep-history",
    is_flag=True,
    help="Do not advance the revision beyond the source's, which discards the history.",
)
@click.option("--source-cacert", type=FILE_NAME, help="Trusted CA certificates, PEM.")
@click.option("--source-cert", type=FILE_NAME, help="Client certificate, PEM.")
@click.option(
    "--source-key", type=FILE_NAME, help="Its private key, if not in the same file."
)
@click.option("--source-user", help="User name; requires a password.")
@click.option(
    "--source-password-file", type=FILE_NAME, help="A file with the password."
)
def import_keys(
    source: str,
    prefix: str,
    dest_prefix: str | None,
    leased: bool,
    keep_history: bool,
    source_cacert: str | None,
    source_cert: str | None,
    source_key: str | None,
    source_user: str | None,
    source_password_file: str | None,
) -> Job:
    """
    Copy the keys of etcd, or of any server of its v3 API, into this cluster.

    SOURCE is its client URL, or a file of `etcdctl snapshot save`; options that begin
    with --source are for a URL.  All keys are read at one revision.  Keys that have the
    same value here are not written, and none is deleted, so this can be repeated.
    """
    of_source = key_argument(prefix, or_all=True)
    of_copy = of_source
    if dest_prefix is not None:
        of_copy = key_argument(dest_prefix, or_all=True)
    advance = of_copy == of_source and not keep_history
    if (source_user is None) != (source_password_file is None):
        raise click.UsageError(
            "--source-user and --source-password-file require each other"
        )
    if os.path.isfile(source) or not _SERVER.search(source):
        if source_cacert or source_cert or source_key or source_user:
            raise click.UsageError("options that begin with --source require a URL")

        async def read_file(session: Session) -> int:
            with _open(source) as file:
                keys = EtcdFile(printable(source), file)
                done = await copy_keys(
                    session, keys, of_source, of_copy, leased, advance
                )
            return tell(session, done)

        return read_file
    password = None
    policy = None
    try:
        if source_password_file is not None:
            password = read_secret("source-password-file", source_password_file)
        if source_cacert or source_cert or source_key:
            policy = TLS.from_files(source_cacert, source_cert, source_key).policy()
        url = endpoint_url(source, policy is not None)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    timeout = click.get_current_context().ensure_object(dict).get("timeout", math.inf)

    async def job(session: Session) -> int:
        transport = HTTPTransport.over_sockets(session.reactor, {}, policy)
        server = EtcdSource(
            session.reactor, url, transport, source_user, password, timeout
        )
        try:
            done = await copy_keys(session, server, of_source, of_copy, leased, advance)
        finally:
            await transport.close()
        return tell(session, done)

    return job


def _open(path: str) -> BinaryIO:
    """
    Open the etcd file that is to be imported.

    @raise click.UsageError: the file cannot be read, or is a backup of kvdb.
    """
    from kvdb.store.backup import (
        BACKUP_MAGIC,  # here, so that other commands start quickly
    )

    name = printable(path)
    try:
        file = open(path, "rb")
    except FileNotFoundError:
        raise click.UsageError(
            f"{name}: file not found; the URL of a server is http://HOST:PORT"
        ) from None
    except OSError as error:
        raise click.UsageError(f"{name} cannot be read: {error.strerror}") from None
    if file.peek(len(BACKUP_MAGIC)).startswith(BACKUP_MAGIC):
        file.close()
        raise click.UsageError(
            f"{name} is a backup of kvdb, not of etcd: use kvdbctl snapshot restore"
        )
    return file


async def copy_keys(
    session: Session,
    source: KeySource,
    prefix: bytes,
    of_copy: bytes,
    leased: bool,
    advance: bool = False,
) -> Summary:
    """
    Copy all keys that begin with `prefix` from `source` into the cluster, replacing
    that prefix by `of_copy`.

    @param leased: also copy keys that have a lease, without the lease.
    @param advance: first advance the cluster's revision beyond the source's.
    """
    done = Summary()
    total = 0
    told = session.reactor.seconds()
    async for page in source.pages(prefix):
        if advance and not done.revision:
            await _advance(session, page.revision)
        done.revision = page.revision
        total = total or page.left
        wanted = []
        for entry in page.entries:
            if entry.has_lease and not leased:
                done.leased += 1
            else:
                key = of_copy + entry.key[len(prefix) :]
                wanted.append(SourceKey(key, entry.value, False))
        for batch in _batches(wanted):
            different = await _different(session, batch)
            await _write(session, different, done)
            done.unchanged += len(batch) - len(different)
            if session.reactor.seconds() - told >= IMPORT_PROGRESS_SECONDS:
                told = session.reactor.seconds()
                session.note(f"{done.read} of {total} keys")
    return done


async def _advance(session: Session, of_source: int) -> None:
    # Rounded, so that a repetition discards no history again.
    revision = (of_source // REVISION_STEP + 2) * REVISION_STEP
    try:
        await session.client.compact(revision, advance=True)
    except (BadRequest, Forbidden, Refused, Unauthorized) as error:
        session.note(
            f"the revision is not advanced ({error}): programs that resume a watch here"
            f" miss changes, until an admin runs kvdbctl compact --advance {revision}"
        )


def _batches(entries: Sequence[SourceKey]) -> Iterator[Sequence[SourceKey]]:
    """Split `entries` into batches that each fit in one transaction."""
    batch: list[SourceKey] = []
    size = 0
    for entry in entries:
        added = len(entry.key) + len(entry.value)
        if batch and (len(batch) == MAX_WRITE_KEYS or size + added > MAX_WRITE_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(entry)
        size += added
    if batch:
        yield batch


async def _different(
    session: Session, batch: Sequence[SourceKey]
) -> Sequence[SourceKey]:
    """
    Return the keys in `batch` that the cluster lacks, or holds with another value.
    """
    try:
        found = await session.client.txn([], [txn.Get(one.key) for one in batch])
    except BadRequest:  # a key is too long; `_write` finds out which
        return batch
    return [
        entry
        for entry, here in zip(batch, found.results, strict=True)
        if not (isinstance(here, KeyValue) and here.value == entry.value)
    ]


async def _write(session: Session, entries: Sequence[SourceKey], done: Summary) -> None:
    """
    Write the `entries` that the cluster accepts, and count every outcome in `done`.
    """
    if len(entries) > 1:
        try:
            await session.client.txn([], [txn.Put(e.key, e.value) for e in entries])
            done.written += len(entries)
            return
        except BadRequest:
            pass  # one of them, or all together: write them one by one
    for entry in entries:
        try:
            await session.client.put(entry.key, entry.value)
        except BadRequest as error:
            done.left_out += 1
            done.hint = error.hint
            if len(done.reasons) < MAX_LISTED_KEYS:
                done.reasons.append(f"{escaped(entry.key)}: {error}")
        else:
            done.written += 1


def tell(session: Session, done: Summary) -> int:
    """
    Print the summary of an import and the refused keys, and return the exit status.
    """
    _tell_counts(session, done)
    if not done.left_out:
        return DONE
    for reason in done.reasons:
        session.note(f"left out: {reason}")
    session.note(f"{done.left_out} of {done.read} keys left out. {done.hint}".strip())
    return REFUSED


def _tell_counts(session: Session, done: Summary) -> None:
    if session.as_json:
        fields: dict[str, Any] = asdict(done)
        del fields["reasons"], fields["hint"]
        session.json({"read": done.read, **fields})
        return
    session.line(
        f"revision {done.revision}: {done.read} read, {done.written} written,"
        f" {done.unchanged} unchanged"
    )
    if done.leased:
        session.note(
            f"not copied, as they have a lease: {done.leased}. Their owners write them"
            " again; --leased copies them without it"
        )
