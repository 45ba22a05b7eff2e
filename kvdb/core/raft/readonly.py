"""
Reads that wait for the leader to confirm its leadership (thesis, section 6.4).

A leader may have been replaced without knowing it.  Before it answers a read with its
commit index, it verifies that a quorum was still in its term after the read began.  It
numbers the requests as they arrive, each heartbeat carries the newest number, and the
response echoes it.  An echo of a number therefore vouches for the requests up to that
number, and for none that arrived after the heartbeat was sent.

The order in which echoes arrive also shows which members respond fastest, so that the
leader can send the heartbeats of later reads to those alone.

Rules:

* a number is used once in a term, and an echo counts only in the term of its number;
* the context that the requester chose is only returned to it.  It cannot identify a
  request here, since a requester may repeat it: delayed responses to the first copy
  would confirm the second, and every request that arrived between the two.
"""

from __future__ import annotations

import enum
import struct
from collections import deque
from typing import Final

from attrs import define, field

from kvdb.core.raft.messages import Message
from kvdb.core.raft.tracker import Configuration

MAX_PENDING_READS: Final = 1024
"""
The most read requests that may wait on a leader for a majority's heartbeat responses.
"""

MAX_POSTPONED_READS: Final = 1024
"""The most read requests that may wait on a leader for the first commit of its term."""

_HEARTBEAT_CONTEXT: Final = struct.Struct(">QQ")  # term, number of the newest request


class ReadOnlyOption(enum.Enum):
    """How a leader verifies its leadership before a read."""

    SAFE = "safe"
    """Confirm leadership before a read by exchanging heartbeats with a majority."""
    LEASE_BASED = "lease-based"
    """
    Assume leadership until the election timeout passes.  This makes reads faster, but
    may serve stale data if clocks run at different speeds.
    """


@define(slots=True)
class ReadRequest:
    """
    A request for the read index that a quorum has yet to confirm.

    @ivar index: the leader's commit index when it numbered the request.
    @ivar witnesses: the members that need not echo the request's number, because they
        are known to have been in the leader's term after the read began.
    """

    message: Message
    index: int
    number: int
    witnesses: set[int]


@define(slots=True)
class ReadOnly:
    """
    The read requests that a leader has not answered.

    A request that finds its queue full is dropped, like a message that the network
    loses: the requester asks again.

    @ivar postponed: requests that wait for the first commit of the term, oldest first.
    @ivar pending: requests that wait for a quorum, oldest first.
    @ivar fastest: the members that have echoed a request made since `restart_ranking`,
        in the order of their first such echo.
    """

    option: ReadOnlyOption
    postponed: list[Message] = field(factory=list)
    pending: deque[ReadRequest] = field(factory=deque)
    fastest: list[int] = field(factory=list)
    _term: int = 0
    _newest: int = 0  # the number of the latest request
    _echoed: dict[int, int] = field(factory=dict)  # the highest number, by member
    _sent_to_all: int = 0  # the highest number that was sent to every member
    _ranked_after: int = 0  # echoes of higher numbers count for `fastest`
    _newest_at_check: int = 0  # `_newest` at the last call of `check_overdue`

    def reset(self, term: int) -> None:
        """
        Drop all waiting read requests, because the member's role or term has changed.
        """
        self._term = term
        self.postponed.clear()
        self.pending.clear()
        self._echoed.clear()
        self.restart_ranking()

    def postpone(self, message: Message) -> None:
        """Keep a read request until the leader has committed an entry of its term."""
        if len(self.postponed) < MAX_POSTPONED_READS:
            self.postponed.append(message)

    def add(self, index: int, message: Message, witnesses: set[int]) -> bool:
        """
        Number a read request and queue it for confirmation; return False if the queue
        is full.
        """
        if len(self.pending) >= MAX_PENDING_READS:
            return False
        self._newest += 1
        self.pending.append(ReadRequest(message, index, self._newest, witnesses))
        return True

    def heartbeat_context(self) -> bytes:
        """
        The bytes that followers must echo from a heartbeat to confirm the waiting
        reads; empty if no read waits.
        """
        if not self.pending:
            return b""
        return _HEARTBEAT_CONTEXT.pack(self._term, self._newest)

    def note_sent_to_all(self) -> None:
        """Record that every member was sent the current `heartbeat_context`."""
        self._sent_to_all = self._newest

    @property
    def has_unasked_members(self) -> bool:
        """Whether a read waits whose heartbeat was sent to some members only."""
        return self._sent_to_all < self._newest and bool(self.pending)

    def check_overdue(self) -> bool:
        """
        Return whether a read whose heartbeat was sent to some members only has been
        waiting since before the previous call of this method.
        """
        before, self._newest_at_check = self._newest_at_check, self._newest
        if not self.pending:
            return False
        return self._sent_to_all < before and self.pending[0].number <= before

    def restart_ranking(self) -> None:
        """Forget which members respond fastest, so that the next reads ask them all."""
        self.fastest.clear()
        self._ranked_after = self._newest

    def record_echo(self, node: int, context: bytes) -> bool:
        """
        Record the context that member `node` echoed from a heartbeat; return whether
        the echo may confirm waiting read requests.
        """
        if len(context) != _HEARTBEAT_CONTEXT.size:
            return False
        term, number = _HEARTBEAT_CONTEXT.unpack(context)
        # A number that was never sent would vouch for requests that are still to come.
        if term != self._term or not self._echoed.get(node, 0) < number <= self._newest:
            return False
        # A slow member's echo of an earlier heartbeat may arrive before any other.
        if number > self._ranked_after and node not in self.fastest:
            self.fastest.append(node)
        if not self.pending:
            return False
        self._echoed[node] = number
        return True

    def take_confirmed(self, configuration: Configuration) -> list[ReadRequest]:
        """
        Remove and return the oldest read requests, as far as a majority of the voters
        has confirmed them.
        """
        requests: list[ReadRequest] = []
        while self.pending:
            oldest = self.pending[0]
            echoes = [
                n for n, number in self._echoed.items() if number >= oldest.number
            ]
            if not configuration.is_quorum(oldest.witnesses.union(echoes)):
                return requests
            requests.append(self.pending.popleft())
        self._echoed.clear()  # so that removed members do not accumulate
        return requests
