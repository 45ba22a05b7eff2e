"""
Rebuilds a store from a continuous backup: loads a full backup, and applies the log
entries of the segments after it.

The store is on disk, and memory holds the changes of one entry, and the segments that
are fetched ahead (`fetch_ahead`).
"""

from __future__ import annotations

import io
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from attrs import define, evolve, field

from kvdb.core.backup.file_format import BadBackup, LaterBackup
from kvdb.core.backup.names import Full, Segment
from kvdb.core.backup.pieces import PieceFile
from kvdb.core.backup.segment import decode_segment
from kvdb.core.backup.storage.interface import MissingObject, Storage
from kvdb.core.raft.messages import Entry
from kvdb.core.store.codecs.command_codec import join_commands, split_commands
from kvdb.core.store.engine.base import Engine, Engines, Pair
from kvdb.core.store.store import Store
from kvdb.tools.offline.backups.archive import Contents, read_contents
from kvdb.tools.offline.backups.fetch_ahead import Fetcher, Start, in_thread
from kvdb.tools.offline.committed import Overlay, apply_entry
from kvdb.tools.offline.directory import OneEngine, Progress, keep_pace
from kvdb.tools.offline.sources import Source

T = TypeVar("T")

_SWEPT_AT_ONCE: Final = 1000


class BadObject(BadBackup):
    """An object of a continuous backup is missing or damaged; the message names it."""


@define(slots=True, eq=False)
class ObjectReader:
    """
    Reads and checks the objects of a continuous backup.

    @ivar cluster_id: the cluster that they must belong to.
    """

    storage: Storage
    cluster_id: int
    _progress: Progress
    _start: Start = in_thread
    _done: int = field(default=0, init=False)
    _fetcher: Fetcher = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._fetcher = Fetcher(self.storage, self._start)

    def expect(self, segments: Sequence[Segment]) -> None:
        """Begin to download the segments that will be read next, in this order."""
        self._fetcher.expect(segments)

    def read_full(self, full: Full, engine: Engine | None) -> Contents:
        """
        Check a full backup, and write its records to `engine` if one is given.

        @raise BadObject: it is missing or damaged; discard the engine.
        """
        before = self._done
        self._done += full.size
        try:
            with io.BufferedReader(PieceFile(self.storage.stream(full.name))) as file:
                contents = read_contents(
                    Source(full.name, file, b"", None),
                    lambda pairs: None if engine is None else write_all(engine, pairs),
                    lambda done: self._progress(before + done),
                )
            header = contents.header
            named = evolve(full, link="")
            if Full(header.applied_index, header.revision, header.time_ms) != named:
                raise BadBackup("its header belongs to another name")
            if header.cluster_id != self.cluster_id:
                raise BadBackup("it belongs to another cluster")
        except (BadBackup, MissingObject) as error:
            raise self._error(full, error) from error
        return contents

    def read_segment(self, segment: Segment) -> list[Entry]:
        """
        Return the entries of a segment.

        @raise BadObject: it is missing or damaged.
        """
        self._done += segment.size
        self._progress(self._done)
        try:
            data = self._fetcher.get(segment)
            return decode_segment(self.cluster_id, segment, data)
        except (BadBackup, MissingObject) as error:
            raise self._error(segment, error) from error

    def _error(self, one: Full | Segment, error: Exception) -> BadBackup:
        if isinstance(error, LaterBackup):
            return LaterBackup(f"{self.storage.url}: {error}")
        if isinstance(error, MissingObject):
            return BadObject(f"{one.name} is missing")
        return BadObject(f"{one.name} is damaged ({error})")


@define(slots=True, eq=False)
class Replay:
    """
    A store that is being rebuilt in `engines`.  Call `load` first, and `close` last.
    """

    _engines: Engines
    _reader: ObjectReader
    store: Store = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.store = Store.open(self._engines)

    def load(self, full: Full) -> None:
        """
        Replace the store by a full backup.

        @raise BadObject: the backup is missing or damaged; the store is unchanged.
        """
        self.replace(lambda engine: self._reader.read_full(full, engine))

    def replace(self, fill: Callable[[Engine], T]) -> T:
        """
        Replace the store by what `fill` writes to a new engine, and return the result
        of `fill`.  If it fails, the store is unchanged.
        """
        staged = self._engines.stage()
        try:
            result = fill(staged)
            staged.flush()
        except BaseException:
            self._engines.discard(staged)
            raise
        self._engines.switch(staged)
        self.store = self._store_on(staged)
        return result

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply those of the consecutive `entries` that the store does not have yet."""
        store = self.store
        for entry in entries:
            if entry.index > store.applied_index:
                apply_entry(store, entry)
                keep_pace(store.engine)
        while store.compact_slice(_SWEPT_AT_ONCE):
            keep_pace(store.engine)

    def apply_up_to(self, entries: Sequence[Entry], revision: int) -> bool:
        """
        Like `apply`, but stop before the first command that would raise the store's
        revision above `revision`, and return whether there was such a command.
        """
        # Only applying a command shows whether it takes a revision, so each entry is
        # first applied in memory.
        engine = self.store.engine
        overlay = Overlay(engine)
        trial = self._store_on(overlay)
        last = None
        for entry in entries:
            if entry.index > trial.applied_index:
                apply_entry(trial, entry)
                if trial.revision > revision:
                    last = entry
                    break
                overlay.commit()
                keep_pace(engine)
        self.store = self._store_on(engine)
        if last is not None:
            self.apply([self._longest_part(last, revision)])
        return last is not None

    def mismatch(self, segment: Segment) -> str:
        """
        If the store has just reached the end of `segment`, but has another revision
        than the cluster had there, return a sentence that says so.
        """
        store = self.store
        if store.applied_index != segment.last or segment.revision in (
            0,
            store.revision,
        ):
            return ""
        return (
            f"{segment.name} does not continue the objects before it (it leads to"
            f" revision {store.revision}), as when a copy of the cluster has written it"
        )

    def close(self) -> None:
        """Close the store's engine."""
        self.store.close()

    def _longest_part(self, entry: Entry, revision: int) -> Entry:
        """Return `entry` with as many of its commands as stay within `revision`."""
        commands = split_commands(entry.data)

        def part(count: int) -> Entry:
            return Entry(entry.term, entry.index, data=join_commands(commands[:count]))

        fitting, too_many = 0, len(commands)
        while too_many - fitting > 1:
            middle = (fitting + too_many) // 2
            trial = self._store_on(Overlay(self.store.engine))
            trial.apply([part(middle)])
            if trial.revision > revision:
                too_many = middle
            else:
                fitting = middle
        return part(fitting)

    def _store_on(self, engine: Engine) -> Store:
        return Store.open(OneEngine(engine, self._engines.directory))


def write_all(engine: Engine, pairs: Sequence[Pair]) -> None:
    """Write the records `pairs` of a backup to `engine`, as they are."""
    if pairs:
        batch: dict[bytes, bytes | None] = dict(pairs)
        engine.write(batch)
        keep_pace(engine)
