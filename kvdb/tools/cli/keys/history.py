"""`history`: the changes of one key."""

from __future__ import annotations

from typing import Any, Final

import click

from kvdb.client.client import MAX_PAGE_KEYS, PAGE_KEYS
from kvdb.client.errors import NotFound
from kvdb.client.model import KeyChange
from kvdb.common.api_limits import MAX_REVISION
from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.common.recorded_times import exact_utc
from kvdb.tools.cli.runtime.options import Command, Count, key_argument
from kvdb.tools.cli.runtime.session import Job, Session, ShortJob
from kvdb.tools.cli.runtime.stale_reads import stale_option, stale_reads

MAX_SHOWN_VALUE_BYTES: Final = 200
"""The bytes of each value that `history` shows on a terminal."""


@click.command(
    "history",
    cls=Command,
    epilog="Each line has a revision, its time in UTC, put or delete, and the new "
    "value.  The time is unknown if the change is older than the last "
    "compaction, or was restored from etcd.  A terminal shows only the "
    "beginning of a long value, and --json all of it.",
)
@click.argument("key")
@click.option("--limit", type=Count(1), help="Maximum number of changes.")
@click.option(
    "--before", type=Count(1, MAX_REVISION), help="Begin before this revision."
)
@stale_option
def history(key: str, limit: int | None, before: int | None, stale: bool) -> Job:
    """Print the changes of a key, newest first."""
    raw = key_argument(key)

    async def job(session: Session) -> None:
        # One change beyond the limit shows whether there are older ones.
        page = PAGE_KEYS if limit is None else min(limit + 1, MAX_PAGE_KEYS)
        changes = session.client.history(
            raw, before=before, page_changes=page, stale=stale
        )
        count = oldest = 0
        with stale_reads(session, stale):
            async for change in changes:
                if count == limit:
                    session.note(
                        f"there are older changes: continue with --before {oldest}",
                        before=oldest,
                    )
                    return
                _print_change(session, raw, change)
                count, oldest = count + 1, change.revision
            compacted = (await session.client.status()).compacted_revision
        end = f"the history begins at revision {compacted}: earlier changes are gone"
        if not count:
            when = "" if before is None else f" before revision {before}"
            raise NotFound(
                f"no changes of {escaped(raw)}{when}",
                hint=f"{end.capitalize()}." if compacted > 1 else "",
            )
        session.note(
            end if compacted > 1 else "there are no earlier changes",
            compacted_revision=compacted,
        )

    return ShortJob(job)


def _print_change(session: Session, key: bytes, change: KeyChange) -> None:
    value = change.value
    event = "delete" if value is None else "put"
    if session.as_json:
        fields: dict[str, Any] = {"event": event, **text_field("key", key)}
        if value is not None:
            fields |= text_field("value", value)
        if change.expired:
            fields["expired"] = True
        session.json(fields | {"revision": change.revision, "time": change.time})
        return
    time = "unknown" if change.time is None else exact_utc(round(change.time * 1000))
    line = f"{change.revision}  {time:24}  {event}"
    if value and session.on_terminal and len(value) > MAX_SHOWN_VALUE_BYTES:
        line += f"     {escaped(value[:MAX_SHOWN_VALUE_BYTES])}... ({len(value)} bytes)"
    elif value:
        line += f"     {escaped(value)}"
    elif change.expired:
        line += "  (expired)"
    session.line(line)
