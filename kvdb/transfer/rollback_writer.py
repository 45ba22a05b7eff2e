"""
Writes the steps of a rollback.

Rules:

* Each key is written only if it has not changed since the preview.
* Steps share a transaction, so that a rollback uses few revisions of the history.  A
  transaction that fails is split in halves, so one key never holds back the others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from http import HTTPStatus

from attrs import define, field

from kvdb.client import txn
from kvdb.client.client import Client
from kvdb.client.errors import BadRequest, Conflict, NotFound, Refused
from kvdb.transfer.gateway_calls import put_long_value
from kvdb.transfer.import_target import MAX_WRITE_BYTES, MAX_WRITE_KEYS
from kvdb.transfer.rollback_plan import Fate, Step, Tally


@define(slots=True)
class Writer:
    """
    Applies steps to a cluster.

    @ivar tally: what has happened to the steps so far.
    @ivar refusal: the cluster's reason for the first step that it refused.
    """

    _client: Client
    tally: Tally = field(factory=Tally, init=False)
    refusal: str = field(default="", init=False)

    async def write(
        self, steps: Iterable[Step], progress: Callable[[int], None]
    ) -> None:
        """Apply `steps`, and call `progress` with the size of each finished batch."""
        for batch in _batches(steps):
            await self._write_or_split(batch)
            progress(len(batch))

    async def _write_or_split(self, steps: Sequence[Step]) -> None:
        failure = await self._attempt(steps)
        if failure is not None and len(steps) > 1:
            half = len(steps) // 2
            await self._write_or_split(steps[:half])
            await self._write_or_split(steps[half:])
            return
        for step in steps:
            self.tally.add(failure or step.fate, step.key)

    async def _attempt(self, steps: Sequence[Step]) -> Fate | None:
        """Apply all of `steps` and return None, or apply none and return why."""
        first = steps[0]
        try:
            if len(steps) == 1 and first.value is not None:
                # Escapes in a transaction's JSON could make a long value too long.
                await self._put(first, first.value)
                return None
            conditions = [txn.Compare(s.key, revision=s.if_revision) for s in steps]
            result = await self._client.txn(conditions, map(_operation, steps))
        except Conflict:
            return Fate.CONFLICT
        except NotFound:
            return Fate.LEASE_ENDED
        except (BadRequest, Refused) as error:
            if len(steps) == 1:
                self.refusal = self.refusal or str(error)
            return Fate.REFUSED
        return None if result.succeeded else Fate.CONFLICT

    async def _put(self, step: Step, value: bytes) -> None:
        key, revision = step.key, step.if_revision
        try:
            await self._client.put(key, value, if_revision=revision, lease=_lease(step))
        except BadRequest as error:
            if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                raise
            # The value was written through etcd's API, whose default limit is higher.
            await put_long_value(self._client, key, value, step.lease, revision)


def _batches(steps: Iterable[Step]) -> Iterator[Sequence[Step]]:
    """Group steps into transactions of the size that `import` uses."""
    batch: list[Step] = []
    size = 0
    for step in steps:
        length = len(step.key) + len(step.value or b"")
        if batch and (len(batch) == MAX_WRITE_KEYS or size + length > MAX_WRITE_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(step)
        size += length
    if batch:
        yield batch


def _operation(step: Step) -> txn.Operation:
    if step.value is None:
        return txn.Delete(step.key)
    return txn.Put(step.key, step.value, _lease(step))


def _lease(step: Step) -> str | None:
    return f"{step.lease:x}" if step.lease else None
