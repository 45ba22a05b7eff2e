"""Messages that are sent to other members immediately, later, or not at all."""

from __future__ import annotations

from collections.abc import Sequence
from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.node.outbox import (
    EAGER_SECONDS,
    LATE_SECONDS,
    MAX_MERGED_BYTES,
    Outbox,
    merged,
)
from kvdb.core.raft.messages import Entry, Message, MessageType


def news(commit: int, index: int = 9, term: int = 2, to: int = 2) -> Message:
    """An append without entries, which only reports the commit index."""
    return Message(MessageType.APP, to, 1, term, index=index, commit=commit)


def append(commit: int, index: int = 9, term: int = 2) -> Message:
    message = news(commit, index, term)
    message.entries = [Entry(term, index + 1)]
    return message


HEARTBEAT = Message(MessageType.HEARTBEAT, 2, 1, 2)


class OutboxTests(SynchronousTestCase):
    """`Outbox`."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.sent: list[tuple[int, list[Message]]] = []
        self.outbox = Outbox(self.clock, self)

    def send(self, to: int, messages: Sequence[Message]) -> None:
        self.sent.append((to, list(messages)))

    def send_now(self, message: Message) -> bool:
        self.sent.append((message.to, [message]))
        return True

    def test_a_commit_update_is_delayed_and_then_sent(self) -> None:
        late = news(5)
        self.outbox.send(2, [late])
        self.assertEqual(self.sent, [])
        self.clock.advance(LATE_SECONDS)
        self.assertEqual(self.sent, [(2, [late])])
        self.clock.advance(1)
        self.assertEqual(len(self.sent), 1)

    def test_an_append_replaces_a_commit_update(self) -> None:
        self.outbox.send(2, [news(5)])
        following = append(5)
        self.outbox.send(2, [following])
        self.clock.advance(1)
        self.assertEqual(self.sent, [(2, [following])])

    def test_a_newer_commit_update_replaces_an_older_one(self) -> None:
        newer = news(6)
        self.outbox.send(2, [news(5)])
        self.outbox.send(2, [newer])
        self.clock.advance(1)
        self.assertEqual(self.sent, [(2, [newer])])

    def test_other_messages_do_not_replace_a_commit_update(self) -> None:
        for other in (HEARTBEAT, append(4), append(5, index=8), append(5, term=3)):
            self.sent.clear()
            late = news(5)
            self.outbox.send(2, [late])
            self.outbox.send(2, [other])
            self.assertEqual(self.sent, [(2, [late, other])])

    def test_commit_updates_are_kept_per_member(self) -> None:
        self.outbox.send(2, [news(5)])
        self.outbox.send(3, [append(5)])
        self.clock.advance(1)
        self.assertEqual([to for to, _ in self.sent], [3, 2])

    def test_members_with_waiting_clients_get_updates_immediately(self) -> None:
        self.outbox.note_waiting_clients(2)
        self.outbox.send(2, [news(5)])
        self.assertEqual(len(self.sent), 1)
        self.clock.advance(EAGER_SECONDS)
        self.outbox.send(2, [news(6)])
        self.assertEqual(len(self.sent), 1)

    def test_nothing_is_sent_after_close(self) -> None:
        self.outbox.send(2, [news(5)])
        self.outbox.close()
        self.clock.advance(1)
        self.assertEqual((self.sent, self.clock.getDelayedCalls()), ([], []))


def test_an_acknowledgement_is_repeated_only_if_it_may_be_lost():
    transport = Mock()
    outbox = Outbox(Clock(), transport)

    def is_sent(index, term=1, reject=False):
        transport.reset_mock()
        message = Message(MessageType.APP_RESP, 2, 1, term, index=index, reject=reject)
        outbox.send(2, [message])
        return transport.send.called

    assert [is_sent(index) for index in (5, 5, 5, 6)] == [True, False, True, True]
    assert is_sent(6, reject=True) and is_sent(6, term=2)
    outbox.reconnected()
    assert is_sent(6, term=2)


def acknowledgement(index, term=2, reject=False):
    return Message(MessageType.APP_RESP, 1, 2, term, index=index, reject=reject)


def test_consecutive_appends_are_sent_as_one():
    first, second = append(5, index=9), append(6, index=10)
    first.log_term = 1
    [one] = merged([first, second, news(7, index=11)])
    assert (one.index, one.log_term, one.commit) == (9, 1, 7)
    assert [entry.index for entry in one.entries] == [10, 11]
    assert len(first.entries) == 1


def test_only_the_last_of_consecutive_acknowledgements_is_sent():
    assert merged([acknowledgement(5), acknowledgement(6)]) == [acknowledgement(6)]


def test_messages_that_one_cannot_replace_are_not_merged():
    long = append(5, index=10)
    long.entries = [Entry(2, 11, data=bytes(MAX_MERGED_BYTES))]
    for messages in (
        [append(5, index=9), append(5, index=11)],
        [append(5, index=9), append(5, index=9)],
        [append(5, index=9), append(5, index=10, term=3)],
        [append(5, index=9), HEARTBEAT, append(5, index=10)],
        [append(5, index=9), long],
        [acknowledgement(6), acknowledgement(5)],
        [acknowledgement(5, reject=True), acknowledgement(6)],
        [acknowledgement(5), acknowledgement(6, reject=True)],
        [acknowledgement(5), acknowledgement(6, term=3)],
    ):
        assert merged(messages) == messages
