"""
Linearizable reads (ReadIndex; thesis, section 6.4).

The reads of one turn form a round.  A round asks the leader for its commit index, and
all its readers may read once that index is applied here.

Rules:

* a reader joins only a round that has not asked yet, since a response is valid for the
  time of the request;
* a round without a response asks again, as the request may be lost or the leader may
  have changed.  The response to any of its requests will do: all were sent after its
  readers had arrived;
* a response is never below what was committed here when the round first asked, unless
  the majority has lost entries.  Then this member stops, and its readers do not read;
* no two requests have the same context, so no response is taken for that of another;
* the number of readers is bounded, and there is no round without any;
* all kinds of readers share the rounds, but each has a queue and a bound of its own.
  So none waits behind a flood of another;
* readers are released at least as fast as they arrive.  A flood then waits in its own
  sockets, and not here, where all other clients would wait behind it.
"""

from __future__ import annotations

import enum
import math
import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from attrs import define, field

from kvdb.common.tasks import Completion
from kvdb.core.database import Unavailable
from kvdb.core.raft.log import CommittedConflict
from kvdb.core.raft.messages import ReadState
from kvdb.core.store.engine.base import never_over
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse

MAX_WAITING: Final = 65_536
"""The most linearizable reads that may wait on one member.  Further reads are refused.
Each `ReaderKind` is counted separately."""

MAX_OWED_RELEASES: Final = 1024
"""The most reads that are released in a row regardless of the time, because as many
have arrived meanwhile.  It exceeds what HTTP/2 parses in a turn of the reactor."""

MAX_ROUNDS: Final = 4
"""The most requests for the leader's commit index that a member has in flight.  Further
linearizable reads wait until one of these requests ends, and then share the next
one."""

ASK_AGAIN_AFTER: Final = 0.3
"""Seconds after which a request for the leader's commit index is sent again if it got
no response."""

# The context of a request is the id of its round, followed by the attempt.
_ROUND_ID = struct.Struct(">QQ")  # session, number of the round
_ATTEMPT = struct.Struct(">Q")


class ReaderKind(enum.IntEnum):
    """
    The queue in which a reader waits.  Lower numbers go first.

    @cvar OWN: the member itself, as when it measures its lag.
    @cvar URGENT: the renewal of a lease, or a health check.
    """

    OWN = 0
    URGENT = 1
    ORDINARY = 2


_Readers = deque[tuple[float, Completion[None]]]  # each with its deadline


@define(slots=True, eq=False)
class _Round:
    """
    Reads that share one request for the leader's commit index.

    @ivar queues: the readers, by their `ReaderKind`.
    @ivar committed: this member's commit index when the round first asked.
    """

    queues: tuple[_Readers, ...] = field(factory=lambda: (deque(), deque(), deque()))
    committed: int = 0
    asked_at: float = 0.0
    attempt: int = 0


