"""
Watches: deliver changes of keys, in order, to the clients that asked for them.

::

                      +-- behind: reads history, a slice per turn
    Watches.watch() --+        |  (caught up)
                      +-- live: gets changes as they are applied
                               |  (a change comes that it cannot take yet)
                      +-- waiting: only its position is kept, and then it is behind

A watch cannot take a change while it is paused, because its client does not read, or
while it is getting a large revision in slices.  Until one of its keys changes, it keeps
up with the store nevertheless.

Rules:

* a watch gets each revision with changes that it selects once, in order, without
  gaps; if that becomes impossible, it is ended with the reason;
* a compaction ends a watch only if changes that it has not read yet are also swept from
  the engine.  As in etcd, a watch that begins at the compacted revision gets its
  changes without the records that they replaced;
* a watch that awaits a future revision ends as compacted if the store jumps over it,
  because its client has that revision from another cluster, as before a restore;
* there is no queue: changes not yet delivered are in the store's history, from which
  a watch that falls behind reads them;
* all watches that are behind read history together, however many they are.  Those
  that fall behind meanwhile begin when the others have reached the revision that was
  the newest at their start: no watch waits for readers that never catch up;
* the changes delivered in one turn are bounded in number and in bytes; watches that
  did not get a change in that turn get it in the next;
* a large revision is delivered in slices, as each client reads it, and a compaction
  does not interrupt it (`kvdb.core.node.large_revisions`).  Watches of other keys wait
  only until its keys have been searched;
* a watch waits for its client indefinitely.  If its next change was swept in the
  meantime, it ends when the client returns;
* a client that leaks watches is refused before the others are;
* in an outage, the watches that have asked for it end, since they wait for nothing.
"""

from __future__ import annotations

import enum
import math
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from typing import Final, TypeVar

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.common.lanes import Lane, time_limit
from kvdb.common.shared_pool import Place, SharedPool, count_down
from kvdb.core.database import (
    Change,
    CompactedRevision,
    DatabaseError,
    NoLeader,
    Selection,
    SlicedChanges,
    SlowWatch,
    Unavailable,
    WatchListener,
)
from kvdb.core.node.large_revisions import (
    MAX_CACHED_BYTES,
    LargeRevision,
    LargeRevisions,
    SelectedChanges,
    size_of,
)
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.codecs.record_codec import Event
from kvdb.core.store.engine.base import Engine, EngineDamaged, EngineUnreadable
from kvdb.core.store.store import Store
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

MAX_WATCHES: Final = 20_000
"""The default of `--max-watches`: the open watches of one member, beyond which only
connections that hold few get more (`kvdb.common.shared_pool`)."""

MAX_WATCHES_LIMIT: Final = 1_000_000
"""The highest `--max-watches`."""

SLICE_EVENTS: Final = 500
"""The number of past changes that are read from the store's history in one reactor
turn, for the watches that have not reached the current revision yet."""

MAX_TOLD_PER_TURN: Final = 2_000
"""Once this many changes were delivered to watches in one reactor turn, further
revisions wait for a later turn.  A change counts once for each watch that receives
it."""

MAX_TOLD_BYTES_PER_TURN: Final = 1 << 20
"""Once more than this many bytes of changes were delivered to watches in one reactor
turn, all further deliveries wait for a later turn.  A change counts once for each watch
that receives it."""

MAX_WHOLE_BYTES: Final = 64 << 10
"""Bytes of one revision's changes above which a watch gets them in pieces, as its
client reads them.  A whole copy for each of many watches would exceed the limit on
unsent data."""

MAX_WHOLE_SECONDS: Final = 0.05
"""Seconds of reading one revision's changes after which a watch gets them in slices.
It keeps a member responsive whose values must be read from a slow disk."""

MAX_STEPS_PER_TURN: Final = 128
"""The most steps that the delivery of large revisions takes in one reactor turn.  A
step searches one part of a revision, or handles one slice for one watch."""

AFTER_DELIVERY_SECONDS: Final = 5.0
"""For this many seconds after a large revision was sent, waiting watches still delay
the deletion of compacted history.  Their clients are busy with that revision."""

PROGRESS_SECONDS: Final = 10.0
"""The default time between the notifications that give an up-to-date watch the current
revision."""

MAX_PROGRESS_PER_TICK: Final = 200
"""The most watches that get a progress notification in one tick."""


