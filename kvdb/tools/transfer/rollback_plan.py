"""
Works out the writes that return a prefix to an earlier revision, or to a backup.

Rules:

* The plan holds every value that will be written.  So the rollback needs no history
  once it writes, however much of it is compacted by those writes or while the user
  reads the preview.
* A key with a lease is left alone unless the user asks otherwise.  It belongs to a
  program: deleting it would take that program's lock away, and writing it back would
  create a lock that nobody knows they hold.
* In a large prefix, only the keys that the history names are compared, if they are few.
  The plan is the same as if all were, which is what happens after any failure.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Final

from attrs import define, field, frozen

from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import ClientError, Forbidden, NotFound
from kvdb.client.model import KeyValue
from kvdb.client.operations.changed_keys import changed_keys
from kvdb.tools.transfer.key_differences import Difference, Kind, differences
from kvdb.tools.transfer.key_source import SourceKey
from kvdb.tools.transfer.sorted_keys import SortedKeys
from kvdb.tools.transfer.writer import MAX_WRITE_KEYS, Fate, Step, Tally

MAX_KNOWN_LEASES: Final = 10_000
"""The number of leases for which a plan remembers whether they have ended."""

LARGE_PREFIX_KEYS: Final = 20_000
"""
The number of keys from which a rollback asks the history which of them have changed.
Comparing fewer takes no longer than the wait for a watch's confirmation may.
"""

KEYS_PER_CHANGE: Final = 16
"""A rollback compares all keys once it has read one change for each so many keys."""

MAX_CHANGES: Final = 100_000
"""The most changes whose keys a rollback collects.  Beyond them it compares all."""

KEYS_PER_REQUEST: Final = 50
"""The number of listed keys that cost about as much as one more request."""

_HEADER: Final = struct.Struct(">?QQ")
"""What precedes a stored step's value: whether it deletes, its condition, its lease."""


@define(slots=True)
class Plan:
    """
    The steps of a rollback in the order of their keys, with the counts for its preview.

    @ivar unchanged: the number of keys that have their earlier value.
    @ivar without_lease: the number of steps that write a key whose lease has ended.
    """

    _steps: SortedKeys
    tally: Tally = field(factory=Tally)
    unchanged: int = 0
    without_lease: int = 0

    def add(self, step: Step) -> None:
        """Store a step, and count it."""
        header = _HEADER.pack(step.value is None, step.if_revision, step.lease)
        self._steps.put(SourceKey(step.key, header + (step.value or b""), False))
        self.tally.add(step.fate, step.key)

    def may_compact(self, revision: int, compacted: int) -> bool:
        """
        Whether the plan's own writes may push `revision` out of a history that now
        begins at the revision `compacted`.
        """
        transactions = self.tally.writes // MAX_WRITE_KEYS
        return compacted > 1 and revision - compacted <= transactions

    def __iter__(self) -> Iterator[Step]:
        for stored in self._steps:
            deletes, if_revision, lease = _HEADER.unpack_from(stored.value)
            value = None if deletes else stored.value[_HEADER.size :]
            yield Step(stored.key, value, if_revision, lease)


@frozen(slots=True)
class LeasePolicy:
    """
    Which keys with a lease a rollback changes.

    @ivar ended: write keys whose lease has ended, without a lease.
    @ivar live: write and delete keys that have or had a lease that is still live.
    """

    ended: bool = False
    live: bool = False


async def _records(
    client: Client, prefix: bytes, revision: int, only: Sequence[bytes] | None
) -> AsyncIterator[KeyValue[bytes]]:
    """
    Yield the records with `prefix` at `revision`, in the order of their keys.

    @param only: the sorted keys whose records are wanted; None for all.
    """
    if only is None:
        pages = client.pages(prefix, page_keys=MAX_PAGE_KEYS, revision=revision)
        async for page in pages:
            for entry in page.entries:
                yield entry
        return
    done, size = 0, KEYS_PER_REQUEST
    while done < len(only):
        pages = client.pages(
            prefix, start=only[done], page_keys=size, revision=revision
        )
        page = await anext(pages)
        end = len(only) if page.next is None else bisect_left(only, page.next)
        wanted = set(only[done:end])
        for entry in page.entries:
            if entry.key in wanted:
                yield entry
        # Pages grow where the keys are dense, until they cost what a whole list does.
        done, size = end, min(KEYS_PER_REQUEST * len(wanted), MAX_PAGE_KEYS)


