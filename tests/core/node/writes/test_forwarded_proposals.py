"""Proposals that a leader accepts from other members."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.node.writes import forwarded_proposals as module
from kvdb.core.node.writes.forwarded_proposals import ForwardedProposals
from kvdb.core.node.writes.proposals import MAX_PASSED_BYTES
from kvdb.core.raft.confchange import encode_conf_change
from kvdb.core.raft.config import ProposalDropped
from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    EntryType,
)
from kvdb.core.store.codecs.command_codec import (
    encode_command,
    encode_member_change,
    join_commands,
)
from kvdb.core.store.commands import Put
from kvdb.core.store.limits import MAX_KEY_BYTES


def write(number: int) -> Entry:
    command = encode_command(1, number, 5, Put(b"/k", b"v"))
    return Entry(3, 9, data=join_commands([command]))


def change() -> Entry:
    context = encode_member_change(1, 1, 5, 4, "http://h:4", b"")
    single = ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 4)
    data = encode_conf_change(ConfChangeV2((single,), context=context))
    return Entry(0, 0, EntryType.CONF_CHANGE_V2, data)


class ForwardedTests(SynchronousTestCase):
    """See kvdb.core.node.writes.forwarded_proposals."""

    def setUp(self) -> None:
        self.forwarded = ForwardedProposals(10.0)
        self.forwarded.keep(3)
        self.batches: list[list[bytes]] = []

    def propose(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            self.assertEqual((entry.term, entry.index), (0, 0))
        self.batches.append([entry.data for entry in entries])

    def offer(self) -> None:
        self.forwarded.offer(self.propose)

    def test_commands_are_batched_and_membership_changes_are_not(self) -> None:
        entries = [write(1), write(2), change(), change(), write(3)]
        self.forwarded.hold(0.0, 2, entries)
        self.offer()
        one, two, third, fourth, five = (entry.data for entry in entries)
        self.assertEqual(self.batches, [[one, two], [third], [fourth], [five]])
        self.assertEqual((len(self.forwarded), self.forwarded.size_bytes), (0, 0))

    def test_refused_entries_are_offered_again_in_order(self) -> None:
        entries = [write(1), change(), write(2)]
        self.forwarded.hold(0.0, 2, entries)

        def takes_commands(some: Sequence[Entry]) -> None:
            if some[0].type is not EntryType.NORMAL:
                raise ProposalDropped
            self.propose(some)

        self.forwarded.offer(takes_commands)
        self.assertEqual(self.batches, [[entries[0].data]])
        self.assertEqual(self.forwarded.size_bytes, entries[1].size + entries[2].size)
        self.offer()
        self.assertEqual(self.batches[1:], [[entry.data] for entry in entries[1:]])

    def test_entries_are_dropped_at_a_new_term(self) -> None:
        self.forwarded.hold(0.0, 2, [write(1)])
        self.forwarded.keep(3)
        self.assertEqual(len(self.forwarded), 1)
        self.forwarded.keep(4)
        self.offer()
        self.assertEqual(self.batches, [])
        self.assertEqual(self.forwarded.size_bytes, 0)

    def test_entries_expire_with_their_proposer(self) -> None:
        self.forwarded.hold(0.0, 2, [write(1)])
        self.forwarded.hold(1.0, 2, [write(2)])
        self.forwarded.expire(9.9)
        self.assertEqual(len(self.forwarded), 2)
        self.forwarded.expire(10.0)
        self.offer()
        self.assertEqual(self.batches, [[write(2).data]])
        self.assertEqual(self.forwarded.size_bytes, 0)

    def test_size_is_bounded(self) -> None:
        entry = write(1)
        self.patch(module, "MAX_FORWARDED_BYTES", 2 * entry.size)
        self.forwarded.hold(0.0, 2, [entry] * 3)
        self.assertEqual(len(self.forwarded), 2)
        self.offer()
        self.forwarded.hold(0.0, 2, [entry])
        self.assertEqual(len(self.forwarded), 1)

    def test_size_is_bounded_per_member(self) -> None:
        entry = write(1)
        self.patch(module, "MAX_FORWARDED_BYTES", 2 * entry.size)
        self.forwarded.hold(0.0, 2, [entry] * 3)
        self.forwarded.hold(1.0, 3, [entry] * 3)
        self.assertEqual(len(self.forwarded), 4)
        self.forwarded.expire(10.0)
        self.assertEqual(len(self.forwarded), 2)
        self.forwarded.hold(10.0, 2, [entry])
        self.forwarded.hold(10.0, 3, [entry])
        self.assertEqual(len(self.forwarded), 3)

    def test_refused_entries_count_for_their_member(self) -> None:
        entry = write(1)
        self.patch(module, "MAX_FORWARDED_BYTES", 2 * entry.size)
        self.forwarded.hold(0.0, 2, [entry] * 2)

        def refuse(some: Sequence[Entry]) -> None:
            raise ProposalDropped

        self.forwarded.offer(refuse)
        self.forwarded.hold(0.0, 2, [entry])
        self.assertEqual(len(self.forwarded), 2)

    def test_a_single_entry_may_exceed_the_limit(self) -> None:
        entry = write(1)
        self.patch(module, "MAX_FORWARDED_BYTES", 1)
        self.forwarded.hold(0.0, 2, [entry, entry])
        self.assertEqual(len(self.forwarded), 1)

    def test_the_limit_covers_what_a_member_forwards(self) -> None:
        self.assertLessEqual(2 * MAX_PASSED_BYTES, module.MAX_FORWARDED_BYTES)

    def test_only_undecodable_entries_are_dropped(self) -> None:
        unknown = Entry(0, 0, data=b"\xff" * 9)
        no_change = Entry(0, 0, EntryType.CONF_CHANGE_V2, b"\xff")
        self.forwarded.hold(0.0, 2, [unknown, no_change, write(1)])
        self.offer()
        self.assertEqual(self.batches, [[write(1).data]])

    def test_what_may_not_be_stored_is_dropped(self) -> None:
        long = encode_command(1, 1, 5, Put(bytes(MAX_KEY_BYTES + 1), b""))
        entries = [Entry(0, 0, data=join_commands([long])), write(1)]
        self.forwarded.hold(0.0, 2, entries)
        self.offer()
        self.assertEqual(self.batches, [[write(1).data]])


def test_full_links_hold_proposals_in_order_for_most_of_their_time():
    forwarded, proposed = ForwardedProposals(10.0), []
    early, late = [write(1), write(2), change(), write(3)], [write(4)]
    forwarded.hold(0.0, 2, early)
    forwarded.hold(1.0, 3, late)
    forwarded.offer(proposed.extend, 7.0, link_room=0)
    assert not proposed
    forwarded.offer(proposed.extend, 7.0, link_room=1)
    assert len(proposed) == 1
    forwarded.offer(proposed.extend, 7.5, link_room=0)
    assert [one.data for one in proposed] == [one.data for one in early]
    assert forwarded.size_bytes == late[0].size
