"""
`export`: writes the keys of the cluster or of a backup as JSON Lines.

Rules:

* All keys are those of one revision.
* Only one page of keys is in memory, and pages are bounded in bytes.
* A file is replaced only by a complete export.  On standard output, an export that
  fails lacks its last line, so that `import` refuses it.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import click
from attrs import frozen

from kvdb.cli.runtime.options import FILE_NAME, Command, Count, key_argument
from kvdb.cli.runtime.session import Job, Session
from kvdb.cli.runtime.stale_reads import stale_option, stale_reads
from kvdb.cli.whole_file import whole_or_not_at_all
from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import Compacted
from kvdb.client.model import Page
from kvdb.common.api_limits import MAX_REVISION
from kvdb.common.escaping import escaped, json_escape, printable
from kvdb.transfer.formats.json_lines import END_FIELDS, header_fields, key_fields
from kvdb.transfer.key_source import KeySource, SourceKey, SourcePage


@frozen(slots=True)
class ClusterSource:
    """The keys of the cluster as of a revision, by default the current one."""

    _client: Client
    _revision: int | None
    _stale: bool = False

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """
        Yield the keys that begin with `prefix` in pages, without their number.

        @raise Compacted: the revision is compacted, or was compacted meanwhile.
        """
        read = partial(
            self._client.pages, prefix, page_keys=MAX_PAGE_KEYS, stale=self._stale
        )
        first = await anext(read(revision=self._revision))
        yield _source_page(first)
        if first.next is None:
            return
        try:
            async for page in read(start=first.next, revision=first.revision):
                yield _source_page(page)
        except Compacted as error:
            raise Compacted(
                f"revision {first.revision} was compacted during the export, which is"
                " incomplete",
                hint="Retry, or run kvdbctl snapshot save FILE and export --from FILE.",
            ) from error


def _source_page(page: Page[bytes]) -> SourcePage:
    entries = [SourceKey(e.key, e.value, e.lease is not None) for e in page.entries]
    return SourcePage(page.revision, 0, entries)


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
@click.option(
    "--from",
    "backup",
    type=FILE_NAME,
    metavar="FILE_OR_URL",
    help="Read this backup instead of the cluster.",
)
@stale_option
def export_keys(
    prefix: str, output: str, revision: int | None, backup: str | None, stale: bool
) -> Job:
    """
    Write all keys, or those that begin with PREFIX, as JSON Lines.

    All keys are read at one revision.  Keys and values are text where they are UTF-8,
    and Base64 otherwise.  `kvdbctl import` reads the result.
    """
    wanted = key_argument(prefix, or_all=True)
    if stale and backup is not None:
        raise click.UsageError("--stale and --from exclude each other")
    if output != "-" and os.path.exists(output):
        if not os.path.isfile(output):
            raise click.UsageError(f"{output} is not a regular file")
        if backup and os.path.exists(backup) and os.path.samefile(backup, output):
            raise click.UsageError(f"--output would overwrite the backup {backup}")

    async def job(session: Session) -> None:
        with stale_reads(session, stale), ExitStack() as cleanup:
            write: Callable[[bytes], object] = session.write
            if output != "-":
                write = _replacing(output, cleanup).write
            source: KeySource = ClusterSource(session.client, revision, stale)
            if backup is not None:
                # Imported here, because it loads RocksDB.
                from kvdb.transfer.backup_source import backup_source

                source = cleanup.enter_context(backup_source(backup, revision))
            on_terminal = output == "-" and session.on_terminal
            found, count = await _export(session, source, wanted, write, on_terminal)
        text = f"{count} {'key' if count == 1 else 'keys'} at revision {found}"
        if output != "-":
            fields = {"file": output, "keys": count, "revision": found}
            session.result(fields, f"{output}: {text}")
        elif count or not wanted:
            session.note(text, keys=count, revision=found)
        if not count and wanted:
            session.note(f"no key begins with {escaped(wanted)}", revision=found)

    return job


def _replacing(file: str, cleanup: ExitStack) -> BinaryIO:
    """Open a file that replaces `file` if `cleanup` ends without an error."""
    path = Path(os.path.realpath(file))
    part = path.with_name(path.name + ".part")
    return cleanup.enter_context(whole_or_not_at_all(part, lambda: path))


async def _export(
    session: Session,
    source: KeySource,
    prefix: bytes,
    write: Callable[[bytes], object],
    on_terminal: bool,
) -> tuple[int, int]:
    """Write an export, and return its revision and its number of keys."""

    def write_lines(objects: Iterable[dict[str, Any]]) -> None:
        lines = (json.dumps(fields, ensure_ascii=False) for fields in objects)
        if on_terminal:
            lines = (printable(line, json_escape) for line in lines)
        write("".join(f"{line}\n" for line in lines).encode())

    revision = count = 0
    async for page in source.pages(prefix):
        # The header waits for the first page, so that a refused export prints nothing.
        header = [] if count else [header_fields(prefix)]
        write_lines([*header, *map(key_fields, page.entries)])
        revision, count = page.revision, count + len(page.entries)
        await session.sleep(0)  # a backup is read without waiting, so admit Ctrl-C here
    write_lines([END_FIELDS])
    return revision, count
