"""
Messages on their way to the other members.

An append without entries only carries the commit index.  It can be delayed: under load
the next append carries the same, which saves a third of all frames and their responses.
The response to it repeats the one before, and is left out; a second repetition is sent,
as the leader may then have missed the first.  Consecutive appends are merged, and so
are consecutive acknowledgements, since each message costs its receiver a step of Raft.

A delayed commit index is sent in the end even to a follower where no writer waits,
because its watches do.  Omitting it would gain little: with one client, the rate of
writes depends on the Python code that each member runs for a batch, more than on how
often the member is woken.

Rules: messages to a member are given to the transport in order.  A delayed message
waits for `LATE_SECONDS` at most, and is not delayed for a member whose own clients wait
for the commit index.  Raft tolerates the loss of any of these messages.  Proposals
bypass all this, and are never lost here (`MessageTransport.send_now`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from attrs import define, evolve, field
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvdb.core.raft.log import entries_size
from kvdb.core.raft.messages import Message, MessageType

LATE_SECONDS: Final = 0.001
"""The longest time for which a message that only carries the commit index is delayed,
in the hope that the next append makes it unnecessary."""

EAGER_SECONDS: Final = 1.0
"""For this many seconds after a follower has forwarded a proposal, the leader sends it
commit indexes without delay, because the follower's clients wait for them."""

MAX_MERGED_BYTES: Final = 256 << 10
"""The most bytes of entries in an append that is merged from several.  For longer ones,
the cost of a message no longer matters beside that of its entries."""


class MessageTransport(Protocol):
    """Carries messages to the other members."""

    def send(self, to: int, messages: Sequence[Message]) -> None:
        """Send Raft messages to the member `to`, in order.  They may be lost."""

    def send_now(self, message: Message) -> bool:
        """
        Write `message` to the connection with its receiver, if that is possible at
        once.

        @return: True if the message was written.  Otherwise it was not sent, and never
            will be.
        """


@define(slots=True, eq=False)
class Outbox:
    """
    Sends Raft messages to the other members, and saves network frames by delaying or
    omitting those that carry nothing new.
    """

    clock: IReactorTime
    transport: MessageTransport
    _delayed: dict[int, Message] = field(factory=dict)
    _eager_until: dict[int, float] = field(factory=dict)
    _acknowledged: tuple[int, int] | None = None  # term and index
    _flushing: IDelayedCall | None = None

    def send(self, to: int, messages: Sequence[Message]) -> None:
        """
        Send Raft messages to the member `to`, in order.  An append without entries may
        be delayed, and a repeated acknowledgement may be omitted.
        """
        if len(messages) > 1:
            messages = merged(messages)
        first, is_alone = messages[0], len(messages) == 1
        if is_alone and first.type is MessageType.APP_RESP and not first.reject:
            before, self._acknowledged = self._acknowledged, (first.term, first.index)
            if before == self._acknowledged:
                self._acknowledged = None
                return
        late = self._delayed.pop(to, None) if self._delayed else None
        if late is not None and not any(_supersedes(m, late) for m in messages):
            self.transport.send(to, [late, *messages])
        elif is_alone and not first.entries and self._can_delay(first):
            self._delayed[to] = first
            if self._flushing is None:
                self._flushing = self.clock.callLater(LATE_SECONDS, self._flush)
        else:
            self.transport.send(to, messages)

    def send_now(self, message: Message) -> bool:
        return self.transport.send_now(message)

    def reconnected(self) -> None:
        """
        Forget the last acknowledgement sent to the leader, which may have been lost
        with the old connection, so that the next one is not omitted as a duplicate.
        """
        self._acknowledged = None

    def note_waiting_clients(self, node: int) -> None:
        """
        Send commit indexes to the member `node` without delay for `EAGER_SECONDS`: it
        has forwarded proposals whose clients wait for their commit.
        """
        self._eager_until[node] = self.clock.seconds() + EAGER_SECONDS

    def _can_delay(self, message: Message) -> bool:
        if message.type is not MessageType.APP:
            return False
        until = self._eager_until.get(message.to)
        if until is None:
            return True
        if until > self.clock.seconds():
            return False
        del self._eager_until[message.to]
        return True

    def _flush(self) -> None:
        self._flushing = None
        late, self._delayed = self._delayed, {}
        for to, message in late.items():
            self.transport.send(to, [message])

    def close(self) -> None:
        """Discard the delayed messages, and cancel the timer that would send them."""
        self._delayed.clear()
        if self._flushing is not None:
            self._flushing.cancel()
            self._flushing = None


def merged(messages: Sequence[Message]) -> list[Message]:
    """
    Return messages for one member that have the same effect as `messages`, but are
    fewer: consecutive appends become one, and so do consecutive acknowledgements.
    """
    result = [messages[0]]
    for message in messages[1:]:
        last = result[-1]
        if message.type is not last.type or message.term != last.term:
            result.append(message)
        elif message.type is MessageType.APP and _continues(message, last):
            entries = [*last.entries, *message.entries]
            result[-1] = evolve(last, entries=entries, commit=message.commit)
        elif (
            message.type is MessageType.APP_RESP
            and not (message.reject or last.reject)
            and message.index >= last.index
        ):
            result[-1] = message
        else:
            result.append(message)
    return result


def _continues(append: Message, before: Message) -> bool:
    """Whether `append` begins where `before` ends, and both fit into one message."""
    return (
        append.index == before.index + len(before.entries)
        and entries_size(before.entries) + entries_size(append.entries)
        <= MAX_MERGED_BYTES
    )


def _supersedes(message: Message, late: Message) -> bool:
    """
    Whether `message` makes it unnecessary to send `late`, an append without entries
    that was delayed because it only carries the commit index.
    """
    return (
        message.type is MessageType.APP
        and message.term == late.term
        and message.index >= late.index
        and message.commit >= late.commit
    )
