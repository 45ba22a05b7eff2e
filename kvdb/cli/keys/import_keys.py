"""
`import`: copies the keys of a file, a directory, a backup or an etcd into the cluster.

::

    import_sources, etcd_source --+                    +--> import_target
                                  +--> key_differences +
    import_target (listing) ------+                    +--> import_preview

Rules:

* Only keys whose value differs are written, so the command can be repeated, and a
  repetition after an interruption goes on where it is needed.
* Nothing is changed at the source.
* Surplus keys are deleted only with `--delete`, and only after the whole source has
  been read and has had at least one key.  A key that the source has is never surplus,
  even if it is not copied.
* Keys of etcd that keep their names get revisions far beyond etcd's, and older ones
  count as compacted: programs that resume a watch here are told to list again.  No
  other source affects the cluster's history.
* Keys of etcd that the cluster refuses as too long are left out, and listed at the end.
  Any other source is validated whole before the first write.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack
from typing import Any, Final

import click
from attrs import asdict, define, field

from kvdb.cli.keys.import_preview import show_change
from kvdb.cli.runtime.console import DONE, REFUSED
from kvdb.cli.runtime.options import FILE_NAME, Command, key_argument, read_secret
from kvdb.cli.runtime.session import Job, Session
from kvdb.client.errors import BadRequest, Forbidden, Refused, Unauthorized
from kvdb.client.network.addresses import endpoint_url
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.tls import TLS
from kvdb.common.escaping import escaped
from kvdb.store.commands import REVISION_STEP
from kvdb.transfer.etcd_source import EtcdSource
from kvdb.transfer.file_source import Selection
from kvdb.transfer.formats.detection import Format
from kvdb.transfer.import_sources import find_stored, is_server, open_stored
from kvdb.transfer.import_target import MAX_DELETE_KEYS, Batch, ImportTarget, Listing
from kvdb.transfer.key_differences import Difference, Kind, differences, next_or_none
from kvdb.transfer.key_source import KeySource, SourceKey, SourcePage
from kvdb.transfer.sorted_keys import SortedKeys, sorted_keys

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

_DELETE_NEEDS_PREFIX: Final = (
    "--delete requires the prefix that is to match the source: give --prefix or"
    " --dest-prefix, or --prefix '' for all keys"
)


@define(slots=True, kw_only=True)
class Summary:
    """
    The counts and problems of one run of `import`.

    @ivar revision: the revision at which the source was read; 0 if it has none.
    @ivar leased: keys that were not copied, as they have a lease.
    @ivar left_out: keys that the cluster refused.
    @ivar surplus: keys with the prefix that the cluster has and the source lacks; None
        if the cluster's keys were not listed.
    @ivar deleted: surplus keys that were deleted; None without `--delete`.
    @ivar remaining: the first surplus keys that were not deleted.
    @ivar reasons: the first refused keys, each with the reason.
    @ivar hint: what to do about the last refusal.
    @ivar dry_run: whether the counts are of changes that were only shown.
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
    dry_run: bool = False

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
@click.option(
    "--format",
    "format_name",
    type=click.Choice([one.value for one in Format]),
    help="By default, it is recognized by the name and the content.",
)
@click.option("--dry-run", is_flag=True, help="Show the changes, and make none.")
@click.option("--prefix", help="Copy only keys that begin with this.")
@click.option(
    "--dest-prefix", help="Write the keys under this prefix, in place of --prefix."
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
    help="Do not advance the revision beyond etcd's, which discards the history.",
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
    format_name: str | None,
    dry_run: bool,
    prefix: str | None,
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
    Copy the keys of a file, a directory, a backup or an etcd into this cluster.

    SOURCE is a file of `kvdbctl export` or `consul kv export`, a JSON, TOML or .env
    file, a directory, the file or URL of a backup, or - for standard input.  If any
    part of it is invalid, nothing is written.  Keys that have the same value here are
    not written, so this can be repeated.  Keys with the prefix that only this cluster
    has are reported, and deleted with --delete.

    SOURCE can also be the client URL of a server of etcd's v3 API, for which the
    options that begin with --source are, or a file of `etcdctl snapshot save`.
    Revisions, leases and users are not copied.  To replace an etcd, use `kvdbctl
    snapshot restore`, which keeps them.
    """
    kind = None if format_name is None else Format(format_name)
    of_source = key_argument(prefix or "", or_all=True)
    of_copy = None if dest_prefix is None else key_argument(dest_prefix, or_all=True)

    def has_scope(kind: Format) -> bool:
        """Whether it is clear which of the cluster's keys the source stands for."""
        return prefix is not None or dest_prefix is not None or kind is Format.ETCD

    async def copy(
        session: Session, keys: KeySource, kind: Format, chosen: Selection
    ) -> int:
        keeps_names = chosen.prefix == chosen.dest_prefix
        advance = kind is Format.ETCD and keeps_names and not keep_history
        done = await copy_keys(
            session,
            keys,
            chosen.prefix,
            chosen.dest_prefix,
            leased,
            advance,
            delete,
            dry_run,
            find_surplus=has_scope(kind),
        )
        return tell(session, done)

    if (source_user is None) != (source_password_file is None):
        raise click.UsageError(
            "--source-user and --source-password-file require each other"
        )
    if not is_server(source):
        if source_cacert or source_cert or source_key or source_user:
            raise click.UsageError("options that begin with --source require a URL")

        async def read_file(session: Session) -> int:
            with ExitStack() as cleanup:
                stored = find_stored(source, kind, session.input, cleanup)
                # An empty --dest-prefix alone may be an unset variable of a script.
                is_explicit = prefix is not None or bool(dest_prefix)
                if delete and not is_explicit and stored.kind is not Format.ETCD:
                    raise click.UsageError(_DELETE_NEEDS_PREFIX)
                chosen = Selection.of(stored.kind, of_source, of_copy, leased)
                keys = await open_stored(session, stored, chosen, delete, cleanup)
                return await copy(session, keys, stored.kind, chosen)

        return read_file
    if kind not in (None, Format.ETCD):
        raise click.UsageError(
            f"--format {format_name} requires a file or standard input, not a server"
        )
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
        chosen = Selection.of(Format.ETCD, of_source, of_copy, leased)
        try:
            return await copy(session, server, Format.ETCD, chosen)
        finally:
            await transport.close()

    return job


async def copy_keys(
    session: Session,
    source: KeySource,
    prefix: bytes,
    of_copy: bytes,
    leased: bool,
    advance: bool = False,
    delete: bool = False,
    dry_run: bool = False,
    find_surplus: bool = True,
) -> Summary:
    """
    Copy all keys that begin with `prefix` from `source` into the cluster, replacing
    that prefix by `of_copy`.

    @param leased: also copy keys that have a lease, without the lease.
    @param advance: first advance the cluster's revision beyond the source's.
    @param delete: afterwards delete the keys with `of_copy` that the source lacks.
    @param dry_run: print the changes instead of making them.
    @param find_surplus: list the cluster's keys with `of_copy`, as `delete` requires.
    @raise Refused: `delete` is set and the source has no key with `prefix`.
    """
    target = ImportTarget(session.client)
    pages = source.pages(prefix)
    first = await anext(pages)
    copies = _renamed(first, pages, Selection(prefix, of_copy, leased))
    done = Summary(revision=first.revision, dry_run=dry_run)
    listing: Listing | None = None
    try:
        listing = await target.listing(of_copy) if find_surplus else None
    except (Forbidden, Unauthorized):
        if delete:
            raise
        # A user needs permissions only for the keys that the source has.
        session.note("surplus keys are not reported: this user may not list the prefix")
    if listing is None:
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
    if dry_run:
        await _preview(session, found, leased, delete, done)
        if advance:
            session.note(
                "the import would advance the revision beyond etcd's, which discards"
                " the cluster's history; --keep-history prevents that"
            )
        return done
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
    first: SourcePage, later: AsyncIterator[SourcePage], selection: Selection
) -> AsyncIterator[SourceKey]:
    """Yield the keys of all pages, under the names that they get in the cluster."""
    page: SourcePage | None = first
    while page is not None:
        for one in page.entries:
            yield selection.renamed(one)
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


