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
from collections.abc import Callable
from typing import Final

from attrs import define, field

from kvdb.database import Completion, Unavailable
from kvdb.raft.messages import ReadState
from kvdb.telemetry.limits import Limit

MAX_WAITING: Final = 65_536
"""Waiting readers."""

MAX_ROUNDS: Final = 4
"""Rounds that wait for a response; later readers wait for one to end."""

ASK_AGAIN_AFTER: Final = 0.3
"""Seconds without a response after which a round asks again."""

# The context of a request is the id of its round, followed by the attempt.
_ROUND_ID = struct.Struct(">QQ")  # session, number of the round
_ATTEMPT = struct.Struct(">Q")


@define(slots=True, eq=False)
class _Round:
    readers: list[tuple[float, Completion[None]]]
    asked_at: float
    attempt: int = 0


@define(slots=True)
class Reads:
    """
    @ivar session: this run of this node, a random unsigned 64-bit integer.
    @ivar timeout: seconds that a reader waits at most.
    @ivar confirmed: rounds that wait only for an index to be applied here.
    """

    session: int
    timeout: float
    _gathering: list[tuple[float, Completion[None]]] = field(factory=list)
    _asked: dict[bytes, _Round] = field(factory=dict)  # by the id of the round
    confirmed: list[tuple[int, _Round]] = field(factory=list)
    _next: int = 0  # no lower index is waited for
    _waiting: int = 0
    _number: int = 0

    def submit(self, now: float, caller: Completion[None]) -> None:
        """
        @param caller: notified when a local read is linearizable.
        @raise Unavailable: too many are waiting (raised here, not through the caller).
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
        """The number of rounds that wait."""
        return len(self._asked) + len(self.confirmed)

    @property
    def can_ask(self) -> bool:
        """Whether a round can begin for the new readers."""
        return bool(self._gathering) and len(self._asked) < MAX_ROUNDS

    def ask(self, now: float, read_index: Callable[[bytes], None]) -> None:
        """Begin a round for the new readers."""
        if not self.can_ask:
            return
        self._number += 1
        round_id = _ROUND_ID.pack(self.session, self._number)
        self._asked[round_id] = _Round(self._gathering, now)
        self._gathering = []
        read_index(round_id + _ATTEMPT.pack(0))

    def ask_again(
        self, now: float, read_index: Callable[[bytes], None], *, all_rounds: bool
    ) -> None:
        """
        Send a new request for each round that got no response.

        @param all_rounds: even the newest, as the leader has changed.
        """
        for round_id, round_ in list(self._asked.items()):
            if all_rounds or now - round_.asked_at >= ASK_AGAIN_AFTER:
                round_.asked_at = now
                round_.attempt += 1
                read_index(round_id + _ATTEMPT.pack(round_.attempt))

    def confirm(self, state: ReadState) -> None:
        """The leader's commit index for a round."""
        round_ = self._asked.pop(state.context[: _ROUND_ID.size], None)
        if round_ is not None:
            self._next = min(self._next, state.index) if self.confirmed else state.index
            self.confirmed.append((state.index, round_))

    def applied_to(self, index: int) -> None:
        """
        Everything up to `index` is applied here: complete the reads that waited for it.
        """
        if index < self._next:
            return  # asked at every event of the core, while entries cannot be applied
        later: list[tuple[int, _Round]] = []
        ready: list[_Round] = []
        for needed, round_ in self.confirmed:
            if needed <= index:
                ready.append(round_)
            else:
                later.append((needed, round_))
        self.confirmed = later
        self._next = min((needed for needed, _ in later), default=0)
        for round_ in ready:
            self._waiting -= len(round_.readers)
            for _, caller in round_.readers:
                caller.callback(None)

    def expire(self, now: float, why: Unavailable) -> None:
        """Fail the reads whose time has run out."""
        late = self._cut(self._gathering, now)
        for round_id, round_ in list(self._asked.items()):
            late += self._cut(round_.readers, now)
            if not round_.readers:
                del self._asked[round_id]
        for _, round_ in self.confirmed:
            late += self._cut(round_.readers, now)
        self.confirmed = [one for one in self.confirmed if one[1].readers]
        self._refuse(late, why)

    @staticmethod
    def _cut(
        readers: list[tuple[float, Completion[None]]], now: float
    ) -> list[Completion[None]]:
        # All have the same timeout, so the oldest comes first.
        late = 0
        while late < len(readers) and readers[late][0] <= now:
            late += 1
        cut = [caller for _, caller in readers[:late]]
        del readers[:late]
        return cut

    def refuse_all(self, why: Unavailable) -> None:
        """Fail all reads."""
        rounds = [*self._asked.values(), *(round_ for _, round_ in self.confirmed)]
        self._asked.clear()
        self.confirmed.clear()
        readers = [*self._gathering, *(r for round_ in rounds for r in round_.readers)]
        self._gathering = []
        self._refuse([caller for _, caller in readers], why)

    def _refuse(self, readers: list[Completion[None]], why: Unavailable) -> None:
        self._waiting -= len(readers)
        for caller in readers:
            caller.errback(why.again())