@define(slots=True)
class Reads:
    """
    The linearizable reads that wait on this member, grouped into rounds that each share
    one request for the leader's commit index.

    @ivar session: a random 64-bit number that identifies this run of this member's
        process.
    @ivar timeout: the most seconds that a reader waits.
    @ivar confirmed: the rounds that have the leader's commit index, and wait until this
        member has applied it.
    """

    session: int
    timeout: float
    _gathering: _Round = field(factory=_Round)
    _asked: dict[bytes, _Round] = field(factory=dict)  # by the id of the round
    confirmed: list[tuple[int, _Round]] = field(factory=list)
    _lowest_awaited: int = 0  # no lower index is waited for
    _waiting: list[int] = field(factory=lambda: [0, 0, 0])  # by `ReaderKind`
    _arrived: list[int] = field(factory=lambda: [0, 0, 0])  # since the last release
    _is_behind: bool = False  # the last release has left readers that may read
    _number: int = 0

    def pool_use(self) -> PoolUse:
        """Return the number of waiting reads, and its limit."""
        return PoolUse(max(self._waiting), MAX_WAITING)

    def submit(
        self,
        now: float,
        caller: Completion[None],
        kind: ReaderKind = ReaderKind.ORDINARY,
    ) -> None:
        """
        Queue a linearizable read until the next request for the leader's commit index
        (ReadIndex) is sent.

        @param caller: notified when a read of the local store is linearizable.
        @raise Unavailable: too many reads are waiting.  This is raised, not passed to
            `caller`.
        """
        if self._waiting[kind] >= MAX_WAITING:
            raise Unavailable(
                f"{MAX_WAITING} reads are already waiting",
                "Slow down, or read with consistency=stale.",
                limit=Limit.WAITING_READS,
            )
        self._waiting[kind] += 1
        self._arrived[kind] += 1
        self._gathering.queues[kind].append((now + self.timeout, caller))

    def __len__(self) -> int:
        return sum(self._waiting)

    @property
    def rounds(self) -> int:
        """
        The number of groups of linearizable reads that wait for the leader's commit
        index, or for entries up to it to be applied.  The reads in a group share one
        request to the leader.
        """
        return len(self._asked) + len(self.confirmed)

    @property
    def can_ask(self) -> bool:
        """
        Whether some linearizable reads have yet to request the leader's commit index,
        and the limit on such requests in flight allows another.
        """
        return any(self._gathering.queues) and len(self._asked) < MAX_ROUNDS

    def ask(
        self, now: float, read_index: Callable[[bytes], None], committed: int = 0
    ) -> None:
        """
        Send one request for the leader's commit index (ReadIndex) on behalf of all
        linearizable reads that have not asked for it yet.

        @param committed: this member's own commit index.
        """
        if not self.can_ask:
            return
        self._number += 1
        round_id = _ROUND_ID.pack(self.session, self._number)
        self._gathering.asked_at, self._gathering.committed = now, committed
        self._asked[round_id], self._gathering = self._gathering, _Round()
        read_index(round_id + _ATTEMPT.pack(0))

    def ask_again(
        self, now: float, read_index: Callable[[bytes], None], *, all_rounds: bool
    ) -> None:
        """
        Repeat each request for the leader's commit index (ReadIndex) that has had no
        response for `ASK_AGAIN_AFTER` seconds.

        @param all_rounds: whether to repeat recent requests too, because the leader has
            changed.
        """
        for round_id, round_ in list(self._asked.items()):
            if all_rounds or now - round_.asked_at >= ASK_AGAIN_AFTER:
                round_.asked_at = now
                round_.attempt += 1
                read_index(round_id + _ATTEMPT.pack(round_.attempt))

    def confirm(self, state: ReadState) -> None:
        """
        Record the commit index that the leader has returned for a group of linearizable
        reads, which now wait until this member has applied the log up to that index.

        @raise CommittedConflict: the leader lacks entries that are committed here.
        """
        round_id = state.context[: _ROUND_ID.size]
        if (round_ := self._asked.get(round_id)) is None:
            return
        if state.index < round_.committed:
            raise CommittedConflict(
                f"the leader's commit index is {state.index}, but index"
                f" {round_.committed} is committed here"
            )
        del self._asked[round_id]
        self._lowest_awaited = (
            min(self._lowest_awaited, state.index) if self.confirmed else state.index
        )
        self.confirmed.append((state.index, round_))

    def applied_to(self, index: int, is_over: Callable[[], bool] = never_over) -> bool:
        """
        Complete the reads that waited for the store to apply entries up to `index`, and
        return whether all of them were completed.

        @param is_over: asked after a read whether the rest must wait for another call.
        """
        if index < self._lowest_awaited:
            return True  # for speed: a stalled member calls this at every Raft event
        ready = [round_ for needed, round_ in self.confirmed if needed <= index]
        arrived, self._arrived, released = self._arrived, [0, 0, 0], 0
        for kind, waiting in enumerate(self._waiting):
            if waiting:
                # A single burst is no flood, and so is released by time alone.  But no
                # kind gets less than the one before it, which may have used all time.
                owed = min(arrived[kind], MAX_OWED_RELEASES) if self._is_behind else 0
                released = self._release(ready, kind, max(owed, released), is_over)
        self.confirmed = [one for one in self.confirmed if any(one[1].queues)]
        self._lowest_awaited = min((needed for needed, _ in self.confirmed), default=0)
        self._is_behind = bool(self.confirmed) and self._lowest_awaited <= index
        return not self._is_behind

    def _release(
        self, rounds: list[_Round], kind: int, owed: int, is_over: Callable[[], bool]
    ) -> int:
        """Complete `owed` reads of a `kind`, and more until `is_over`; count them."""
        count = 0
        if kind == ReaderKind.OWN:
            is_over = never_over  # they are few, and others rely on their results
        for round_ in rounds:
            readers = round_.queues[kind]
            # Each reader leaves first, because its callback may refuse all reads.
            while readers:
                _, caller = readers.popleft()
                self._waiting[kind] -= 1
                caller.callback(None)
                count += 1
                if count > owed and is_over():
                    return count
        return count

    def expire(self, now: float, why: Unavailable) -> None:
        """Fail the reads whose time has run out."""
        late = []
        confirmed = [round_ for _, round_ in self.confirmed]
        for round_ in (self._gathering, *self._asked.values(), *confirmed):
            for kind, readers in enumerate(round_.queues):
                # All have the same timeout, so the oldest comes first.
                while readers and readers[0][0] <= now:
                    late.append(readers.popleft()[1])
                    self._waiting[kind] -= 1
        if not late:
            return
        self._asked = {key: one for key, one in self._asked.items() if any(one.queues)}
        self.confirmed = [one for one in self.confirmed if any(one[1].queues)]
        for caller in late:
            caller.errback(why.again())

    def refuse_all(self, why: Unavailable) -> None:
        """Fail all waiting reads with the error `why`."""
        self.expire(math.inf, why)
