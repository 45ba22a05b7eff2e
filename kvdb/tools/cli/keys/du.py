"""
`du`: show which prefixes and keys take the most space.

Rule: only the largest children of a prefix are kept in memory, however many it has.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from typing import Any, Final, NamedTuple

import click

from kvdb.client import lazy_model as model
from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.runtime.console import size_text
from kvdb.tools.cli.runtime.options import Command, Count, key_argument
from kvdb.tools.cli.runtime.session import Session, short_job
from kvdb.tools.cli.runtime.stale_reads import stale_option, stale_reads

DEFAULT_CHILDREN: Final = 20
"""How many children of each prefix `kvdbctl du` shows without `--limit`."""

MAX_LEVELS: Final = 64
"""The most levels that `kvdbctl du` descends."""


class _Row(NamedTuple):
    """
    One line of the output of `du`.

    @ivar name: a key or a prefix; for a row with `others`, their parent prefix.
    @ivar depth: 0 for the requested prefix, 1 for its children, and so on.
    @ivar others: the number of smaller children that the row sums up; usually 0.
    """

    name: bytes
    is_prefix: bool
    depth: int
    keys: int
    size: int
    others: int = 0


class _Survey(NamedTuple):
    """The options of one `du` command, and the requests that follow from them."""

    session: Session
    delimiter: bytes
    depth: int
    limit: int
    stale: bool

    async def rows_below(self, prefix: bytes, depth: int) -> list[_Row]:
        """
        Return the largest children of `prefix`, each followed by its own rows, and then
        one row for all other children.

        @param depth: the depth of the children.
        """
        if depth > self.depth:
            return []
        largest: list[model.ChildUsage] = []
        children = keys = size = 0
        async for page in self._pages(prefix):
            children += len(page)
            keys += sum(child.count for child in page)
            size += sum(child.size for child in page)
            largest = sorted([*largest, *page], key=lambda one: (-one.size, one.name))
            del largest[self.limit :]
        rows = []
        for child in largest:
            rows.append(
                _Row(child.name, child.is_prefix, depth, child.count, child.size)
            )
            keys, size = keys - child.count, size - child.size
            if child.is_prefix:
                rows += await self.rows_below(child.name, depth + 1)
        if others := children - len(largest):
            rows.append(_Row(prefix, True, depth, keys, size, others))
        return rows

    async def _pages(self, prefix: bytes) -> AsyncIterator[list[model.ChildUsage]]:
        """Yield the children of `prefix`, a page at a time."""
        # Whoever asks for all keys, or for /app, wants to see what is in / or in /app/,
        # so that child is replaced by its own children.
        inner = None if prefix.endswith(self.delimiter) else prefix + self.delimiter
        start = None
        while True:
            usage = await self.session.client.usage(
                prefix, delimiter=self.delimiter, start=start, stale=self.stale
            )
            page = [child for child in usage.children if child.name != inner]
            yield page
            if inner is not None and len(page) < len(usage.children):
                async for page in self._pages(inner):
                    yield page
            if usage.next is None:
                return
            start = usage.next


@click.command(
    "du",
    cls=Command,
    epilog="While clients write, the lines need not add up.  With --json, a line "
    'has "prefix" or "key", "depth", "count" and "bytes"; that of the '
    'smaller children has "others" and "parent".',
)
@click.argument("prefix", default="")
@click.option(
    "-d",
    "--depth",
    type=Count(0, MAX_LEVELS),
    default=1,
    show_default=True,
    help="Levels to show below PREFIX.",
)
@click.option(
    "--limit",
    type=Count(1),
    default=DEFAULT_CHILDREN,
    show_default=True,
    help="Children to show of each prefix; the smaller ones are summed up.",
)
@click.option(
    "--delimiter", default="/", show_default=True, help="The text that ends a level."
)
@stale_option
@short_job
async def du(
    session: Session, prefix: str, depth: int, limit: int, delimiter: str, stale: bool
) -> None:
    """
    Show the number of keys and bytes under PREFIX, largest first.

    The bytes exclude the history.
    """
    if not delimiter:
        raise click.UsageError("the delimiter is empty")
    raw = key_argument(prefix, or_all=True)
    survey = _Survey(session, os.fsencode(delimiter), depth, limit, stale)
    with stale_reads(session, stale):
        total = await session.client.usage(raw, stale=stale)
        rows = [_Row(raw, True, 0, total.count, total.size)]
        rows += await survey.rows_below(raw, 1)
    if session.as_json:
        for row in rows:
            session.json(_fields(row))
        return
    cells = [(size_text(row.size), row.keys, _label(row)) for row in rows]
    session.table(("SIZE", "KEYS", "NAME"), cells, ("SIZE", "KEYS"))


def _fields(row: _Row) -> dict[str, Any]:
    figures = {"depth": row.depth, "count": row.keys, "bytes": row.size}
    if row.others:
        return {"others": row.others, **text_field("parent", row.name), **figures}
    return {**text_field("prefix" if row.is_prefix else "key", row.name), **figures}


def _label(row: _Row) -> str:
    name = f"({row.others} more)" if row.others else escaped(row.name) or "(all keys)"
    return "  " * row.depth + name
