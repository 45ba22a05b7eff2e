"""
Writes and deletes many keys, for `import` and `rollback`.

::

    Step, Step, ... --> Batch --> a transaction under WriteRules --> Outcome, ...

Rules:

* The conditions of `WriteRules` are part of the transaction, so nothing can come
  between the check and the write.  Only for a value that is too long for a transaction
  are the lease and `keep_changed_after` checked just before the write.
* Steps share a transaction, so that they use few revisions of the history.  It is
  bounded in keys and bytes; a longer value is written alone.
* A transaction that fails is split in halves, so one key never holds back the others.
* One transaction is in flight at a time, so keys are written in their order.
* A value that either of the cluster's two APIs accepts is written.
"""

from __future__ import annotations

import enum
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final, Generic, TypeVar

from attrs import define, field, frozen

from kvdb.client import txn
from kvdb.client.client import Client
from kvdb.client.errors import BadRequest, ClientError, Conflict, NotFound, Refused
from kvdb.tools.transfer.gateway_calls import put_long_value
from kvdb.tools.transfer.key_source import SourceKey
from kvdb.tools.transfer.overlap import InFlight

MAX_WRITE_KEYS: Final = 100
"""The most keys, and the most conditions, per transaction.  Members accept 128."""

MAX_WRITE_BYTES: Final = 64 << 10
"""
The maximum bytes of keys and values per transaction.  A larger record is written alone.
"""

MAX_NAMED_KEYS: Final = 1000
"""The number of keys of each kind that `rollback` names.  The others are counted."""


def is_neighbour(prefix: bytes, key: bytes) -> bool:
    """
    Whether `key`, which begins with `prefix`, is outside the directory of that name, as
    /apple is for /app.  A user who has left out the slash does not mean such a key.
    """
    if not prefix or prefix.endswith(b"/"):
        return False
    return key != prefix and not key.startswith(prefix + b"/")


class Fate(enum.Enum):
    """What is done with a key that differs.  The value is its name in JSON."""

    CREATE = "create"
    UPDATE = "update"
    DELETE = "delete"
    LEASE_ENDED = "lease_ended"
    LEASE_LIVE = "lease_live"
    CONFLICT = "conflict"
    REFUSED = "refused"


WRITES: Final = (Fate.CREATE, Fate.UPDATE, Fate.DELETE)
"""The fates of the keys that are changed."""


@define(slots=True)
class Tally:
    """The number of keys with each fate, and the first `MAX_NAMED_KEYS` of them."""

    counts: dict[Fate, int] = field(factory=lambda: dict.fromkeys(Fate, 0))
    keys: dict[Fate, list[bytes]] = field(factory=lambda: {fate: [] for fate in Fate})

    def add(self, fate: Fate, key: bytes) -> None:
        """Count a key."""
        self.counts[fate] += 1
        if len(self.keys[fate]) < MAX_NAMED_KEYS:
            self.keys[fate].append(key)

    def merge(self, fate: Fate, other: Tally) -> None:
        """Count the keys that have `fate` in `other` too."""
        self.counts[fate] += other.counts[fate]
        self.keys[fate] = (self.keys[fate] + other.keys[fate])[:MAX_NAMED_KEYS]

    @property
    def writes(self) -> int:
        """The number of keys that are created, updated or deleted."""
        return sum(self.counts[fate] for fate in WRITES)


@frozen(slots=True)
class Step:
    """
    The write or deletion of one key.

    @ivar value: the value to write; None to delete the key.
    @ivar if_revision: the key's last change when it was compared; 0 if it was absent.
    @ivar lease: the lease to attach the key to; 0 for none.
    """

    key: bytes
    value: bytes | None
    if_revision: int
    lease: int = 0

    @property
    def size(self) -> int:
        """The bytes of the key and the value together."""
        return len(self.key) + len(self.value or b"")

    @property
    def fate(self) -> Fate:
        """Whether the step creates, updates or deletes its key."""
        if self.value is None:
            return Fate.DELETE
        return Fate.UPDATE if self.if_revision else Fate.CREATE