async def _few_changes(
    client: Client, prefix: bytes, earlier: int, current: int
) -> tuple[list[bytes] | None, int]:
    """
    Return sorted keys that include all which differ between the two revisions, and the
    number of keys with `prefix` at `current`.  Return None for the former if all keys
    must be compared, or if that is cheaper.
    """
    try:
        count = await client.count(prefix, revision=current)
        # A member reads every revision for a watch, also those of other prefixes.
        if count < LARGE_PREFIX_KEYS or not 0 <= current - earlier <= count:
            return None, count
        watch = client.watch(prefix, since=earlier, keys_only=True)
        most = min(count // KEYS_PER_CHANGE, MAX_CHANGES)
        if (keys := await changed_keys(watch, current, most)) is None:
            return None, count
        # A watch may begin one revision before the oldest that can be listed, and may
        # name a key that is too long to begin a page.  This read fails in both cases.
        longest = max(keys, key=len, default=None)
        pages = client.pages(prefix, start=longest, page_keys=1, revision=earlier)
        page = await anext(pages)
        # The endpoints may lead to two clusters, and the other's history names no key
        # that has changed here.  Between equal revisions, the watch has asked nobody.
        if earlier != current and not watch._is_of_cluster(page.fingerprint):
            return None, count
    except ClientError:
        return None, 0  # the whole comparison reports what the user must know
    return sorted(keys), count


@define(slots=True)
class Planner:
    """Compares a prefix with an earlier state, and adds the differences to a `Plan`."""

    _client: Client
    _policy: LeasePolicy
    _plan: Plan
    _is_live: dict[int, bool] = field(factory=dict, init=False)

    async def compare(
        self, prefix: bytes, earlier: int, current: int, progress: Callable[[], None]
    ) -> None:
        """
        Plan the writes that turn the keys at `current` into those at `earlier`.

        @param progress: called for each key.
        @raise Compacted: `earlier` was compacted before all of its keys were read.
        """
        only, count = await _few_changes(self._client, prefix, earlier, current)

        async def keys() -> AsyncIterator[tuple[SourceKey, int]]:
            async for one in _records(self._client, prefix, earlier, only):
                lease = int(one.lease or "0", 16)
                yield SourceKey(one.key, one.value, lease != 0), lease

        compared = await self.compare_with(keys(), prefix, current, progress, only)
        if only is not None:
            self._plan.unchanged += count - compared

    async def compare_with(
        self,
        earlier: AsyncIterator[tuple[SourceKey, int]],
        prefix: bytes,
        current: int,
        progress: Callable[[], None],
        only: Sequence[bytes] | None = None,
    ) -> int:
        """
        Plan the writes that turn the keys at the revision `current` into `earlier`, and
        return how many keys of `current` were compared.

        @param earlier: the keys with `prefix` in their order, each with its lease or 0.
        @param progress: called for each key.
        @param only: the sorted keys to which `earlier` is limited; None for all.
        """
        now = _records(self._client, prefix, current, only)
        lease = compared = 0

        async def source() -> AsyncIterator[SourceKey]:
            nonlocal lease
            async for entry, its_lease in earlier:
                lease = its_lease
                yield entry

        async for difference in differences(source(), now):
            # `differences` reads a stream no further than the record that it yields,
            # so `lease` still belongs to that record.
            had_lease = 0 if difference.source is None else lease
            await self._add(difference, had_lease)
            compared += difference.target is not None
            progress()
        return compared

    async def _add(self, difference: Difference, lease: int) -> None:
        """
        Decide the fate of one key.

        @param lease: the key's lease at the earlier revision; 0 for none.
        """
        plan, key = self._plan, difference.key
        source, target = difference.source, difference.target
        is_leased = target is not None and target.lease is not None
        # A permanent key that has since got a lease differs even with the same value,
        # because it is going to vanish.
        if difference.kind is Kind.SAME and (lease or not is_leased):
            plan.unchanged += 1
            return
        if is_leased and not self._policy.live:
            plan.tally.add(Fate.LEASE_LIVE, key)
            return
        if lease and await self._has_ended(lease):
            if not self._policy.ended:
                plan.tally.add(Fate.LEASE_ENDED, key)
                return
            plan.without_lease += 1
            lease = 0
        elif lease and not self._policy.live:
            plan.tally.add(Fate.LEASE_LIVE, key)
            return
        value = None if source is None else source.value
        plan.add(Step(key, value, 0 if target is None else target.revision, lease))

    async def _has_ended(self, lease: int) -> bool:
        if lease not in self._is_live:
            if len(self._is_live) == MAX_KNOWN_LEASES:
                self._is_live.clear()
            self._is_live[lease] = True
            try:
                await self._client.lease(f"{lease:x}")
            except NotFound:
                self._is_live[lease] = False
            except Forbidden:
                pass  # it is live, and has keys that this user may not read
        return not self._is_live[lease]


async def current_revision(client: Client, prefix: bytes) -> int:
    """Return the cluster's revision, by a linearizable read."""
    page = await anext(client.pages(prefix, page_keys=1, keys_only=True))
    return page.revision
