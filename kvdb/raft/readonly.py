"""
Reads that wait for the leader to confirm its leadership (thesis, section 6.4).

A leader may have been replaced without knowing it.  Before it answers a read with its
commit index, it verifies that a quorum still followed it after the read arrived.  It
numbers the requests as they arrive, each heartbeat carries the newest number, and the
response echoes it.  An echo of a number therefore vouches for the requests up to that
number, and for none that arrived after the heartbeat was sent.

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

from kvdb.raft.messages import Message
from kvdb.raft.quorum import joint_committed
from kvdb.raft.tracker import Configuration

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
    """

    message: Message
    index: int
    number: int


@define(slots=True)
class ReadOnly:
    """
    The read requests that a leader has not answered.

    A request that finds its queue full is dropped, like a message that the network
    loses: the requester asks again.

    @ivar postponed: requests that wait for the first commit of the term, oldest first.
    @ivar pending: requests that wait for a quorum, oldest first.
    """

    option: ReadOnlyOption
    postponed: list[Message] = field(factory=list)
    pending: deque[ReadRequest] = field(factory=deque)
    _term: int = 0
    _newest: int = 0  # the number of the latest request
    _echoed: dict[int, int] = field(factory=dict)  # the highest number, by member

    def reset(self, term: int) -> None:
        """
        Drop all waiting read requests, because the member's role or term has changed.
        """
        self._term = term
        self.postponed.clear()
        self.pending.clear()
        self._echoed.clear()

    def postpone(self, message: Message) -> None:
        """Keep a read request until the leader has committed an entry of its term."""
        if len(self.postponed) < MAX_POSTPONED_READS:
            self.postponed.append(message)

    def add(self, leader: int, index: int, message: Message) -> bool:
        """
        Number a read request and queue it for confirmation; return False if the queue
        is full.
        """
        if len(self.pending) >= MAX_PENDING_READS:
            return False
        self._newest += 1
        self.pending.append(ReadRequest(message, index, self._newest))
        self._echoed[leader] = self._newest  # the leader vouches for itself
        return True

    def heartbeat_context(self) -> bytes:
        """
        The bytes that followers must echo from a heartbeat to confirm the waiting
        reads; empty if no read waits.
        """
        if not self.pending:
            return b""
        return _HEARTBEAT_CONTEXT.pack(self._term, self._newest)

    def record_echo(self, node: int, context: bytes) -> bool:
        """
        Record the context that member `node` echoed from a heartbeat; return whether
        the echo covers read requests that this member had not confirmed yet.
        """
        if not self.pending or len(context) != _HEARTBEAT_CONTEXT.size:
            return False
        term, number = _HEARTBEAT_CONTEXT.unpack(context)
        # A number that was never sent would vouch for requests that are still to come.
        if term != self._term or not self._echoed.get(node, 0) < number <= self._newest:
            return False
        self._echoed[node] = number
        return True

    def take_confirmed(self, configuration: Configuration) -> list[ReadRequest]:
        """
        Remove and return the read requests that a majority of the voters has confirmed.
        """
        confirmed = joint_committed(
            configuration.incoming, configuration.outgoing, self._echoed
        )
        requests = []
        while self.pending and self.pending[0].number <= confirmed:
            requests.append(self.pending.popleft())
        if not self.pending:
            self._echoed.clear()  # so that removed members do not accumulate
        return requests