@frozen(slots=True, kw_only=True)
class WriteRules:
    """
    Which keys a `Writer` leaves alone.  Their steps get the fate `CONFLICT`.

    @ivar keep_changed: keys whose last change is not the `if_revision` of their step.
    @ivar keep_changed_after: keys that were changed after this revision.
    @ivar keep_leased: keys that have a lease.
    """

    keep_changed: bool = False
    keep_changed_after: int | None = None
    keep_leased: bool = False

    def conditions(self, step: Step) -> list[txn.Compare]:
        """Return what must hold for `step` to be applied."""
        conditions = []
        if self.keep_changed:
            conditions.append(txn.Compare(step.key, revision=step.if_revision))
        if self.keep_changed_after is not None:
            later = self.keep_changed_after + 1
            conditions.append(txn.Compare(step.key, revision=later, relation="less"))
        if self.keep_leased:
            conditions.append(txn.Compare(step.key, lease="0"))
        return conditions

    @property
    def max_keys(self) -> int:
        """How many steps fit into one transaction, with their conditions."""
        rules = self.keep_changed, self.keep_changed_after is not None, self.keep_leased
        return MAX_WRITE_KEYS // max(sum(rules), 1)

    @property
    def need_transaction(self) -> bool:
        """Whether there is a condition that a plain put cannot carry."""
        return self.keep_leased or self.keep_changed_after is not None


UNLESS_LEASED: Final = WriteRules(keep_leased=True)
"""The rules under which a key is written unless that would take its lease away."""

IF_UNCHANGED: Final = WriteRules(keep_changed=True)
"""The rules under which a key is written only if it is still as it was compared."""


@frozen(slots=True)
class Outcome:
    """
    What has happened to a step.

    @ivar error: the cluster's refusal; None if the step was applied, or if a condition
        of its transaction did not hold.
    """

    step: Step
    fate: Fate
    error: ClientError | None

    @property
    def is_applied(self) -> bool:
        """Whether the key was written or deleted."""
        return self.fate in WRITES


Item = TypeVar("Item", SourceKey, Step)


@define(slots=True)
class Batch(Generic[Item]):
    """Collects keys for one request, up to `max_keys` keys and `max_bytes` bytes."""

    max_keys: int = MAX_WRITE_KEYS
    max_bytes: int = MAX_WRITE_BYTES
    _entries: list[Item] = field(factory=list, init=False)
    _size: int = field(default=0, init=False)

    def add(self, entry: Item) -> Sequence[Item]:
        """Add a key.  If it does not fit, take and return the keys before it."""
        fits = len(self._entries) < self.max_keys
        full = () if fits and self._size + entry.size <= self.max_bytes else self.take()
        self._entries.append(entry)
        self._size += entry.size
        return full

    def take(self) -> Sequence[Item]:
        """Remove and return the keys that were collected."""
        entries, self._entries, self._size = self._entries, [], 0
        return entries


