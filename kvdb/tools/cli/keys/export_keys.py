"""
`export`: writes the keys of the cluster or of a backup as JSON Lines, by means of
`kvdb.tools.transfer.exporter`.

Rule: a file is replaced only by a complete export, and a hand-written one never.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

import click

from kvdb.common.api_limits import MAX_REVISION
from kvdb.common.escaping import escaped
from kvdb.tools.cli.keys.reading_progress import reading_patience, reading_progress
from kvdb.tools.cli.keys.revision_by_time import revision_by_time
from kvdb.tools.cli.runtime.moments import Moment, time_option
from kvdb.tools.cli.runtime.options import FILE_NAME, Command, Count, key_argument
from kvdb.tools.cli.runtime.session import Job, Session
from kvdb.tools.cli.runtime.source_options import hash_option
from kvdb.tools.cli.runtime.stale_reads import stale_option, stale_reads
from kvdb.tools.cli.runtime.whole_file import whole_or_not_at_all
from kvdb.tools.transfer.exporter import ClusterSource, write_export
from kvdb.tools.transfer.formats.detection import DETECTION_BYTES, Format, detect_format
from kvdb.tools.transfer.formats.json_lines import EXPORT_FIELD
from kvdb.tools.transfer.key_source import KeySource


@click.command("export", cls=Command)
@click.argument("prefix", default="")
@click.option(
    "--output",
    "-o",
    type=FILE_NAME,
    metavar="FILE",
    default="-",
    help="Replace this file, once the export is complete.",
)
@click.option(
    "--revision",
    type=Count(1, MAX_REVISION),
    metavar="N",
    help="Export the keys as they were at this revision.",
)
@time_option
@click.option(
    "--from",
    "backup",
    type=FILE_NAME,
    metavar="FILE_OR_URL",
    help="Read this backup, this data directory of a stopped member, or these files of"
    " etcd, instead of the cluster.",
)
@hash_option
@stale_option
def export_keys(
    prefix: str,
    output: str,
    revision: int | None,
    backup: str | None,
    stale: bool,
    skip_hash_check: bool = False,
    time: Moment | None = None,
) -> Job:
    """
    Write all keys, or those that begin with PREFIX, as JSON Lines.

    All keys are read at one revision.
    """
    wanted = key_argument(prefix, or_all=True)
    if revision is not None and time is not None:
        raise click.UsageError("--revision and --time exclude each other")
    if stale and backup is not None:
        raise click.UsageError("--stale and --from exclude each other")
    if output != "-" and os.path.exists(output):
        if not os.path.isfile(output):
            raise click.UsageError(f"{output} is not a regular file")
        if backup and os.path.exists(backup) and os.path.samefile(backup, output):
            raise click.UsageError(f"--output would overwrite the backup {backup}")
        _check_not_configuration(output)

    async def job(session: Session) -> None:
        time_ms = None if time is None else time.past_ms(session.reactor.seconds())
        with stale_reads(session, stale), ExitStack() as cleanup:
            write: Callable[[bytes], object] = session.write
            if output != "-":
                write = _replacing(output, cleanup).write
            at = revision
            if time_ms is not None and backup is None:
                at = await revision_by_time(session, time_ms, stale)
            source: KeySource = ClusterSource(
                session.client, at, stale, session.reactor.seconds
            )
            if backup is not None:
                # Imported here, because it loads RocksDB.
                from kvdb.tools.offline.remains import has_remains
                from kvdb.tools.transfer.backup_source import backup_source
                from kvdb.tools.transfer.member_source import member_source

                source = stored = cleanup.enter_context(
                    member_source(backup, revision, time_ms)
                    if has_remains(backup)
                    else backup_source(
                        backup,
                        revision,
                        skip_hash_check=skip_hash_check,
                        progress=reading_progress(session, backup),
                        time_ms=time_ms,
                        patience=reading_patience(session),
                    )
                )
                if output != "-" and stored.is_read_from(output):
                    raise click.UsageError(
                        f"--output would overwrite a file of the backup {backup}"
                    )
                for note in stored.notes:
                    session.note(note)
            on_terminal = output == "-" and session.on_terminal
            found, count = await write_export(
                session, source, wanted, write, on_terminal
            )
        text = f"{count} {'key' if count == 1 else 'keys'} at revision {found}"
        if output != "-":
            fields = {"file": output, "keys": count, "revision": found}
            session.result(fields, f"{output}: {text}")
        elif count or not wanted:
            session.note(text, keys=count, revision=found)
        if not count and wanted:
            session.note(f"no key begins with {escaped(wanted)}", revision=found)

    return job


def _check_not_configuration(file: str) -> None:
    """
    Refuse to replace a JSON, TOML, YAML or env file, which someone has probably
    written.
    """
    start = b""  # the name decides if the file cannot be read
    with suppress(OSError), open(file, "rb") as opened:
        start = opened.read(DETECTION_BYTES)
        if not start:
            return
    kind = detect_format(file, start)
    if kind is None:  # `import` finds the file ambiguous, but it may have settings
        has_settings = bool(re.search(rb"(?m)^(export )?[\w.-]+ *=", start))
    elif kind is Format.JSON:  # which may be `{}`, or an export that was indented
        has_settings = b":" in start and EXPORT_FIELD.encode() not in start
    else:
        has_settings = kind in (Format.TOML, Format.YAML, Format.ENV)
    if has_settings:
        raise click.UsageError(
            f"--output would replace the configuration in {file} with JSON Lines."
            " Choose a name such as keys.jsonl.  To keep keys in git, commit such an"
            " export, or edit your file and import it again."
        )


def _replacing(file: str, cleanup: ExitStack) -> BinaryIO:
    """Open a file that replaces `file` if `cleanup` ends without an error."""
    path = Path(os.path.realpath(file))
    part = path.with_name(path.name + ".part")

    def checked() -> Path:
        if path.exists():  # someone may have written it during the export
            _check_not_configuration(file)
        return path

    return cleanup.enter_context(whole_or_not_at_all(part, checked))
