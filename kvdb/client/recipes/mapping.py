"""
The watched mapping: a local, read-only copy of the keys with a prefix.

Rules:

* the contents are an immutable `Snapshot` of one revision, which is replaced as a
  whole, so any thread can read them without a lock;
* the change callback runs apart from the updates.  While it is busy, changes are merged
  instead of queued, so a slow callback delays nothing and needs no growing buffer.
"""

from __future__ import annotations

from collections.abc import (
    Callable,
    ItemsView,
    Iterator,
    KeysView,
    Mapping,
    ValuesView,
)
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType
from typing import Any, Final, Generic, TypeVar

from kvdb.client import arguments
from kvdb.client.errors import ClientError, Compacted
from kvdb.client.logs import logger
from kvdb.client.model import Put
from kvdb.client.network.addresses import Key
from kvdb.client.recipes.context import Context
from kvdb.client.recipes.service import Service
from kvdb.client.recipes.tasks import Flag, Task
from kvdb.client.watch import Watch

T = TypeVar("T")

KEYS_IN_PAGE: Final = 1000
"""The number of keys that a watched mapping lists with one request."""


class Snapshot(Mapping[str, T]):
    """
    The contents of a watched mapping at one revision.  A snapshot never changes.

    @ivar revision: the revision at which the cluster had these contents.
    @ivar errors: the keys that are left out because their values could not be decoded,
        each with the decoder's exception.
    """

    def __init__(
        self, revision: int, values: dict[str, T], errors: dict[str, Exception]
    ) -> None:
        self.revision = revision
        self.errors: Mapping[str, Exception] = MappingProxyType(errors)
        self._values = values

    def __getitem__(self, name: str) -> T:
        return self._values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return f"<Snapshot at revision {self.revision}: {self._values!r}>"


@dataclass(frozen=True)
class Change(Generic[T]):
    """
    What the change callback of a watched mapping receives: the effect of one or more
    whole revisions.

    @ivar before: the contents that the previous call received; empty in the first call.
    @ivar after: the new contents.
    @ivar keys: the keys that were written or deleted between `before` and `after`.
    """

    before: Snapshot[T]
    after: Snapshot[T]
    keys: frozenset[str]


class SnapshotReader(Mapping[str, T]):
    """The read methods of a watched mapping.  Each call sees a single revision."""

    def snapshot(self) -> Snapshot[T]:
        """Return the current contents, for reading several keys at one revision."""
        raise NotImplementedError

    @property
    def revision(self) -> int:
        """The revision of the mapping's last change or listing."""
        return self.snapshot().revision

    @property
    def errors(self) -> Mapping[str, Exception]:
        """The keys whose values could not be decoded, with the decoder's exceptions."""
        return self.snapshot().errors

    def __getitem__(self, name: str) -> T:
        return self.snapshot()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def __len__(self) -> int:
        return len(self.snapshot())

    def keys(self) -> KeysView[str]:
        """The mapping's keys at the current revision."""
        return self.snapshot().keys()

    def values(self) -> ValuesView[T]:
        """The mapping's values at the current revision."""
        return self.snapshot().values()

    def items(self) -> ItemsView[str, T]:
        """The mapping's keys and values at the current revision."""
        return self.snapshot().items()


