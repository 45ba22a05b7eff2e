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
* no two requests have the same context.  A leader of an earlier release identifies
  requests by their contexts, and takes delayed heartbeat responses for a confirmation
  of a repeated one;
* the number of readers is bounded, and there is no round without any.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from attrs import define, field

from kvdb.database import Completion, Unavailable
from kvdb.raft.messages import ReadState
from kvdb.store.engine.base import never_over
from kvdb.telemetry.limits import Limit
from kvdb.telemetry.pools import PoolUse

MAX_WAITING: Final = 65_536
"""The most linearizable reads that may wait on one member.  Further reads are
refused."""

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


@define(slots=True, eq=False)
class _Round:
    """
    Reads that share one request for the leader's commit index, with their deadlines.
    """

    readers: deque[tuple[float, Completion[None]]]
    asked_at: float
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
    _gathering: deque[tuple[float, Completion[None]]] = field(factory=deque)
    _asked: dict[bytes, _Round] = field(factory=dict)  # by the id of the round
    confirmed: list[tuple[int, _Round]] = field(factory=list)
    _lowest_awaited: int = 0  # no lower index is waited for
    _waiting: int = 0
    _number: int = 0

    def pool_use(self) -> PoolUse:
        """Return the number of waiting reads, and its limit."""
        return PoolUse(self._waiting, MAX_WAITING)

    def submit(self, now: float, caller: Completion[None]) -> None:
        """
        Queue a linearizable read until the next request for the leader's commit index
        (ReadIndex) is sent.

        @param caller: notified when a read of the local store is linearizable.
        @raise Unavailable: too many reads are waiting.  This is raised, not passed to
            `caller`.
        """
        if self._waiting >= MAX_WAITING:
            raise Unavailable(
                f"{self._waiting} reads are already waiting",
                "Slow down, or read with consistency=stale.",
                limit=Limit.WAITING_READS,
            )
        self._waiting += 1
        self._gathering.append((now + self.timeout, caller))

    def __len__(self) -> int:
        return self._waiting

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
        return bool(self._gathering) and len(self._asked) < MAX_ROUNDS

    def ask(self, now: float, read_index: Callable[[bytes], None]) -> None:
        """
        Send one request for the leader's commit index (ReadIndex) on behalf of all
        linearizable reads that have not asked for it yet.
        """
        if not self.can_ask:
            return
        self._number += 1
        round_id = _ROUND_ID.pack(self.session, self._number)
        self._asked[round_id] = _Round(self._gathering, now)
        self._gathering = deque()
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
        """
        round_ = self._asked.pop(state.context[: _ROUND_ID.size], None)
        if round_ is not None:
            self._lowest_awaited = (
                min(self._lowest_awaited, state.index)
                if self.confirmed
                else state.index
            )
            self.confirmed.append((state.index, round_))

    def applied_to(self, index: int, is_over: Callable[[], bool] = never_over) -> bool:
        """
        Complete the reads that waited for the store to apply entries up to `index`, in
        order, and return whether all of them were completed.

        @param is_over: asked after each read whether the rest must wait for another
            call.
        """
        if index < self._lowest_awaited:
            return True  # for speed: a stalled member calls this at every Raft event
        is_complete = True
        for needed, round_ in self.confirmed.copy():
            if needed <= index:
                is_complete = self._release(round_, is_over)
                if not is_complete:
                    break
        self.confirmed = [one for one in self.confirmed if one[1].readers]
        self._lowest_awaited = min((needed for needed, _ in self.confirmed), default=0)
        return is_complete

    def _release(self, round_: _Round, is_over: Callable[[], bool]) -> bool:
        """Complete a round's reads until `is_over`; return whether time is left."""
        readers = round_.readers
        # Each reader leaves the round first, because its callback may refuse all reads.
        while readers:
            _, caller = readers.popleft()
            self._waiting -= 1
            caller.callback(None)
            if is_over():
                return False
        return True

    def expire(self, now: float, why: Unavailable) -> None:
        """Fail the reads whose time has run out."""
        late = self._remove_expired(self._gathering, now)
        for round_id, round_ in list(self._asked.items()):
            late += self._remove_expired(round_.readers, now)
            if not round_.readers:
                del self._asked[round_id]
        for _, round_ in self.confirmed:
            late += self._remove_expired(round_.readers, now)
        self.confirmed = [one for one in self.confirmed if one[1].readers]
        self._refuse(late, why)

    @staticmethod
    def _remove_expired(
        readers: deque[tuple[float, Completion[None]]], now: float
    ) -> list[Completion[None]]:
        # All have the same timeout, so the oldest comes first.
        late = []
        while readers and readers[0][0] <= now:
            late.append(readers.popleft()[1])
        return late

    def refuse_all(self, why: Unavailable) -> None:
        """Fail all waiting reads with the error `why`."""
        rounds = [*self._asked.values(), *(round_ for _, round_ in self.confirmed)]
        self._asked.clear()
        self.confirmed.clear()
        readers = [*self._gathering, *(r for round_ in rounds for r in round_.readers)]
        self._gathering = deque()
        for round_ in rounds:
            round_.readers.clear()  # `applied_to` may be releasing them
        self._refuse([caller for _, caller in readers], why)

    def _refuse(self, readers: list[Completion[None]], why: Unavailable) -> None:
        self._waiting -= len(readers)
        for caller in readers:
            caller.errback(why.again())
