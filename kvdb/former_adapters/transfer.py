"""What `import`, `rollback` and `history` had in 0.3.0, built on its successors."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import BadRequest
from kvdb.client.model import KeyChange
from kvdb.transfer import import_target
from kvdb.transfer.importer import surplus_rules
from kvdb.transfer.key_source import SourceKey
from kvdb.transfer.writer import OVERWRITE, Outcome, Step, Writer


class ImportTarget(import_target.ImportTarget):
    """An `ImportTarget` that also writes, which is now the job of `Writer`."""

    async def write(self, entries: Sequence[SourceKey]) -> dict[bytes, BadRequest]:
        """Write a batch of keys, and return those that were refused, with the error."""
        refused = {}

        def record(outcome: Outcome) -> None:
            if isinstance(outcome.error, BadRequest):
                refused[outcome.step.key] = outcome.error
            elif outcome.error is not None:
                raise outcome.error

        steps = (Step(one.key, one.value, 0) for one in entries)
        await Writer(self._client, OVERWRITE, record).write(steps)
        return refused

    async def delete(self, keys: Sequence[bytes], revision: int) -> list[bytes]:
        """Delete keys, and return those that have a lease or are newer than that."""
        kept = []

        def record(outcome: Outcome) -> None:
            if outcome.error is not None:
                raise outcome.error
            if not outcome.is_applied:
                kept.append(outcome.step.key)

        steps = (Step(key, None, 0) for key in keys)
        await Writer(self._client, surplus_rules(revision), record).write(steps)
        return kept


def changes_of(
    client: Client, key: bytes, before: int | None, page_changes: int, stale: bool
) -> AsyncIterator[KeyChange]:
    """Yield the changes of `key`, as `Client.history` does."""
    page = min(page_changes, MAX_PAGE_KEYS)
    return client.history(key, before=before, page_changes=page, stale=stale)


async def revision_at(client: Client, time_ms: int) -> int:
    """Call `Client.revision_at` with a time in milliseconds since 1970."""
    return await client.revision_at(time_ms / 1000)