_Kind = TypeVar("_Kind", bytes, KeyRange)


class WatchState(enum.Enum):
    """
    Whether a watch gets changes as they are applied (`LIVE`), reads them from history
    (`BEHIND`), has stopped before a change that it cannot take yet (`WAITING`), or has
    ended.
    """

    LIVE = enum.auto()
    BEHIND = enum.auto()
    WAITING = enum.auto()
    ENDED = enum.auto()


@define(slots=True, eq=False)
class Turn:
    """
    Counts the changes delivered to watches in one reactor turn, to keep the turn short.
    """

    _changes: int = 0
    _bytes: int = 0

    @property
    def is_over(self) -> bool:
        """
        Whether so many changes were delivered to watches in this iteration of the event
        loop that the next revision must wait for a later one.
        """
        return self._changes >= MAX_TOLD_PER_TURN or self.is_full

    @property
    def is_full(self) -> bool:
        """
        Whether so many bytes were delivered to watches in this iteration of the event
        loop that delivery must stop at once, even if some watches have not received the
        current revision yet.
        """
        return self._bytes > MAX_TOLD_BYTES_PER_TURN

    def count(self, changes: int, size: int) -> None:
        """
        Add a number of `changes` that one watch is receiving, and their `size` in
        bytes, to what was delivered in this iteration of the event loop.
        """
        self._changes += changes
        self._bytes += size

    def count_unsent(self) -> None:
        """
        Count changes that were read only to find that they must be sent in slices.
        """
        self._bytes += MAX_TOLD_BYTES_PER_TURN // 2


@define(slots=True, eq=False)
class Delivery:
    """A large revision that one watch is getting, with the steps that remain."""

    large: LargeRevision
    steps: Iterator[None]


@define(slots=True, eq=False)
class Search:
    """
    The search of a revision that is stored in `count` parts for the keys that watches
    select.  It takes several reactor turns.

    @ivar searched: the number of parts searched so far.
    @ivar found: for each watched range of keys, the parts that have events in it.
    """

    large: LargeRevision
    count: int
    searched: int = 0
    found: dict[KeyRange, list[int]] = field(factory=dict)

    def search_part(self, index: WatchIndex) -> None:
        """Search the next part for the keys of the watches in `index`."""
        groups = {
            id(alike): alike
            for event in self.large.part(self.searched)
            for alike in index.matching(event.key)
        }
        for alike in groups.values():
            keys = next(iter(alike)).selection.keys
            self.found.setdefault(keys, []).append(self.searched)
        self.searched += 1


class _NoListener:
    """The `WatchListener` of a watch that has ended, which ignores everything."""

    def changed(self, changes: Sequence[Change]) -> None:
        pass

    def changed_in_slices(self, changes: SlicedChanges) -> Iterator[None]:
        return iter(())

    def progress(self, revision: int) -> None:
        pass

    def ended(self, error: DatabaseError) -> None:
        pass


_NO_LISTENER: Final = _NoListener()


@define(slots=True, eq=False)
class StoreWatch:
    """
    One client's watch on the store.  Implements `kvdb.core.database.Watch`.

    @ivar position: the revision up to which all selected changes were delivered.  While
        the watch is up to date (state `LIVE`), this may lag behind the store's
        revision, because only changes of the watched keys advance it.
    @ivar place: the watch's place in the member's pool of watches.
    @ivar delivery: the large revision that the watch is getting, which `position`
        already includes.
    @ivar replaced_after: the revision after which changes come with the records that
        they replaced, if the selection asks for them.
    """

    _watches: Watches
    selection: Selection
    listener: WatchListener
    position: int
    state: WatchState = WatchState.BEHIND
    delivery: Delivery | None = None
    place: Place = field(kw_only=True)
    replaced_after: int = field(default=0, kw_only=True)
    is_paused: bool = field(default=False, init=False)

    @property
    def is_current(self) -> bool:
        return self.state is WatchState.LIVE or self.delivery is not None

    @property
    def is_busy(self) -> bool:
        """Whether the watch can take no further change for now."""
        return self.is_paused or self.delivery is not None

    @property
    def has_delivered_all(self) -> bool:
        return self.state is WatchState.LIVE and not (
            self.is_busy or self._watches.is_store_ahead
        )

    def pause(self) -> None:
        self._watches.pause(self)

    def resume(self) -> None:
        self._watches.resume(self)

    def cancel(self) -> None:
        self._watches.cancel(self)


