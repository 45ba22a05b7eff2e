"""
Writes the keys of a source, such as the cluster, as JSON Lines.

Rules:

* All keys are those of one revision.
* At most two pages of keys are in memory: one is written while the next is fetched.
  Pages are bounded in bytes.
* An export that fails lacks its last line, so that `import` refuses it.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from typing import Any, Final

from attrs import frozen

from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import Compacted, Unavailable
from kvdb.client.model import Page
from kvdb.common.escaping import json_escape, printable
from kvdb.tools.transfer.caller import Caller
from kvdb.tools.transfer.formats.json_lines import END_FIELDS, header_fields, key_line
from kvdb.tools.transfer.key_source import KeySource, SourceKey, SourcePage
from kvdb.tools.transfer.overlap import InFlight

BLOCKED_SECONDS: Final = 0.25
"""
If `export` takes longer to write a page, as into a pager, the request for the next page
is not to blame for running out of time, and is repeated.
"""


@frozen(slots=True)
class ClusterSource:
    """
    The keys of the cluster as of a revision, by default the current one.

    @ivar _seconds: reads the clock by which the client's calls run out of time.
    """

    _client: Client
    _revision: int | None
    _stale: bool = False
    _seconds: Callable[[], float] = lambda: 0.0

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """
        Yield the keys that begin with `prefix` in pages, without their number.

        @raise Compacted: the revision is compacted, or was compacted meanwhile.
        """
        read = partial(
            self._client.pages, prefix, page_keys=MAX_PAGE_KEYS, stale=self._stale
        )
        page = first = await anext(read(revision=self._revision))
        seconds = self._seconds

        async def page_at(start: bytes) -> Page[bytes]:
            return await anext(read(start=start, revision=first.revision))

        try:
            while (start := page.next) is not None:
                ahead, begun = InFlight(page_at(start)), seconds()
                try:
                    yield _source_page(page)
                except BaseException:
                    ahead.abandon()
                    raise
                was_blocked = seconds() - begun > BLOCKED_SECONDS
                try:
                    page = await ahead.result()
                except Unavailable:
                    if not was_blocked:
                        raise
                    page = await page_at(start)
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


def _line(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields, ensure_ascii=False).encode() + b"\n"


async def write_export(
    caller: Caller,
    source: KeySource,
    prefix: bytes,
    write: Callable[[bytes], object],
    on_terminal: bool,
) -> tuple[int, int]:
    """
    Write an export, and return its revision and its number of keys.

    @param on_terminal: whether to escape all characters that are not printable.
    """

    def write_lines(lines: Iterable[bytes]) -> None:
        if on_terminal:
            texts = (printable(line[:-1].decode(), json_escape) for line in lines)
            lines = (f"{text}\n".encode() for text in texts)
        write(b"".join(lines))

    revision = count = 0
    async for page in source.pages(prefix):
        # The header waits for the first page, so that a refused export prints nothing.
        header = [] if count else [_line(header_fields(prefix))]
        write_lines([*header, *map(key_line, page.entries)])
        revision, count = page.revision, count + len(page.entries)
        await caller.sleep(0)  # a backup is read without waiting, so admit Ctrl-C here
    write_lines([_line(END_FIELDS)])
    return revision, count
