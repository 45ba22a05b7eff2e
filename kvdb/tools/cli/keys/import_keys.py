"""
`import`: copies the keys of a file, a directory, a backup or an etcd into the cluster.

This module has the options and the report.  `kvdb.tools.transfer.importer` does the
copying, and states its rules.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

import click
from attrs import asdict

from kvdb.client.network.addresses import endpoint_url
from kvdb.client.network.on_reactor import ReactorTransport
from kvdb.client.tls import TLS
from kvdb.common.api_limits import MAX_REVISION
from kvdb.common.escaping import escaped
from kvdb.core.backup.storage.destination import is_continuous
from kvdb.tools.cli.keys.import_preview import show_change
from kvdb.tools.cli.keys.reading_progress import reading_patience, reading_progress
from kvdb.tools.cli.runtime.console import CONFLICT, DONE, REFUSED
from kvdb.tools.cli.runtime.moments import Moment, time_option
from kvdb.tools.cli.runtime.options import (
    FILE_NAME,
    Command,
    Count,
    key_argument,
    read_secret,
)
from kvdb.tools.cli.runtime.session import Job, Session
from kvdb.tools.cli.runtime.signals import exiting_at_signals
from kvdb.tools.cli.runtime.source_options import hash_option
from kvdb.tools.transfer.etcd_source import EtcdSource
from kvdb.tools.transfer.file_source import Selection, protect_neighbours
from kvdb.tools.transfer.formats.detection import Format
from kvdb.tools.transfer.import_sources import find_stored, is_server, open_stored
from kvdb.tools.transfer.importer import Summary, run_import
from kvdb.tools.transfer.key_source import KeySource

IMPORT_PROGRESS_SECONDS: Final = 5.0
"""Seconds between two progress lines of `import`."""


@click.command(
    "import",
    cls=Command,
    epilog="SOURCE is the output of `kvdbctl export`, `consul kv export` or "
    "`etcdctl get -w json`, a JSON, TOML 1.0, YAML or .env file, a "
    "directory, the file or URL of a backup, or - for standard input.  If a"
    " key is not written because it has a lease here, the exit status is 3.\n\n"
    "SOURCE can also be the client URL, a snapshot or the data directory of"
    " an etcd.  Revisions, leases and users are not copied.  To replace an "
    "etcd, use `kvdbctl snapshot restore`, which keeps them.",
)
@click.argument("source", type=FILE_NAME)
@click.option(
    "--format",
    "format_name",
    type=click.Choice([one.value for one in Format]),
    help="The format of SOURCE; by default, its name and content decide.",
)
@click.option("--dry-run", is_flag=True, help="Show the changes, and make none.")
@click.option("--prefix", help="Copy only keys that begin with this.")
@click.option(
    "--dest-prefix", help="Write the keys under this prefix, in place of --prefix."
)
@click.option(
    "--leased",
    is_flag=True,
    help="Also copy keys that have a lease, as permanent keys.",
)
@click.option(
    "--delete",
    is_flag=True,
    help="Delete the keys with the prefix that the source lacks.",
)
@click.option("--all", "all_keys", is_flag=True, help="Let --delete cover all keys.")
@click.option(
    "--keep-history",
    is_flag=True,
    help="Do not advance the revision beyond etcd's, as no watch moves from there.",
)
@click.option(
    "--source-cacert", type=FILE_NAME, help="The CA certificates of etcd, PEM."
)
@click.option(
    "--source-cert", type=FILE_NAME, help="A client certificate for etcd, PEM."
)
@click.option(
    "--source-key",
    type=FILE_NAME,
    help="The private key of --source-cert, if that file lacks it.",
)
@click.option("--source-user", help="A user of etcd; requires a password.")
@click.option(
    "--source-password-file",
    type=FILE_NAME,
    help="A file with the password of --source-user.",
)
@click.option(
    "--revision",
    type=Count(1, MAX_REVISION),
    metavar="N",
    help="Of a continuous backup: use the state at this revision.",
)
@time_option
@hash_option
def import_keys(
    source: str,
    format_name: str | None,
    dry_run: bool,
    prefix: str | None,
    dest_prefix: str | None,
    leased: bool,
    delete: bool,
    all_keys: bool,
    keep_history: bool,
    source_cacert: str | None,
    source_cert: str | None,
    source_key: str | None,
    source_user: str | None,
    source_password_file: str | None,
    skip_hash_check: bool = False,
    revision: int | None = None,
    time: Moment | None = None,
) -> Job:
    """
    Copy the keys of a file, a directory, a backup or an etcd into this cluster.

    If any part of SOURCE is invalid, nothing is written.  Unchanged keys are not
    written, so you can repeat an import.
    """
    kind = None if format_name is None else Format(format_name)
    of_source = key_argument(prefix or "", or_all=True)
    of_copy = None if dest_prefix is None else key_argument(dest_prefix, or_all=True)
    scope = of_source if of_copy is None else of_copy
    if all_keys and scope:
        raise click.UsageError("--all excludes a prefix for the cluster's keys")
    if delete and not (scope or all_keys):  # too often a variable that was not set
        raise click.UsageError(
            "--delete requires the prefix that is to match the source: give a --prefix"
            " or --dest-prefix that is not empty, or --all for all keys"
        )

    def has_scope(kind: Format) -> bool:
        """Whether it is clear which of the cluster's keys the source stands for."""
        is_given = all_keys or prefix is not None or dest_prefix is not None
        return is_given or kind is Format.ETCD

    async def copy(
        session: Session,
        keys: KeySource,
        kind: Format,
        chosen: Selection,
        is_skipped: Callable[[bytes], bool] = lambda key: False,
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
            is_skipped=is_skipped,
        )
        return tell(session, done)

    if (source_user is None) != (source_password_file is None):
        raise click.UsageError(
            "--source-user and --source-password-file require each other"
        )
    if revision is not None and time is not None:
        raise click.UsageError("--revision and --time exclude each other")
    if (revision is not None or time is not None) and not (
        kind in (None, Format.BACKUP) and is_continuous(source)
    ):
        raise click.UsageError(
            f"--revision and --time need a continuous backup, and {source} is not one"
        )
    if not is_server(source):
        if source_cacert or source_cert or source_key or source_user:
            raise click.UsageError("options that begin with --source require a URL")

        async def read_file(session: Session) -> int:
            with ExitStack() as cleanup:
                with exiting_at_signals():  # a pipe or a device blocks the reactor
                    stored = find_stored(source, kind, session.input, cleanup)
                _tell_format(session, stored.name, stored.kind)
                chosen = Selection.of(stored.kind, of_source, of_copy, leased)
                progress = reading_progress(session, stored.name)
                keys = await open_stored(
                    session,
                    stored,
                    chosen,
                    delete,
                    cleanup,
                    skip_hash_check,
                    progress,
                    revision,
                    None if time is None else time.past_ms(session.reactor.seconds()),
                    reading_patience(session),
                )
                return await copy(
                    session, keys, stored.kind, chosen, stored.has_skipped
                )

        return read_file
    if kind not in (None, Format.ETCD):
        raise click.UsageError(
            f"--format {format_name} requires a file or standard input, not a server"
        )
    password = None
    tls = None
    try:
        if source_password_file is not None:
            password = read_secret("source-password-file", source_password_file)
        if source_cacert or source_cert or source_key:
            tls = TLS.from_files(source_cacert, source_cert, source_key)
        url = endpoint_url(source, tls is not None)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    timeout = click.get_current_context().ensure_object(dict).get("timeout", math.inf)

    async def job(session: Session) -> int:
        transport = ReactorTransport(session.reactor, {}, tls)
        server = EtcdSource(
            session.reactor, url, transport, source_user, password, timeout
        )
        _tell_format(session, url, Format.ETCD)
        chosen = Selection.of(Format.ETCD, of_source, of_copy, leased)
        try:
            if delete:
                edges = await server.edges(chosen.prefix)
                await protect_neighbours(session, chosen, edges)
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
    is_skipped: Callable[[bytes], bool] = lambda key: False,
) -> Summary:
    """
    Call `run_import` with the `Selection` of `prefix`, `of_copy` and `leased`, and
    print its progress.

    @param dry_run: print the changes instead of making them.
    """
    printed_at: float | None = None

    def progress(read: int, total: int) -> None:
        nonlocal printed_at
        now = session.reactor.seconds()
        if printed_at is None:
            printed_at = now
        elif now - printed_at >= IMPORT_PROGRESS_SECONDS:
            printed_at = now
            session.note(f"{read} of {total} keys")

    return await run_import(
        session,
        source,
        Selection(prefix, of_copy, leased),
        advance=advance,
        delete=delete,
        find_surplus=find_surplus,
        preview=partial(show_change, session) if dry_run else None,
        progress=progress,
        is_skipped=is_skipped,
    )


def _tell_format(session: Session, name: str, kind: Format) -> None:
    session.note(f"reading {name} with --format {kind.value}", format=kind.value)


def tell(session: Session, done: Summary) -> int:
    """
    Print the summary of an import and the refused keys, and return the exit status.
    """
    _tell_counts(session, done)
    if done.live_leases.count:
        session.note(
            "not written, as they have a live lease in the cluster, perhaps of a lock:"
            f" {done.live_leases}"
        )
    if done.skipped.count:
        session.note(f"kept, as their files were skipped: {done.skipped}")
    _tell_surplus(session, done)
    if done.undo_revision is not None and not session.as_json:
        session.note(f"to undo this, roll back to --revision {done.undo_revision}")
    if not done.left_out:
        return CONFLICT if done.live_leases.count and not done.dry_run else DONE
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
        fields["live_leases"] = done.live_leases.count
        fields["skipped"] = done.skipped.count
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