@define(slots=True, eq=False)
class WatchIndex:
    """
    A set of watches, indexed by the keys that they select.

    The time to find the watches of a key does not depend on the number of watches.  It
    grows with the number of different prefix lengths, and of different ranges that are
    neither one key nor a prefix.
    """

    _by_key: dict[bytes, dict[StoreWatch, None]] = field(factory=dict)
    _by_prefix: dict[bytes, dict[StoreWatch, None]] = field(factory=dict)
    _lengths: dict[int, int] = field(factory=dict)
    _others: dict[KeyRange, dict[StoreWatch, None]] = field(factory=dict)
    watches: dict[StoreWatch, None] = field(factory=dict)

    def add(self, watch: StoreWatch) -> None:
        """Index `watch` under the key, prefix or range that it selects."""
        self.watches[watch] = None
        keys = watch.selection.keys
        if keys.is_one_key:
            self._by_key.setdefault(keys.low, {})[watch] = None
        elif keys == with_prefix(keys.low):
            length = len(keys.low)
            if keys.low not in self._by_prefix:
                self._by_prefix[keys.low] = {}
                self._lengths[length] = self._lengths.get(length, 0) + 1
            self._by_prefix[keys.low][watch] = None
        else:
            self._others.setdefault(keys, {})[watch] = None

    def remove(self, watch: StoreWatch) -> None:
        """Remove `watch`, which must have been added, from the index."""
        del self.watches[watch]
        keys = watch.selection.keys
        if keys.is_one_key:
            _discard(self._by_key, keys.low, watch)
        elif keys != with_prefix(keys.low):
            _discard(self._others, keys, watch)
        elif _discard(self._by_prefix, keys.low, watch):
            length = len(keys.low)
            self._lengths[length] -= 1
            if not self._lengths[length]:
                del self._lengths[length]

    def matching(self, key: bytes) -> list[dict[StoreWatch, None]]:
        """
        The watches that select `key`, in groups that select the same keys.  Groups save
        time, since a revision may have a thousand changes and each change a thousand
        watches.
        """
        found = [self._by_key[key]] if key in self._by_key else []
        # This runs for every change, and a comprehension would cost a call.
        for length in self._lengths:
            alike = self._by_prefix.get(key[:length])
            if alike and length <= len(key):
                found.append(alike)
        if self._others:
            found += [watches for keys, watches in self._others.items() if key in keys]
        return found


def _discard(
    table: dict[_Kind, dict[StoreWatch, None]], kind: _Kind, watch: StoreWatch
) -> bool:
    """
    Remove `watch` from the group `table[kind]`, and return whether the group became
    empty and was deleted.
    """
    alike = table[kind]
    del alike[watch]
    if not alike:
        del table[kind]
    return not alike


def _deliver_one_slice(watch: StoreWatch, changes: SelectedChanges) -> Iterator[None]:
    """
    Pass the few changes that `watch` selects in a large revision to `changed`.  The
    listener sets the position back if it cannot take them yet.
    """
    while True:
        position = watch.position
        watch.listener.changed(changes.read(0))
        if watch.position == position:
            return
        watch.position = position
        yield