@define(slots=True)
class Writer:
    """
    Applies steps to a cluster.

    @ivar _report: called with the outcome of each step, in their order.  If it raises
        an exception, no further transaction is sent.
    @ivar tally: what has happened to the steps so far.
    @ivar refusal: the cluster's reason for the first step that it refused.
    """

    _client: Client
    _rules: WriteRules = IF_UNCHANGED
    _report: Callable[[Outcome], None] = lambda outcome: None
    tally: Tally = field(factory=Tally, init=False)
    refusal: str = field(default="", init=False)
    _batch: Batch[Step] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._batch = Batch(self._rules.max_keys)

    async def write(
        self,
        steps: Iterable[Step],
        progress: Callable[[int], None] = lambda count: None,
    ) -> None:
        """Apply `steps`, and call `progress` with the size of each finished batch."""
        for step in steps:
            if count := await self.add(step):
                progress(count)
        if count := await self.flush():
            progress(count)

    async def write_stream(self, steps: AsyncIterator[Step]) -> None:
        """Apply `steps`, and prepare each transaction while the last is in flight."""
        last: InFlight[None] | None = None
        try:
            async for batch in self._batches(steps):
                prepared = self._transaction(batch) if _share(batch) else None
                earlier, last = last, None
                if earlier is not None:
                    await earlier.result()
                last = InFlight(self._write_or_split(batch, prepared))
        except ClientError:
            # The source has failed, which is no reason to leave a write in doubt.
            if last is not None:
                await last.result()
            raise
        except BaseException:
            if last is not None:
                last.abandon()
            raise
        if last is not None:
            await last.result()

    async def _batches(
        self, steps: AsyncIterator[Step]
    ) -> AsyncIterator[Sequence[Step]]:
        async for step in steps:
            if batch := self._batch.add(step):
                yield batch
        yield self._batch.take()

    async def add(self, step: Step) -> int:
        """
        Add a step to the next transaction.  If it does not fit, apply the steps before
        it, and return their number.  Call `flush` after the last step.
        """
        steps = self._batch.add(step)
        await self._write_or_split(steps)
        return len(steps)

    async def flush(self) -> int:
        """Apply the steps that `add` has collected, and return their number."""
        steps = self._batch.take()
        await self._write_or_split(steps)
        return len(steps)

    async def _write_or_split(
        self, steps: Sequence[Step], prepared: txn.Encoded | None = None
    ) -> None:
        if not steps:
            return
        failure, error = await self._attempt(steps, prepared)
        if failure is not None and len(steps) > 1:
            half = len(steps) // 2
            await self._write_or_split(steps[:half])
            await self._write_or_split(steps[half:])
            return
        if failure is Fate.REFUSED:
            self.refusal = self.refusal or str(error)
        for step in steps:
            outcome = Outcome(step, failure or step.fate, error)
            self.tally.add(outcome.fate, step.key)
            self._report(outcome)

    async def _attempt(
        self, steps: Sequence[Step], prepared: txn.Encoded | None
    ) -> tuple[Fate | None, ClientError | None]:
        """Apply all of `steps`, or apply none and return the fate and the refusal."""
        if not all(step.key for step in steps):
            hint = "Choose a --dest-prefix that is not empty."
            why = "the key is empty without its prefix"
            return Fate.REFUSED, BadRequest(why, hint=hint)
        try:
            if _share(steps):
                transaction = prepared or self._transaction(steps)
                is_applied = (await self._client.txn_json(transaction)).succeeded
            else:
                is_applied = await self._apply_alone(steps[0])
        except Conflict as error:
            return Fate.CONFLICT, error
        except NotFound as error:
            return Fate.LEASE_ENDED, error
        except (BadRequest, Refused) as error:
            return Fate.REFUSED, error
        return None if is_applied else Fate.CONFLICT, None

    def _transaction(self, steps: Sequence[Step]) -> txn.Encoded:
        conditions = [one for step in steps for one in self._rules.conditions(step)]
        return txn.Encoded(conditions, map(_operation, steps), ())

    async def _apply_alone(self, step: Step) -> bool:
        """Apply `step` if its conditions hold, and return whether they did."""
        client, rules = self._client, self._rules
        conditions = rules.conditions(step)
        if step.value is None:
            return (await client.txn(conditions, [_operation(step)])).succeeded
        if rules.need_transaction:
            # Escapes in a transaction's JSON can make a long value too long.
            with suppress(BadRequest):
                return (await client.txn(conditions, [_operation(step)])).succeeded
            # The put's own refusal says best what else is wrong with the key.
            with suppress(BadRequest):
                if not (await client.txn(conditions, [])).succeeded:
                    return False
        await self._put(step, step.value)
        return True

    async def _put(self, step: Step, value: bytes) -> None:
        key, revision = step.key, step.if_revision if self._rules.keep_changed else None
        try:
            await self._client.put(key, value, if_revision=revision, lease=_lease(step))
        except BadRequest as error:
            if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                raise
            await put_long_value(self._client, key, value, step.lease, revision)


@define(slots=True)
class AtomicWrite:
    """Steps with different rules, which are applied at one revision or not at all."""

    steps: list[Step] = field(factory=list, init=False)
    _conditions: list[txn.Compare] = field(factory=list, init=False)

    def add(self, step: Step, rules: WriteRules) -> bool:
        """Add a step, and return whether all steps still fit into one transaction."""
        self.steps.append(step)
        if not step.key:  # No transaction can hold it; a `Writer` explains why.
            return False
        self._conditions += rules.conditions(step)
        return (
            max(len(self.steps), len(self._conditions)) <= MAX_WRITE_KEYS
            and sum(one.size for one in self.steps) <= MAX_WRITE_BYTES
        )

    async def apply(self, client: Client) -> bool:
        """
        Apply the steps if all their conditions hold, and return whether they did.

        @raise BadRequest, Refused: the cluster refuses the transaction.
        """
        operations = [_operation(step) for step in self.steps]
        return (await client.txn(self._conditions, operations)).succeeded


def _share(steps: Sequence[Step]) -> bool:
    """Whether `steps` are several that can be sent as one transaction."""
    return len(steps) > 1 and all(step.key for step in steps)


def _operation(step: Step) -> txn.Operation:
    if step.value is None:
        return txn.Delete(step.key)
    return txn.Put(step.key, step.value, _lease(step))


def _lease(step: Step) -> str | None:
    return f"{step.lease:x}" if step.lease else None