class WatchedMapping(Service, SnapshotReader[T]):
    """
    A local, read-only mapping of the keys with a prefix, which follows their changes
    during an `async with` block.  Its keys are text, without the prefix.
    """

    def __init__(
        self,
        context: Context,
        prefix: Key,
        decode: Callable[[bytes], T] | None,
        on_change: Callable[[Change[T]], object] | None,
    ) -> None:
        super().__init__(context)
        for name, function in (("decode", decode), ("on_change", on_change)):
            if function is not None:
                arguments.function(name, function)
        self._prefix = arguments.prefix_of("prefix", prefix)
        self._decode = decode
        self._on_change = on_change
        self._snapshot: Snapshot[T] | None = None
        self._revisions: dict[str, int] = {}  # of each key's last change
        self._watch: Watch | None = None
        self._current_at = 0.0
        self._reported: Snapshot[T] = Snapshot(0, {}, {})
        self._unreported: set[str] = set()
        self._changed = Flag(context.reactor)

    def snapshot(self) -> Snapshot[T]:
        """Return the current contents, for reading several keys at one revision."""
        if self._snapshot is None:
            raise RuntimeError(
                "the mapping was never started: use it in a with block, or call start()"
            )
        return self._snapshot

    @property
    def is_connected(self) -> bool:
        """Whether the mapping is connected to a member, and so receives changes."""
        watch = self._watch
        return watch is not None and watch.is_connected

    @property
    def staleness(self) -> float:
        """
        The seconds since a member last sent the mapping a change, or confirmed that
        there is none.  Members do that at least every ten seconds.
        """
        self.snapshot()
        watch = self._watch
        heard_at = 0.0 if watch is None else watch.heard_at
        return max(0.0, self._context.now() - max(self._current_at, heard_at))

    async def _run(self, ready: Flag) -> None:
        await self._list()
        reporting = Task(self._context.reactor, self._report())
        failures = 0
        try:
            while True:
                revision = self.revision
                try:
                    if failures:
                        await self._list()
                        revision = self.revision
                    await self._follow(ready)
                except ClientError as error:
                    if not ready.is_set and not isinstance(error, Compacted):
                        raise
                    if self.revision != revision:
                        failures = 0  # the watch has worked since the last failure
                    await self._context.back_off("a watched mapping", error, failures)
                    failures += 1
        finally:
            await reporting.stop()

    async def _list(self) -> None:
        """Replace the contents by a listing whose pages all show one revision."""
        began = self._context.now()
        pages = partial(
            self._context.client.pages, self._prefix, page_keys=KEYS_IN_PAGE
        )
        first = await anext(pages())
        entries = list(first.entries)
        if first.next is not None:
            async for page in pages(start=first.next, revision=first.revision):
                entries += page.entries
        listed = {self._name_of(entry.key): entry for entry in entries}
        written = {
            name: (entry.value or b"", entry.revision)
            for name, entry in listed.items()
            if self._revisions.get(name) != entry.revision
        }
        await self._apply(first.revision, written, self._revisions.keys() - listed)
        self._current_at = began

    async def _follow(self, ready: Flag) -> None:
        """Apply each revision after the current one, until the watch fails."""
        watch = self._context.client.watch(self._prefix, since=self.revision)
        self._watch = watch
        try:
            async with watch:
                ready.set()
                # Not `by_revision`: `asyncio.run` logs an error if it ends while an
                # asynchronous generator is waiting.
                while events := await watch.next_revision():
                    written = {
                        self._name_of(event.key): (event.value, event.revision)
                        for event in events
                        if isinstance(event, Put)
                    }
                    names = {self._name_of(event.key) for event in events}
                    await self._apply(events[0].revision, written, names - {*written})
        finally:
            self._current_at = max(self._current_at, watch.heard_at)
            self._watch = None

    def _name_of(self, key: bytes) -> str:
        return key[len(self._prefix) :].decode(errors="surrogateescape")

    async def _apply(
        self, revision: int, written: dict[str, tuple[bytes, int]], deleted: set[str]
    ) -> None:
        """
        Publish the contents at `revision`.

        @param written: the value and revision of each key that was written.
        """
        raw = {name: value for name, (value, _) in written.items()}
        decoded: dict[str, Any] = raw
        failed: dict[str, Exception] = {}
        if self._decode is not None and raw:
            decoded, failed = await self._context.call_and_wait(
                partial(_decode_all, self._decode, raw)
            )
        if failed:
            logger.warning(
                "a watched mapping leaves out %d values that could not be decoded",
                len(failed),
            )
        old = self._reported if self._snapshot is None else self._snapshot
        values, errors = old._values.copy(), dict(old.errors)
        for name in (*deleted, *failed):
            values.pop(name, None)
        for name in (*deleted, *decoded):
            errors.pop(name, None)
        values.update(decoded)
        errors.update(failed)
        for name in deleted:
            self._revisions.pop(name, None)
        self._revisions.update((name, at) for name, (_, at) in written.items())
        is_first = self._snapshot is None
        self._snapshot = Snapshot(revision, values, errors)
        if self._on_change is not None and (is_first or written or deleted):
            self._unreported.update(written, deleted)
            # Forgetting keys that came and went unreported keeps this set bounded.
            self._unreported.difference_update(
                name
                for name in deleted
                if name not in self._reported and name not in self._reported.errors
            )
            self._changed.set()

    async def _report(self) -> None:
        """Call the change callback whenever there are changes that it has not seen."""
        while self._on_change is not None:
            await self._changed.wait()
            self._changed = Flag(self._context.reactor)
            keys, self._unreported = frozenset(self._unreported), set()
            change = Change(self._reported, self.snapshot(), keys)
            self._reported = change.after
            await self._context.call_logged(
                "the callback of a watched mapping", partial(self._on_change, change)
            )


def _decode_all(
    decode: Callable[[bytes], T], raw: dict[str, bytes]
) -> tuple[dict[str, T], dict[str, Exception]]:
    """Return the values that `decode` accepts, and its exceptions for the others."""
    values, errors = {}, {}
    for name, value in raw.items():
        try:
            values[name] = decode(value)
        except Exception as error:
            # The traceback would keep all values of this revision in memory.
            errors[name] = error.with_traceback(None)
    return values, errors