async def _preview(
    session: Session,
    found: AsyncIterator[Difference],
    leased: bool,
    delete: bool,
    done: Summary,
) -> None:
    """Print the changes that `_write` and `_delete` would make, and count each key."""
    deleted = 0
    async for difference in found:
        if difference.source is None:
            done.surplus = (done.surplus or 0) + 1
            if delete and difference.target and difference.target.lease is None:
                deleted += 1
                show_change(session, difference)
            else:
                done.name_remaining([difference.key])
        elif difference.source.has_lease and not leased:
            done.leased += 1
        elif difference.kind is Kind.SAME:
            done.unchanged += 1
        else:
            done.written += 1
            show_change(session, difference)
    done.deleted = deleted if delete else None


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
        if not done.dry_run:
            del fields["dry_run"]
        fields["deleted"] = done.deleted or 0
        session.json({"read": done.read, **fields})
        return
    writes, deletes = (
        ("to write", "to delete") if done.dry_run else ("written", "deleted")
    )
    text = f"{done.read} read, {done.written} {writes}, {done.unchanged} unchanged"
    if done.deleted is not None:
        text += f", {done.deleted} {deletes}"
    if done.revision:
        text = f"revision {done.revision}: {text}"
    session.line(f"dry run: {text}" if done.dry_run else text)
    if done.leased:
        session.note(
            f"not copied, as they have a lease: {done.leased}. Their owners write them"
            " again; --leased copies them without it"
        )


def _tell_surplus(session: Session, done: Summary) -> None:
    if done.surplus is None:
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