@define(slots=True, eq=False)
class Watches:
    """
    All watches of one member.  Delivers the store's changes to each, in order and
    without gaps.

    @ivar told_events: the number of changes delivered, to all watches together.
    @ivar ended_slow: the number of watches ended because revisions that they had not
        received yet were compacted.
    @ivar is_in_outage: whether this member has known no leader for so long that the
        cluster counts as unavailable (see `ticked`).
    @ivar pool: limits the number of watches.  Its holders are connections.
    @ivar max_cached_bytes: the size of the cache of large revisions.
    @ivar by_client: the number of open watches, by user and address.
    """

    store: Store
    clock: IReactorTime
    progress_seconds: float = PROGRESS_SECONDS
    told_events: int = 0
    ended_slow: int = 0
    is_in_outage: bool = False
    pool: SharedPool = field(kw_only=True, factory=lambda: SharedPool(MAX_WATCHES))
    max_cached_bytes: int = field(kw_only=True, default=MAX_CACHED_BYTES)
    by_client: Counter[tuple[str | None, str]] = field(init=False, factory=Counter)
    _live: WatchIndex = field(factory=WatchIndex)
    _delivered_revision: int = 0
    _behind: dict[StoreWatch, None] = field(factory=dict)
    _waiting: dict[StoreWatch, None] = field(factory=dict)
    _reading: WatchIndex = field(factory=WatchIndex)
    _cursor: int = 0
    _goal: int = 0
    _progress_due: dict[StoreWatch, float] = field(factory=dict)
    _ending_in_outage: dict[StoreWatch, None] = field(factory=dict)
    _leaderless_since: float | None = None
    _lane: Lane = field(init=False)  # for history and for large revisions
    large_revisions: LargeRevisions = field(init=False)
    # The watches that are getting a large revision, and are not paused
    _sending: OrderedDict[StoreWatch, None] = field(init=False, factory=OrderedDict)
    _live_search: Search | None = field(init=False, default=None)
    _past_search: Search | None = field(init=False, default=None)
    _delivery_ended_at: float = field(init=False, default=-math.inf)
    _engine: Engine = field(init=False)  # a snapshot gives the store another one

    def __attrs_post_init__(self) -> None:
        self._lane = Lane(self.clock)
        self._engine = self.store.engine
        self.large_revisions = LargeRevisions(
            self.store, self.clock, max_cached_bytes=self.max_cached_bytes
        )
        self._delivered_revision = self.store.revision

    def __len__(self) -> int:
        return len(self._live.watches) + len(self._behind) + len(self._waiting)

    def _all(self) -> list[StoreWatch]:
        return [*self._live.watches, *self._behind, *self._waiting]

    @property
    def paused(self) -> int:
        """The number of watches that are paused until their clients read more."""
        return sum(watch.is_paused for watch in self._all())

    @property
    def is_store_ahead(self) -> bool:
        """
        Whether the store has changes that were not yet offered to the live watches, as
        it has between the installation of a snapshot and the next tick, or while a
        large revision is searched.
        """
        return self._delivered_revision != self.store.revision

    def pool_use(self) -> PoolUse:
        """Return the number of open watches, and its limit."""
        return PoolUse(len(self), self.pool.size)

    def slow(self) -> Iterator[SlowWatch]:
        """Yield the watches that are catching up, or wait for their clients to read."""
        for watch in self._all():
            if watch.state is not WatchState.LIVE or watch.is_busy:
                position = self._read_up_to(watch)
                if watch.delivery is not None:
                    position = watch.delivery.large.revision - 1
                behind = max(0, self.store.revision - position)
                yield SlowWatch(watch.selection, behind, watch.is_paused)

    def _read_up_to(self, watch: StoreWatch) -> int:
        """The revision up to which `watch` needs nothing more from the history."""
        if watch.state is WatchState.LIVE:
            return max(watch.position, self._delivered_revision)
        if watch in self._reading.watches:
            return max(watch.position, self._cursor)
        return watch.position

    def need_compacted_history(self) -> bool:
        """
        Whether a watch is about to read history that is compacted, but not swept yet.
        One that waits for its client counts only around the delivery of a large
        revision, which takes even a prompt client a while.
        """
        needed = range(self.store.swept_revision, self.store.compacted_revision)
        if self._live.watches and self._delivered_revision in needed:
            return True
        watches = list(self._behind)
        since_delivery = self.clock.seconds() - self._delivery_ended_at
        if self.large_revisions.open_views or since_delivery < AFTER_DELIVERY_SECONDS:
            watches += self._waiting
        return any(self._read_up_to(watch) in needed for watch in watches)

    def watch(
        self, selection: Selection, since: int | None, listener: WatchListener
    ) -> StoreWatch:
        position = self.store.revision if since is None else since
        if position < self.store.history_start:
            raise CompactedRevision(self._compacted_text(position))
        place = self.pool.take(selection.connection, selection.address)
        if place is None:
            raise Unavailable(
                f"there are {self.pool.size} watches on this member, which is the"
                " maximum",
                "Cancel unused watches (kvdbctl top shows who holds the most), watch a"
                " prefix instead of many keys, or raise the server's --max-watches.",
                limit=Limit.WATCHES,
            )
        self.by_client[selection.user, selection.address] += 1
        watch = StoreWatch(
            self,
            selection,
            listener,
            position,
            place=place,
            replaced_after=self.store.compacted_revision,
        )
        if selection.ends_in_outage:
            self._ending_in_outage[watch] = None
        self._place(watch)
        return watch

    def _compacted_text(self, position: int) -> str:
        return (
            f"changes after revision {position} were compacted: history begins at"
            f" {self.store.compacted_revision}"
        )

    # Calls by watches.

    def pause(self, watch: StoreWatch) -> None:
        """Stop delivering to `watch`, whose client accepts no more data for now."""
        watch.is_paused = True
        self._sending.pop(watch, None)

    def resume(self, watch: StoreWatch) -> None:
        """Continue a paused watch, beginning with the changes that it has missed."""
        watch.is_paused = False
        self._proceed(watch)

    def _proceed(self, watch: StoreWatch) -> None:
        """Let `watch` send what it has to send, unless it is paused."""
        if watch.is_paused:
            return
        if watch.delivery is not None:
            self._sending[watch] = None
            self._wake()
        elif watch.state is WatchState.WAITING:
            self._remove(watch)
            self._place(watch)

    def cancel(self, watch: StoreWatch) -> None:
        """Remove `watch` for good, without notifying its listener."""
        if watch.state is not WatchState.ENDED:
            self._remove(watch)
            self._ending_in_outage.pop(watch, None)
            watch.state = WatchState.ENDED
            self.pool.release(watch.place)
            count_down(self.by_client, (watch.selection.user, watch.selection.address))
            self._end_delivery(watch)
            # A listener refers to its watch.  Left in that cycle, both would stay in
            # memory until a full garbage collection, which may be hours away.
            watch.listener = _NO_LISTENER

    def _place(self, watch: StoreWatch) -> None:
        if watch.position >= self._delivered_revision == self.store.revision:
            watch.state = WatchState.LIVE
            self._live.add(watch)
            self._progress_due[watch] = self.clock.seconds() + self.progress_seconds
        else:
            watch.state = WatchState.BEHIND
            self._behind[watch] = None
            self._wake()

    def _remove(self, watch: StoreWatch) -> None:
        if watch.state is WatchState.LIVE:
            self._live.remove(watch)
            del self._progress_due[watch]
        elif watch.state is WatchState.BEHIND:
            del self._behind[watch]
            if watch in self._reading.watches:
                self._reading.remove(watch)
        else:
            del self._waiting[watch]

    def _wait_before(self, watch: StoreWatch, revision: int) -> None:
        """Keep `watch` before `revision`, whose changes it cannot take yet."""
        self._remove(watch)
        watch.position, watch.state = revision - 1, WatchState.WAITING
        self._waiting[watch] = None

    def _end(self, watch: StoreWatch, error: DatabaseError) -> None:
        listener = watch.listener
        self.cancel(watch)
        listener.ended(error)

    def end_all(self, error: DatabaseError) -> None:
        """End all watches with `error`."""
        for watch in self._all():
            if watch.state is not WatchState.ENDED:  # with another one of its client
                self._end(watch, error)

    def end_refused(self, why: str) -> None:
        """
        Check the permissions of every watch again, and end the watches that fail.

        @param why: what has changed about the accounts or permissions.
        """
        for watch in self._all():
            if watch.state is not WatchState.ENDED:  # with another one of its client
                error = watch.selection.refusal(why)
                if error is not None:
                    self._end(watch, error)

    # Calls by the node.

    def applied(self) -> None:
        """
        Deliver the store's newly applied changes to the watches that are up to date.
        """
        if self._live_search is not None:
            return  # later revisions follow when the search has ended
        is_replaced = self._engine is not self.store.engine
        # A snapshot does not show whether the revision has jumped.
        if is_replaced or self.store.advanced_to > self._delivered_revision:
            self._end_skipped()
        if is_replaced:
            # A snapshot brings any number of revisions, so they are read in slices.
            self._engine = self.store.engine
            self._fall_behind()
        if self._live.watches and self._delivered_revision != self.store.revision:
            self._deliver_live()
        if self._live_search is None:
            self._delivered_revision = self.store.revision

    def _end_skipped(self) -> None:
        """End the watches of future revisions that now precede the history."""
        skipped = range(self._delivered_revision + 1, self.store.history_start)
        for watch in self._all():
            # One may have ended with another one of its client.
            if watch.position in skipped and watch.state is not WatchState.ENDED:
                self._end_compacted(watch)

    def _deliver_live(self) -> None:
        turn = Turn()
        try:
            newest = self.store.event_parts(self._delivered_revision, just_applied=True)
            for revision, events, _, parts in newest:
                if parts > 1:
                    self._live_search = self._begin_search(revision, parts)
                    return
                if not self._deliver(self._live, revision, events, turn):
                    self._fall_behind()
                    return
                self._delivered_revision = revision
        except (CompactedRevision, EngineDamaged, EngineUnreadable):
            # No history is kept at all, or a read has failed.  Reading the history ends
            # the watches if the error persists.
            self._fall_behind()

    def _fall_behind(self) -> None:
        """
        Make all watches that were receiving changes as they are applied read them from
        the store's history instead, starting in a later reactor turn.
        """
        for watch in list(self._live.watches):
            self._remove(watch)
            watch.position = max(watch.position, self._delivered_revision)
            watch.state = WatchState.BEHIND
            self._behind[watch] = None
        self._wake()

    def _change(self, revision: int, event: Event, with_replaced: bool) -> Change:
        record = None
        if event.operation is CommandType.PUT:
            record = self.store.record_of_put(event.key, revision)
        replaced = self.store.replaced(event) if with_replaced else None
        return Change(
            revision,
            event.key,
            record,
            event.previous,
            event.time_ms,
            replaced,
            event.expired,
        )

    def _changes(
        self,
        revision: int,
        events: Sequence[Event],
        numbers: Sequence[int],
        with_replaced: bool,
    ) -> tuple[list[Change], int]:
        """
        Read the changes of the `events` with the indexes `numbers`, and return them
        with their size in bytes.  Stop once they are too large, or too slow to read, to
        be delivered at once.
        """
        if len(numbers) == 1:
            change = self._change(revision, events[numbers[0]], with_replaced)
            return [change], size_of(change)
        changes, size, seconds = [], 0, self.clock.seconds
        deadline = seconds() + MAX_WHOLE_SECONDS
        for number in numbers:
            change = self._change(revision, events[number], with_replaced)
            changes.append(change)
            size += size_of(change)
            if size > MAX_WHOLE_BYTES or seconds() > deadline:
                break
        return changes, size

    def _deliver(
        self, index: WatchIndex, revision: int, events: Sequence[Event], turn: Turn
    ) -> bool:
        """
        Deliver the changes of one revision to the watches in `index`, until `turn`, the
        count of what was delivered in this iteration of the event loop, reaches its
        limits.

        @return: whether every watch that selects one of the changes has got them.
        """
        began = self.clock.seconds()
        # By the identity of their table: the watches of the same keys, and the numbers
        # of the events that they select.
        selected: dict[int, tuple[list[StoreWatch], list[int]]] = {}
        for number, event in enumerate(events):
            for alike in index.matching(event.key):
                if id(alike) not in selected:
                    selected[id(alike)] = list(alike), []
                selected[id(alike)][1].append(number)
        if selected and turn.is_over:
            return False
        # Past values may be on a slow disk.  A revision is matched again after a pause,
        # so reading gets at least as much time as matching took.
        is_past, now = index is self._reading, self.clock.seconds()
        deadline = now + max(MAX_WHOLE_SECONDS, now - began)
        made: dict[tuple[tuple[int, ...], bool], tuple[list[Change], int]] = {}
        for watches, found in selected.values():
            numbers = tuple(found)
            for watch in watches:
                if watch.state not in (WatchState.LIVE, WatchState.BEHIND):
                    continue  # ended by another watch's listener
                if watch.position >= revision:
                    continue  # delivered before it fell behind
                if watch.is_busy:
                    self._wait_before(watch, revision)
                    continue
                if turn.is_full:
                    return False
                with_replaced = watch.selection.replaced and revision > max(
                    watch.replaced_after, self.store.oldest_state
                )
                wanted = numbers, with_replaced
                read = made.get(wanted)
                is_new = read is None
                if read is None:
                    if is_past and made and self.clock.seconds() > deadline:
                        return False
                    # Shared by all that select the same, so that they are encoded once.
                    read = made[wanted] = self._changes(revision, events, *wanted)
                changes, size = read
                if size > MAX_WHOLE_BYTES or len(changes) < len(numbers):
                    if is_new:
                        turn.count_unsent()
                    is_all = len(changes) == len(numbers)
                    self._begin_delivery(watch, revision, (0,), changes, is_all)
                    continue
                watch.position = revision
                self.told_events += len(changes)
                turn.count(len(changes), size)
                watch.listener.changed(changes)
                if watch.position < revision:  # the listener could not take them
                    self._wait_before(watch, revision)
        return True

    def ticked(self, has_leader: bool, patience: float) -> None:
        """
        Send the progress notifications that are due.  If this member has had no leader
        for too long, end the watches that asked to be ended in that case, so that their
        clients can move to another member.

        @param patience: the seconds without a leader that count as too long.
        """
        self.applied()  # a snapshot may have brought some
        now = self.clock.seconds()
        if has_leader:
            self._leaderless_since = None
            self.is_in_outage = False
        elif self._leaderless_since is None:
            self._leaderless_since = now
        elif now - self._leaderless_since >= patience:
            self.is_in_outage = True
            error = NoLeader("this member knows no leader", "Watch another member.")
            for watch in list(self._ending_in_outage):
                if watch.state is not WatchState.ENDED:  # by another one's listener
                    self._end(watch, error)
        self._notify_progress(now)
        self.large_revisions.close_idle_views()

    def _notify_progress(self, now: float) -> None:
        for _ in range(min(MAX_PROGRESS_PER_TICK, len(self._progress_due))):
            # A notification can close a stream, which then ends all of its watches.
            watch = next(iter(self._progress_due), None)
            if watch is None or self._progress_due[watch] > now:
                return
            del self._progress_due[watch]
            self._progress_due[watch] = now + self.progress_seconds
            if not watch.is_busy:
                watch.listener.progress(self._delivered_revision)

    def stop(self) -> None:
        """
        Cancel the scheduled reading of past changes for the watches that have not
        reached the current revision yet, and the searches of large revisions.
        """
        self._lane.forget(self)
        self._end_live_search()
        self._end_past_search()

    # Large revisions.

    def _begin_search(self, revision: int, parts: int) -> Search:
        self._wake()
        return Search(self.large_revisions.acquire(revision), parts)

    def _continue_search(self, search: Search, index: WatchIndex) -> bool:
        """
        Search the next few parts of a large revision.  After the last, begin to deliver
        the revision to the watches in `index` that select a part of it.

        @return: whether the search is complete.
        """
        is_over = time_limit(self.clock)
        for _ in range(MAX_STEPS_PER_TURN):
            search.search_part(index)
            if search.searched == search.count:
                break
            if is_over():
                return False
        else:
            return False
        revision = search.large.revision
        for watch in list(index.watches):
            parts = search.found.get(watch.selection.keys)
            if parts is not None and watch.position < revision:
                self._begin_delivery(watch, revision, parts)
        return True

    def _continue_live_search(self, search: Search) -> None:
        try:
            if not self._continue_search(search, self._live):
                return
            self._delivered_revision = search.large.revision
        except (CompactedRevision, EngineDamaged, EngineUnreadable):
            self._fall_behind()  # reading the history ends them if the error persists
        self._end_live_search()

    def _end_live_search(self) -> None:
        if self._live_search is not None:
            self.large_revisions.release(self._live_search.large)
            self._live_search = None

    def _end_past_search(self) -> None:
        if self._past_search is not None:
            self.large_revisions.release(self._past_search.large)
            self._past_search = None

    def _begin_delivery(
        self,
        watch: StoreWatch,
        revision: int,
        parts: Sequence[int],
        first: Sequence[Change] = (),
        is_all: bool = False,
    ) -> None:
        """
        Make `watch` get its changes in the `parts` of `revision` in slices.

        @param first: the first of these changes, if they were just read.
        @param is_all: whether no change follows those.
        """
        if watch.is_busy:
            self._wait_before(watch, revision)
            return
        large = self.large_revisions.acquire(revision)
        with_replaced = watch.selection.replaced and revision > watch.replaced_after
        changes = large.select(watch.selection.keys, with_replaced, parts)
        # An older view may have replaced records that the store has swept since.
        if first and large.users == 1:
            changes.add_slice(0, 0, first, is_all)
        watch.position = revision
        watch.delivery = Delivery(large, self._steps(watch, changes))
        self._proceed(watch)

    def _steps(self, watch: StoreWatch, changes: SelectedChanges) -> Iterator[None]:
        if changes.is_last(0) and sum(map(size_of, changes.read(0))) <= MAX_WHOLE_BYTES:
            yield from _deliver_one_slice(watch, changes)
        else:
            yield from watch.listener.changed_in_slices(changes)
        self.told_events += changes.count

    def _send_slices(self) -> None:
        """
        Let the watches that are getting large revisions take a few steps in turns.
        """
        is_over = time_limit(self.clock)
        for _ in range(MAX_STEPS_PER_TURN):
            if not self._sending or is_over():
                return
            watch = next(iter(self._sending))
            self._sending.move_to_end(watch)
            assert watch.delivery is not None, "a watch is sending without a revision"
            revision = watch.delivery.large.revision
            try:
                next(watch.delivery.steps)
            except StopIteration:
                self._end_delivery(watch)
                self._proceed(watch)
            except CompactedRevision:
                watch.position = revision - 1
                self._end_compacted(watch)
            except (EngineDamaged, EngineUnreadable) as error:
                self._end(watch, error)

    def _end_delivery(self, watch: StoreWatch) -> None:
        if watch.delivery is not None:
            self.large_revisions.release(watch.delivery.large)
            watch.delivery = None
            self._sending.pop(watch, None)
            self._delivery_ended_at = self.clock.seconds()

    # History.

    def _wake(self) -> None:
        self._lane.wait(self)

    def next_turn(self) -> None:
        """Continue all work that takes several reactor turns."""
        if self._live_search is not None:
            self._continue_live_search(self._live_search)
        self.applied()  # a snapshot or a search may have left changes undelivered
        self._send_slices()
        self._read_slice()
        if self._behind or self._sending or self._live_search is not None:
            self._wake()

    def _read_slice(self) -> None:
        """
        Read the next few past changes from the store's history, and deliver them to the
        watches that have not reached the current revision yet.
        """
        if not self._reading.watches:
            self._end_past_search()
            self._begin_pass()
        if self._reading.watches:
            try:
                self._cursor = self._deliver_history()
            except CompactedRevision:
                self._abandon_pass()
            except EngineDamaged as error:
                self.end_all(error)
            except EngineUnreadable as error:
                # Their clients resume them.  The other watches need no history.
                for watch in list(self._reading.watches):
                    if watch.state is not WatchState.ENDED:  # by another one's listener
                        self._end(watch, error)
            if self._cursor >= self._goal or not self._reading.watches:
                self._end_past_search()
                for watch in list(self._reading.watches):
                    self._remove(watch)
                    watch.position = max(watch.position, self._cursor)
                    self._place(watch)

    def _begin_pass(self) -> None:
        for watch in list(self._behind):
            if watch not in self._behind or watch.position >= self.store.swept_revision:
                continue
            if watch.is_busy:
                # It gets the rest of its large revision first.
                self._wait_before(watch, watch.position + 1)
            else:
                self._end_compacted(watch)
        for watch in self._behind:
            self._reading.add(watch)
        self._cursor = min((watch.position for watch in self._behind), default=0)
        self._goal = self.store.revision

    def _abandon_pass(self) -> None:
        """
        Stop the scan of the store's history that the watches that are catching up
        share, because the revisions that it would read next were compacted.  The next
        scan begins by ending the watches that needed those revisions.
        """
        for watch in list(self._reading.watches):
            self._reading.remove(watch)
            watch.position = max(watch.position, self._cursor)

    def _end_compacted(self, watch: StoreWatch) -> None:
        self.ended_slow += 1
        hint = "List the keys, and watch from the list's revision."
        self._end(watch, CompactedRevision(self._compacted_text(watch.position), hint))

    def _deliver_history(self) -> int:
        """
        Deliver up to about `SLICE_EVENTS` past changes from the store's history to the
        watches that are catching up, and return the revision up to which the history
        was read.
        """
        if (search := self._past_search) is not None:
            if not self._continue_search(search, self._reading):
                return self._cursor
            self._end_past_search()
            return search.large.revision
        turn = Turn()
        count, is_over = 0, time_limit(self.clock)  # the history may be on the disk
        past = self.store.event_parts(self._cursor, just_applied=True)
        for revision, events, _, parts in past:
            if parts > 1:
                self._past_search = self._begin_search(revision, parts)
                return revision - 1
            count += len(events)
            if not self._deliver(self._reading, revision, events, turn):
                return revision - 1
            # Checked here, so that no entry is read and decoded only to be dropped.
            if count >= SLICE_EVENTS or not self._reading.watches or is_over():
                return revision
        return self.store.revision
