"""
The priority queues that decide which write is proposed next.

What is in the log must be applied, and nothing can overtake it.  So writes beyond the
cluster's capacity wait here, in one of five queues::

    LEASE_RENEWAL  renewals of leases -------------------------------------.
    OWN            the member's own commands, and what must not be shed ---+--> batches
    UNLOCK         unlocks that were not shed --.                          |
    LARGE_UNLOCK   those of many keys ----------+                          |
    CLIENT         all other writes ------------+--> within the window ----'

A write in the last queue is *shed*, which fails it without any effect, if its caller
has disconnected or if it would miss its deadline.

Rules:

* only a write that was held back is shed, or one that arrives behind a backlog
  (`kvdb.core.node.writes.backlog`);
* an unlock (`kvdb.core.node.writes.write_kinds`) is not shed but moves to the queue
  `UNLOCK`, or to `LARGE_UNLOCK`, so that a burst of revocations keeps no lock held;
* a write that has been in flight is never shed;
* each queue keeps its order, and the writes of clients get half of every batch.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Sequence
from itertools import chain
from typing import Final

from attrs import define, field

from kvdb.core.node.writes.backlog import Backlog
from kvdb.core.node.writes.proposal import (
    CLIENT,
    LARGE_UNLOCK,
    UNLOCK,
    Proposal,
)
from kvdb.core.node.writes.write_window import WriteWindow
from kvdb.core.raft.messages import EntryType

MAX_BATCH_BYTES: Final = 1 << 20
"""The most bytes of entries proposed in one batch.  A single entry may be larger."""


@define(slots=True, eq=False)
class WriteQueues:
    """
    The proposals of one member that no leader has accepted yet.

    @ivar clients: the queue `CLIENT`, by sequence number.
    @ivar queued_bytes: the size of the proposals in all queues.
    @ivar client_work: the work of those in `clients`.
    @ivar held_back: the writes up to this sequence number have had to wait.
    """

    _write_window: WriteWindow
    clients: OrderedDict[int, Proposal] = field(factory=OrderedDict)
    queued_bytes: int = 0
    client_work: int = 0
    held_back: int = 0
    backlog: Backlog = field(init=False)
    _queues: tuple[OrderedDict[int, Proposal], ...] = field(init=False)  # by priority

    def __attrs_post_init__(self) -> None:
        self._queues = (*(OrderedDict() for _ in range(CLIENT)), self.clients)
        self.backlog = Backlog(self._write_window)

    def add(self, one: Proposal) -> None:
        """Put a proposal at the end of its queue."""
        self.queued_bytes += one.size
        self._queues[one.priority][one.sequence] = one
        if one.priority is CLIENT:
            self.client_work += one.work

    def remove(self, one: Proposal) -> None:
        """Take a proposal out of its queue."""
        del self._queues[one.priority][one.sequence]
        self.queued_bytes -= one.size
        if one.priority is CLIENT:
            self.client_work -= one.work

    def add_work(self, one: Proposal, work: int) -> None:
        """Add to the work of a queued proposal."""
        one.work += work
        if one.priority is CLIENT:
            self.client_work += work

    def restore_order(self) -> None:
        """Sort the queues, after earlier proposals were added again."""
        for queue in self._queues:
            for sequence in sorted(queue):
                queue.move_to_end(sequence)

    def clear(self) -> None:
        """Empty all queues."""
        for queue in self._queues:
            queue.clear()
        self.queued_bytes = self.client_work = 0

    @property
    def waiting_since(self) -> float:
        """When the first write of a client was queued; infinite if none waits."""
        first = next(iter(self.clients.values()), None)
        return math.inf if first is None else first.queued_at

    def first_for_window(self) -> Proposal | None:
        """The first write of a client, or else the first unlock; None without both."""
        queue = self.clients or self._queues[UNLOCK] or self._queues[LARGE_UNLOCK]
        return next(iter(queue.values()), None)

    def backlog_seconds(self, now: float) -> float:
        """
        Return for how long the first write of a client has been held back while this
        member was committing.
        """
        first = next(iter(self.clients.values()), None)
        if first is None or first.sequence > self.held_back:
            return 0.0
        return self._write_window.seconds_committing(now, first.queued_at)

    def next_batch(
        self,
        now: float,
        room: float,
        free: float,
        has_forwarded: bool,
        link_room: float,
        weigh: Callable[[Proposal], bool],
    ) -> tuple[list[Proposal], list[Proposal]]:
        """
        Choose the proposals of the next batch.

        @param room: the bytes that a follower may still forward to the leader before it
            reaches its limit on bytes in flight, which a leader does not have.
        @param free: the work that the writes of clients may have together.
        @param has_forwarded: whether `room` will grow once outcomes are known.
        @param link_room: the bytes after which no further write of a client is taken.
        @param weigh: completes the work of a write that has a `weighing`, or returns
            False if that takes until a later turn.
        @return: those proposals, and the writes among them that are too late.
        """
        taken: list[Proposal] = []
        late: list[Proposal] = []
        most = min(MAX_BATCH_BYTES, room)
        has_clients = free > 0 and link_room > 0 and bool(self.clients)
        share = most / 2 if has_clients else most
        total = 0
        reserved = free / 2 if has_clients else 0  # unlocks leave it to other writes
        for one in chain.from_iterable(map(OrderedDict.values, self._queues[:CLIENT])):
            # It is checked again by itself, or is a membership change.
            is_alone = one.reencode is not None or one.kind is not EntryType.NORMAL
            length = one.size
            if taken and (is_alone or total + length > share):
                break
            if total + length > room and has_forwarded:
                return taken, late  # shorter writes would keep taking its room
            if one.priority >= UNLOCK:
                if free <= reserved or (one.weighing is not None and not weigh(one)):
                    break
                free = max(free - one.work, reserved)
            taken.append(one)
            total += length
            if is_alone:
                return taken, late
        if not has_clients:
            return taken, late
        is_backlog = self.backlog_seconds(now) > 0
        others, held_back = len(taken), self.held_back
        for one in self.clients.values():
            if one.sequence <= held_back and not one.mark:
                longest = one.seconds
                if is_backlog:
                    longest = self.backlog.longest_wait(now, longest)
                if now - one.queued_at >= longest:
                    late.append(one)
                    continue
            length = one.size
            if free <= 0 or link_room <= 0:
                break
            if len(taken) > others and total + length > most:
                break
            if total + length > room and (taken or has_forwarded):
                break
            if one.weighing is not None and not weigh(one):
                break
            taken.append(one)
            total += length
            free -= one.work
            link_room -= length
        return taken, late

    def hand_over(
        self, now: float, batch: Sequence[Proposal], term: int, quota_epoch: int
    ) -> tuple[int, int]:
        """
        Move a `batch` that the leader of `term` has accepted from the queues into the
        write window.  Return its bytes, and the work that it takes of that window.
        """
        write_window = self._write_window
        size = work = others = 0
        for one in batch:
            del self._queues[one.priority][one.sequence]
            size += one.size
            if one.priority is CLIENT:
                work += one.work
                self.client_work -= one.work
            elif one.priority >= UNLOCK:
                work += one.work
            else:
                # If these filled the window, they could starve the clients' writes.
                others += 1
            one.term, one.quota_epoch = term, quota_epoch
            one.mark = write_window.sent + work + others
        self.queued_bytes -= size
        write_window.proposed(now, work + others)
        return size, work
