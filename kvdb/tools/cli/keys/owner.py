"""
`owner`: the contenders of a lock, an election or a semaphore, and the claims of a
queue.  `kvdb.client.locks` and `kvdb.client.recipes.queue` describe their keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile, zip_longest
from typing import TYPE_CHECKING, Any, Final

import click

from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.runtime.options import Command, key_argument
from kvdb.tools.cli.runtime.session import Session, short_job

if TYPE_CHECKING:
    from kvdb.client.model import KeyValue

MAX_SHOWN_BYTES: Final = 200
"""The most bytes of a holder's value in a table or a message.  `--json` has all."""

_PAGE_KEYS: Final = 1000


def shown_value(value: bytes) -> str:
    """Return a holder's value as one short line."""
    more = "..." if len(value) > MAX_SHOWN_BYTES else ""
    return escaped(value[:MAX_SHOWN_BYTES]) + more


@click.command(
    "owner",
    cls=Command,
    epilog="Contenders are listed in order.  The first holds the lock, or leads "
    "the election, and a shared holder needs only shared ones ahead of it."
    "  STATE is a dash for a semaphore, whose number of holders only its "
    "programs know.  A semaphore whose holder has proclaimed a value can "
    "look like an election.\n\n"
    "For a queue, the counts are followed by the claimed jobs and their "
    "workers.  A job without a lease was abandoned, and is about to return.",
)
@click.argument("name")
@short_job
async def owner(session: Session, name: str) -> None:
    """Show who holds or waits for the lock NAME, or works on the queue NAME."""
    from kvdb.client.locks import without_mark

    raw = key_argument(name)
    root = raw + b"/_queue/"
    first = await anext(session.client.pages(root, keys_only=True, page_keys=1))
    contenders = await _children(session, raw + b"/", first.revision)
    if first.entries:
        await _show_queue(session, root, first.revision)
    elif not contenders:
        text, bare = f"{escaped(raw)} has no contenders and no jobs", raw.rstrip(b"/")
        if bare and bare != raw:
            text += f". A final slash is part of a name: try {escaped(bare)}"
        session.note(text)
    line = list(contenders.values())
    rows = [(one, one.lease, without_mark(one).value) for one in line]
    _show(session, rows, _states(line))


def _states(line: list[KeyValue[bytes]]) -> list[str]:
    """Return "holds" or "waits" for each contender; empty if the keys do not show."""
    from kvdb.client.locks import is_reader
    from kvdb.client.recipes.semaphore import WILL_ANNOUNCE

    # A semaphore's keys have that value or none, but so may those of an earlier lock.
    values = {one.value for one in line}
    is_lock = WILL_ANNOUNCE not in values and values != {b""}
    readers = sum(1 for _ in takewhile(is_reader, line))
    return [
        "holds" if place < max(readers, 1) else "waits" if is_lock else ""
        for place in range(len(line))
    ]


async def _children(
    session: Session, prefix: bytes, revision: int
) -> dict[bytes, KeyValue[bytes]]:
    """Return the records directly below `prefix` by their names, the oldest first."""
    pages = session.client.pages(
        prefix, revision=revision, delimiter="/", page_keys=_PAGE_KEYS
    )
    records = [one async for page in pages for one in page.entries]
    records.sort(key=lambda one: one.create_revision)
    return {one.key.removeprefix(prefix): one for one in records}


async def _show_queue(session: Session, root: bytes, revision: int) -> None:
    """Print the counts and the claims of the queue whose keys begin with `root`."""
    jobs, waiting, idle = [
        await session.client.count(root + part, revision=revision)
        for part in (b"jobs/", b"waiting/", b"idle/")
    ]
    claims, owners, workers = [
        await _children(session, root + part, revision)
        for part in (b"claimed/", b"owners/", b"workers/")
    ]
    session.result(
        {
            "jobs": jobs,
            "waiting": waiting,
            "claimed": len(claims),
            "idle_workers": idle,
        },
        f"jobs: {jobs}, waiting: {waiting}, claimed or delayed: {len(claims)},"
        f" idle workers: {idle}",
    )
    identities = {one.lease: one.value for one in workers.values()}
    rows = []
    for job, claim in claims.items():
        lease = owners[job].lease if job in owners else None
        rows.append((claim, lease, identities.get(lease, b"")))
    _show(session, rows)


def _show(
    session: Session,
    rows: list[tuple[KeyValue[Any], str | None, bytes]],
    states: Sequence[str] = (),
) -> None:
    """
    Print contenders or claims, each given as its record, its lease and its value.

    @param states: the `_states` of contenders.
    """
    from kvdb.client.locks import is_reader

    if session.as_json:
        for (record, lease, value), state in zip_longest(rows, states):
            texts = text_field("key", record.key) | text_field("value", value)
            fields = {**texts, "revision": record.create_revision, "lease": lease}
            fields |= {"state": state} if state else {}
            session.json(fields | ({"shared": True} if is_reader(record) else {}))
    elif rows:
        heads = ["REVISION", "LEASE", "KEY", "VALUE"]
        cells = [
            [one.create_revision, lease or "-", escaped(one.key), shown_value(value)]
            for one, lease, value in rows
        ]
        modes = ["shared" if is_reader(one) else "exclusive" for one, _, _ in rows]
        more = {"MODE": modes if "shared" in modes else (), "STATE": states}
        for head, column in more.items():
            if column:
                heads.insert(-1, head)
                for row, cell in zip(cells, column, strict=True):
                    row.insert(-1, cell or "-")
        session.table(heads, cells, ("REVISION",))
