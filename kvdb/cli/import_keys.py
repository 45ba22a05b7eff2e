"""
`import`: copies the keys of an etcd, or of a file that it wrote, into the cluster.

::

    etcd_source, etcd_file --+
                             +--> key_differences --> copy_keys --> import_target
    import_target (listing) -+

Rules:

* Only keys whose value differs are written, so the command can be repeated, and a
  repetition after an interruption goes on where it is needed.
* Nothing is changed at the source.
* Surplus keys are deleted only with `--delete`, and only after the whole source has
  been read and has had at least one key.  A key that the source has is never surplus,
  even if it is not copied.
* Keys that keep their names get revisions far beyond those of the source, and older
  ones count as compacted: programs that resume a watch here are told to list again.
* What the cluster refuses as too long is left out, and listed at the end.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import AsyncIterator, Sequence
from typing import Any, BinaryIO, Final

import click
from attrs import asdict, define, field

from kvdb.cli.console import DONE, REFUSED, escaped, printable
from kvdb.cli.etcd_file import EtcdFile
from kvdb.cli.etcd_source import EtcdSource
from kvdb.cli.import_target import MAX_DELETE_KEYS, Batch, ImportTarget, Listing
from kvdb.cli.key_differences import Difference, Kind, differences, next_or_none
from kvdb.cli.key_source import KeySource, SourceKey, SourcePage
from kvdb.cli.options import FILE_NAME, Command, key_argument, read_secret
from kvdb.cli.session import Job, Session
from kvdb.cli.sorted_keys import SortedKeys, sorted_keys
from kvdb.client.addresses import endpoint_url
from kvdb.client.errors import BadRequest, Forbidden, Refused, Unauthorized
from kvdb.client.tls import TLS
from kvdb.client.transport import HTTPTransport
from kvdb.store.commands import REVISION_STEP

MAX_LISTED_KEYS: Final = 1000
"""
How many refused keys `import` names in its summary.  Further ones are only counted.
"""

MAX_LISTED_SURPLUS: Final = 20
"""
How many of the surplus keys that remain `import` names in its summary.  Further ones
are only counted.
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
    @ivar surplus: keys with the prefix that the cluster has and the source lacks; None
        if the user may not list the cluster's keys.
    @ivar deleted: surplus keys that were deleted; None without `--delete`.
    @ivar remaining: the first surplus keys that were not deleted.
    @ivar reasons: the first refused keys, each with the reason.
    @ivar hint: what to do about the last refusal.
    """

    revision: int = 0
    written: int = 0
    unchanged: int = 0
    leased: int = 0
    left_out: int = 0
    surplus: int | None = 0
    deleted: int | None = None
    remaining: list[bytes] = field(factory=list)
    reasons: list[str] = field(factory=list)
    hint: str = ""

    @property
    def read(self) -> int:
        """The number of keys that were read from the source of the import."""
        return self.written + self.unchanged + self.leased + self.left_out

    def count_writes(self, count: int, refused: dict[bytes, BadRequest]) -> None:
        """Count a batch of `count` writes, including those that were `refused`."""
        self.written += count - len(refused)
        self.left_out += len(refused)
        for key, error in refused.items():
            self.hint = error.hint
            if len(self.reasons) < MAX_LISTED_KEYS:
                self.reasons.append(f"{escaped(key)}: {error}")

    def name_remaining(self, keys: Sequence[bytes]) -> None:
        """Remember surplus keys that are not deleted, as far as they will be listed."""
        self.remaining += keys[: MAX_LISTED_SURPLUS - len(self.remaining)]


@click.command("import", cls=Command)
@click.argument("source", type=FILE_NAME)
@click.option("--prefix", default="", help="Copy only keys that begin with this.")
@click.option(
    "--dest-prefix", help="Replaces --prefix in the copies.  By default, it is kept."
)
@click.option("--leased", is_flag=True, help="Copy keys with a lease too, without it.")
@click.option(
    "--delete",
    is_flag=True,
    help="Delete the keys with the prefix that the source lacks.",
)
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
    delete: bool,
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
    same value here are not written, so this can be repeated.  Keys that only this
    cluster has are reported, and deleted with --delete.

    Revisions, leases and users are not copied.  To replace an etcd, use `kvdbctl
    snapshot restore`, which keeps them.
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
                    session, keys, of_source, of_copy, leased, advance, delete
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
            done = await copy_keys(
                session, server, of_source, of_copy, leased, advance, delete
            )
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
    delete: bool = False,
) -> Summary:
    """
    Copy all keys that begin with `prefix` from `source` into the cluster, replacing
    that prefix by `of_copy`.

    @param leased: also copy keys that have a lease, without the lease.
    @param advance: first advance the cluster's revision beyond the source's.
    @param delete: afterwards delete the keys with `of_copy` that the source lacks.
    @raise Refused: `delete` is set and the source has no key with `prefix`.
    """
    target = ImportTarget(session.client)
    pages = source.pages(prefix)
    first = await anext(pages)
    copies = _renamed(first, pages, prefix, of_copy)
    done = Summary(revision=first.revision)
    listing: Listing | None = None
    try:
        listing = await target.listing(of_copy)
    except (Forbidden, Unauthorized):
        if delete:
            raise
        # A user needs permissions only for the keys that the source has.
        found, done.surplus = target.look_up(copies), None
    else:
        found = differences(copies, listing.entries)
        if delete and not first.entries and not listing.is_empty:
            # A wrong URL or a mistyped prefix is more likely than the wish for this.
            raise Refused(
                "the source has no keys to import, so --delete would delete every key"
                + (f" that begins with {escaped(of_copy)}" if of_copy else ""),
                hint="Check the source and --prefix, or use kvdbctl delete --prefix.",
            )
    if advance:
        await _advance(session, first.revision)
    found = _with_progress(session, found, done, first.left)
    if listing is None or not delete:
        await _write(target, found, leased, done, None)
        return done
    with sorted_keys() as surplus:
        await _write(target, found, leased, done, surplus)
        await _delete(target, surplus, listing.revision, done)
    return done


async def _renamed(
    first: SourcePage, later: AsyncIterator[SourcePage], prefix: bytes, of_copy: bytes
) -> AsyncIterator[SourceKey]:
    """Yield the keys of all pages, with `prefix` replaced by `of_copy`."""
    page: SourcePage | None = first
    while page is not None:
        for one in page.entries:
            yield SourceKey(of_copy + one.key[len(prefix) :], one.value, one.has_lease)
        page = await next_or_none(later)


async def _with_progress(
    session: Session, found: AsyncIterator[Difference], done: Summary, total: int
) -> AsyncIterator[Difference]:
    """Pass `found` on, and print now and then how many of `total` keys are done."""
    printed_at = session.reactor.seconds()
    async for difference in found:
        yield difference
        if session.reactor.seconds() - printed_at >= IMPORT_PROGRESS_SECONDS:
            printed_at = session.reactor.seconds()
            session.note(f"{done.read} of {total} keys")


async def _write(
    target: ImportTarget,
    found: AsyncIterator[Difference],
    leased: bool,
    done: Summary,
    to_delete: SortedKeys | None,
) -> None:
    """
    Write the keys that are missing or changed, and count every key in `done`.

    @param to_delete: receives the surplus keys; None if they are to remain.
    """
    batch = Batch()
    async for difference in found:
        if difference.source is None:
            done.surplus = (done.surplus or 0) + 1
            if to_delete is None:
                done.name_remaining([difference.key])
            else:
                to_delete.put(SourceKey(difference.key, b"", False))
        elif difference.source.has_lease and not leased:
            done.leased += 1
        elif difference.kind is Kind.SAME:
            done.unchanged += 1
        elif full := batch.add(difference.source):
            done.count_writes(len(full), await target.write(full))
    rest = batch.take()
    done.count_writes(len(rest), await target.write(rest))


async def _delete(
    target: ImportTarget, surplus: SortedKeys, revision: int, done: Summary
) -> None:
    """Delete the `surplus` keys that have no lease and no change after `revision`."""

    async def delete(entries: Sequence[SourceKey]) -> int:
        kept = await target.delete([one.key for one in entries], revision)
        done.name_remaining(kept)
        return len(entries) - len(kept)

    done.deleted = 0
    batch = Batch(MAX_DELETE_KEYS)
    for entry in surplus:
        done.deleted += await delete(batch.add(entry))
    done.deleted += await delete(batch.take())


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


def tell(session: Session, done: Summary) -> int:
    """
    Print the summary of an import and the refused keys, and return the exit status.
    """
    _tell_counts(session, done)
    _tell_surplus(session, done)
    if not done.left_out:
        return DONE
    for reason in done.reasons:
        session.note(f"left out: {reason}")
    session.note(f"{done.left_out} of {done.read} keys left out. {done.hint}".strip())
    return REFUSED


def _tell_counts(session: Session, done: Summary) -> None:
    if session.as_json:
        fields: dict[str, Any] = asdict(done)
        del fields["reasons"], fields["hint"], fields["remaining"]
        fields["deleted"] = done.deleted or 0
        session.json({"read": done.read, **fields})
        return
    deleted = "" if done.deleted is None else f", {done.deleted} deleted"
    session.line(
        f"revision {done.revision}: {done.read} read, {done.written} written,"
        f" {done.unchanged} unchanged{deleted}"
    )
    if done.leased:
        session.note(
            f"not copied, as they have a lease: {done.leased}. Their owners write them"
            " again; --leased copies them without it"
        )


def _tell_surplus(session: Session, done: Summary) -> None:
    if done.surplus is None:
        session.note("surplus keys are not reported: this user may not list the prefix")
        return
    for key in done.remaining:
        session.note(f"surplus: {escaped(key)}")
    if done.deleted is None and done.surplus:
        session.note(
            f"keys that the cluster has and the source lacks: {done.surplus}."
            " --delete deletes them"
        )
    elif done.deleted is not None and done.deleted < done.surplus:
        session.note(
            "not deleted, as they have a lease or were written during the import:"
            f" {done.surplus - done.deleted}"
        )
