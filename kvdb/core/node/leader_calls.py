"""
Calls that a follower has its leader serve, so that they do not wait for the follower's
own log.  This module carries them; `kvdb.api.queries.forwarded_renewals` and
`kvdb.core.node.members.promotion` give them their meaning.

::

    follower: call --CALL--> leader: serve --CALL_RESP--> follower: the Deferred fires

Rules:

* A call has no entries, so it overtakes them on the connections in both directions.
* A call is sent again to each new leader, and after half of its timeout without a
  response, since messages may be lost.  So serving it twice must be harmless.  The
  caller learns whether that may have happened.
* The ids of calls begin at a random number, so that a response to an earlier run of
  this process completes no call of this run.
* Only a window of bytes is in flight, because calls share their queue with heartbeats.
* A member that has just lost its leadership still serves a call, like any follower
  that a client asks.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from typing import Final, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import detach
from kvdb.core.database import (
    CallHandler,
    DatabaseError,
    LeaderResponse,
    OutcomeUnknown,
    Stopping,
    Unavailable,
)
from kvdb.core.health import Ability, Health
from kvdb.core.node.raft_state import RaftObserver, RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.messages import NO_NODE, Message, MessageType

log = Logger(namespace="kvdb.node")

CALL_TYPES: Final = frozenset({MessageType.CALL, MessageType.CALL_RESP})
"""The types of the messages that carry calls to the leader, and their responses."""

RENEWAL: Final = 0
"""The kind of a call that renews leases.  A message has the kind in `log_term`."""

PROMOTION: Final = 1
"""The kind of a call that promotes a replica."""

MAX_CALL_BYTES: Final = 256 << 10
"""The most bytes of calls that a follower has in flight to its leader.  Further calls
wait on the follower."""

CALL_OVERHEAD_BYTES: Final = 100
"""The bytes that a call counts towards `MAX_CALL_BYTES` in addition to its request, for
the message and the frame around it."""

MAX_SERVED_CALLS: Final = 16_384
"""The most calls of followers that a leader serves at a time.  It declines further
ones."""


class CallNetwork(Protocol):
    """The connections to the other members, as calls to the leader use them."""

    def send(self, to: int, messages: Sequence[Message]) -> None:
        """Send messages to the member `to`, in order.  They may be lost."""

    def connected(self) -> Collection[int]:
        """The ids of the members that this one is connected to."""


@define(slots=True, eq=False)
class _Call:
    """
    A call whose caller waits for the leader's response.

    @ivar attempts: how often the call was sent.
    @ivar sent_to, sent_at: the receiver and the time of the last attempt.
    """

    request: bytes
    deadline: float
    done: Deferred[LeaderResponse]
    kind: int
    attempts: int = 0
    sent_to: int = NO_NODE
    sent_at: float = 0.0

    @property
    def size(self) -> int:
        """The bytes that the call counts towards `MAX_CALL_BYTES`."""
        return len(self.request) + CALL_OVERHEAD_BYTES


@define(slots=True, eq=False)
class LeaderCalls(RaftObserver):
    """
    Sends this member's calls to its leader, and serves those of its followers.

    @param session: a random number that identifies this run of this member's process.
    @param timeout_error: returns the error for a request whose time runs out now.
    @ivar serve: computes the response to a call.  Until the layers that serve clients
        have set it, all calls are declined.
    @ivar promote: takes the place of `serve` for calls of the kind `PROMOTION`.
    """

    _clock: IReactorTime
    _settings: NodeSettings
    _raft: RaftState
    _health: Health
    _session: int
    _timeout_error: Callable[[], Unavailable]
    _network: CallNetwork
    serve: CallHandler = lambda _: succeed(b"")
    promote: CallHandler = lambda _: succeed(b"")
    _last_id: int = field(init=False)
    _unsent: OrderedDict[int, _Call] = field(factory=OrderedDict)
    _sent: dict[int, _Call] = field(factory=dict)
    _sent_bytes: int = 0
    _serving: set[tuple[int, int]] = field(factory=set)  # senders and ids
    _is_sending: bool = False

    def __attrs_post_init__(self) -> None:
        self._last_id = self._session >> 1  # leaves room to count in 64 bits

    def is_available(self) -> bool:
        """
        Whether this member accepts writes, and does not lead.
        """
        raft = self._raft
        return not raft.leading and raft.running and self._health.allows(Ability.WRITE)

    def call(self, request: bytes, kind: int = RENEWAL) -> Deferred[LeaderResponse]:
        """Have the leader serve `request`; see `Database.call_leader`."""
        done: Deferred[LeaderResponse] = Deferred()
        if not self._raft.running:
            done.errback(Stopping())
            return done
        self._last_id += 1
        deadline = self._clock.seconds() + self._settings.request_timeout
        self._unsent[self._last_id] = _Call(request, deadline, done, kind)
        self._send()
        return done

    def _send(self) -> None:
        """Pass waiting calls to the leader, as far as the window allows."""
        if self._is_sending:
            return  # a caller that got its response in the loop below has called again
        self._is_sending = True
        try:
            while self._unsent and self._send_next():
                pass
        finally:
            self._is_sending = False

    def _send_next(self) -> bool:
        """Pass the first waiting call on; return False if it has to wait longer."""
        leader = self._raft.leader
        if leader == NO_NODE or self._sent_bytes >= MAX_CALL_BYTES:
            return False
        if not (self._raft.leading or leader in self._network.connected()):
            return False
        number, call = self._unsent.popitem(last=False)
        call.attempts += 1
        call.sent_to, call.sent_at = leader, self._clock.seconds()
        self._sent[number] = call
        self._sent_bytes += call.size
        self._deliver(MessageType.CALL, leader, number, call.request, call.kind)
        return True

    def _deliver(
        self, type_: MessageType, to: int, number: int, body: bytes, kind: int = 0
    ) -> None:
        own_id = self._raft.node_id
        message = Message(
            type_, to=to, from_=own_id, log_term=kind, index=number, context=body
        )
        if to == own_id:  # this member was elected while the call waited
            self.received(message)
        else:
            self._network.send(to, [message])

    def received(self, message: Message) -> None:
        """Handle a message of one of the `CALL_TYPES`."""
        if not self._raft.running:
            return
        sender, number = message.from_, message.index
        if message.type is MessageType.CALL:
            self._begin_serving(sender, number, message.context, message.log_term)
        elif number in self._sent and self._sent[number].sent_to == sender:
            call = self._take_sent(number)
            call.done.callback(LeaderResponse(message.context, call.attempts > 1))
            self._send()

    def _take_sent(self, number: int) -> _Call:
        call = self._sent.pop(number)
        self._sent_bytes -= call.size
        return call

    def _begin_serving(
        self, sender: int, number: int, request: bytes, kind: int
    ) -> None:
        if (sender, number) in self._serving:
            return  # the follower has repeated a call that is only slow
        if len(self._serving) >= MAX_SERVED_CALLS:
            self._deliver(MessageType.CALL_RESP, sender, number, b"")
            return
        self._serving.add((sender, number))
        serve = self.promote if kind == PROMOTION else self.serve
        detach(maybeDeferred(serve, request).addBoth(self._respond, sender, number))

    def _respond(self, response: bytes | Failure, sender: int, number: int) -> None:
        self._serving.remove((sender, number))
        if isinstance(response, Failure):
            # An empty response would claim that nothing was done.
            log.failure("a call of member {node} failed", response, node=sender)
        elif self._raft.running:
            self._deliver(MessageType.CALL_RESP, sender, number, response)

    def ticked(self) -> None:
        if not (self._sent or self._unsent):
            return
        now = self._clock.seconds()
        self._take_back(now - self._settings.request_timeout / 2)
        self._fail(now, self._timeout_error())
        self._send()

    def leader_changed(self) -> None:
        # Not at once: this member may serve the calls itself, and the pump is in the
        # middle of processing the core's output.
        if self._sent or self._unsent:
            self._clock.callLater(0, self.ticked)

    def _take_back(self, overdue: float) -> None:
        """
        Queue again the calls that were sent to a former leader, or that were sent
        before the time `overdue` and may be lost.
        """
        leader = self._raft.leader
        if leader == NO_NODE:
            return  # the former leader may still respond
        for number, call in reversed(list(self._sent.items())):
            if call.sent_to != leader or call.sent_at <= overdue:
                self._unsent[number] = self._take_sent(number)
                self._unsent.move_to_end(number, last=False)

    def _fail(self, now: float, why: DatabaseError) -> None:
        """
        Fail the calls whose deadline is not after `now`: with `why` if they were never
        sent, and otherwise with `OutcomeUnknown`.
        """
        sent = [n for n, call in self._sent.items() if call.deadline <= now]
        unsent = [n for n, call in self._unsent.items() if call.deadline <= now]
        for call in [*map(self._take_sent, sent), *map(self._unsent.pop, unsent)]:
            unknown = OutcomeUnknown("the leader has not responded in time", "Retry.")
            call.done.errback(unknown if call.attempts else why.again())

    def stop(self) -> None:
        """Fail all waiting calls, because this member stops."""
        self._fail(float("inf"), Stopping())
