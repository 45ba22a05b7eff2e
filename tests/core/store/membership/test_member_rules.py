"""Membership, and the validation of changes."""

from __future__ import annotations

from typing import Any

from kvdb.api.etcd.services.kv import REFUSALS
from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
)
from kvdb.core.store.codecs.command_codec import (
    Judged,
    UnknownCommand,
    encode_member_change,
)
from kvdb.core.store.commands import (
    Delete,
    Member,
    Outcome,
    OutcomeStatus,
    Reason,
    RegisterInstance,
    SetMember,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.membership.member_rules import CAUGHT_UP_ENTRIES, explain
from kvdb.core.store.store import Store
from tests.core.store.suite import OnRocks, StoreTestCase
from tests.support.entries import FIRST, TIME_MS, Changer, changed

DONE, NOT_FOUND = OutcomeStatus.DONE, OutcomeStatus.NOT_FOUND
REFUSED = OutcomeStatus.REFUSED
ADD, REMOVE = ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE
LEARN, UPDATE = ConfChangeType.ADD_LEARNER_NODE, ConfChangeType.UPDATE_NODE


class MembershipTests(StoreTestCase):
    """Membership."""

    def setUp(self) -> None:
        super().setUp()
        self.changer = Changer(self.store)
        self.change = self.changer.change

    def refused(self, *args: Any) -> Reason:
        before = (dict(self.store.members), set(self.store.removed))
        outcome = self.change(*args)
        self.assertEqual(outcome.status, REFUSED)
        self.assertEqual((self.store.members, self.store.removed), before)
        return outcome.reason

    def test_a_new_cluster_has_the_members_it_was_given(self) -> None:
        store = Store.open(MemoryEngines())
        two = Member(2, "http://b:1")
        store.bootstrap(9, [two, FIRST])
        self.assertEqual(list(store.members.items()), [(1, FIRST), (2, two)])
        self.assertEqual(store.conf_state, ConfState((1, 2)))
        self.assertEqual((store.applied_index, store.applied_term), (1, 1))
        self.assertEqual((store.cluster_id, store.poll_flush()), (9, 1))
        self.assertRaises(AssertionError, store.bootstrap, 9, [FIRST])

    def test_life_cycle_of_a_member(self) -> None:
        self.assertEqual(self.change(LEARN, 2, "http://b:1"), Outcome(DONE))
        self.assertEqual(self.store.members[2], Member(2, "http://b:1", learner=True))
        self.assertEqual(self.change(ADD, 2), Outcome(DONE))
        self.assertEqual(self.store.members[2], Member(2, "http://b:1"))
        self.assertEqual(self.store.conf_state, ConfState((1, 2)))
        self.assertEqual(self.change(REMOVE, 2), Outcome(DONE))
        self.assertEqual((self.store.members, self.store.removed), ({1: FIRST}, {2}))
        self.reopen()
        self.assertEqual((self.store.members, self.store.removed), ({1: FIRST}, {2}))

    def test_invalid_changes_are_refused(self) -> None:
        judged = Judged((1,))
        for reason, *change in (
            (Reason.ONLY_VOTER, REMOVE, 1),
            (Reason.NO_MEMBER, REMOVE, 7),
            (Reason.IS_MEMBER, LEARN, 1, "http://x:1"),
            (Reason.URL_TAKEN, LEARN, 2, "http://A:1/"),
            (Reason.URL_TAKEN, LEARN, 2, "http://A:1/", b"", judged),
            (Reason.BAD_URL, LEARN, 2, "nonsense", b"", judged),
            (Reason.BAD_URL, LEARN, 2, "http://[::1]foo:81", b"", judged),
            (Reason.NO_LEARNER, ADD, 2),
            (Reason.NO_LEARNER, ADD, 1),
            (Reason.NOT_SUPPORTED, UPDATE, 1),
        ):
            self.assertEqual(self.refused(*change), reason, change)
        self.change(LEARN, 2, "http://b:1")
        self.change(REMOVE, 2)
        self.assertEqual(self.refused(LEARN, 2, "http://c:1"), Reason.WAS_REMOVED)

    def test_reasons_have_texts(self) -> None:
        of_additions = {Reason.NOT_AN_INTEGER, Reason.SUM_OUT_OF_RANGE}
        unseen = {Reason.VOID_PERMIT}
        for reason in set(Reason) - REFUSALS.keys() - of_additions - unseen:
            outcome = Outcome(REFUSED, reason=reason, number=3)
            self.assertTrue(explain(outcome, 2, "http://b:1"))
        taken = Outcome(REFUSED, reason=Reason.URL_TAKEN, number=3)
        self.assertEqual(
            explain(taken, 2, "http://b:1"), "http://b:1 is the URL of member 3"
        )
        bad = Outcome(REFUSED, reason=Reason.BAD_URL)
        self.assertIn("0.0.0.0", explain(bad, 2, "http://0.0.0.0:1"))

    def voters(self, *nodes: int) -> None:
        """Add these voters, in the format of earlier releases."""
        for node in nodes:
            self.change(LEARN, node, f"http://v{node}:1")
            self.change(ADD, node)

    def test_a_removal_leaves_a_reachable_majority(self) -> None:
        self.voters(2, 3, 4)
        judged = Judged((1, 2, 3))
        self.assertEqual(self.change(REMOVE, 1, "", b"", judged), Outcome(DONE))
        # The reachable members allowed it; now only 3 and 4 would remain.
        few = Outcome(REFUSED, reason=Reason.TOO_FEW_REACHED, number=1)
        self.assertEqual(self.change(REMOVE, 2, "", b"", judged), few)
        self.assertEqual(self.change(REMOVE, 4, "", b"", judged), Outcome(DONE))
        self.assertEqual(self.change(REMOVE, 2, "", b"", judged), Outcome(DONE))
        self.assertEqual(self.store.conf_state, ConfState((3,)))

    def test_entries_of_earlier_releases_follow_their_rules(self) -> None:
        self.voters(2, 3, 4)
        for node in (1, 2):
            self.assertEqual(self.change(REMOVE, node), Outcome(DONE))
        # Every release accepts what any release accepted; two spellings are one URL.
        for node, url in enumerate(
            ("http://[::1]foo:81", "http://0.0.0.0:1", "nonsense", "http://a..b:1"), 5
        ):
            self.assertEqual(self.change(LEARN, node, url), Outcome(DONE), url)
        self.assertEqual(self.refused(LEARN, 9, "tcp://[::1]:81/"), Reason.URL_TAKEN)
        for url in ("http://" + "a" * 1018 + ":1", "http://\u00e4:1"):
            self.assertEqual(self.refused(LEARN, 9, url), Reason.BAD_URL)

    def test_only_reachable_up_to_date_learners_are_promoted(self) -> None:
        self.change(LEARN, 2, "http://b:1")
        self.do(*[Delete(b"/none")] * CAUGHT_UP_ENTRIES)
        index = self.store.applied_index
        far = Judged((1, 2), index - CAUGHT_UP_ENTRIES - 1)
        self.assertEqual(self.refused(ADD, 2, "", b"", far), Reason.NOT_CAUGHT_UP)
        alone = Judged((1,), index)
        self.assertEqual(self.refused(ADD, 2, "", b"", alone), Reason.TOO_FEW_REACHED)
        near = Judged((1, 2), self.store.applied_index - CAUGHT_UP_ENTRIES)
        self.assertEqual(self.change(ADD, 2, "", b"", near), Outcome(DONE))

    def test_refusals_for_reachability_can_be_retried_with_the_same_key(self) -> None:
        self.voters(2)
        self.assertEqual(
            self.refused(REMOVE, 1, "", b"t", Judged((1,))), Reason.TOO_FEW_REACHED
        )
        for judged in (Judged((1, 2)), Judged((1,))):
            self.assertEqual(self.change(REMOVE, 1, "", b"t", judged), Outcome(DONE))

    def test_a_change_concerns_one_member(self) -> None:
        context = encode_member_change(5, 1, TIME_MS, 2, "http://b:1", b"")
        for changes in (
            (),
            (ConfChangeSingle(LEARN, 3),),
            (ConfChangeSingle(LEARN, 2), ConfChangeSingle(LEARN, 3)),
        ):
            outcome = self.changer.commit(ConfChangeV2(changes, context=context), 2)
            self.assertEqual(outcome.status, REFUSED)
            self.assertEqual(outcome.reason, Reason.NOT_ONE_MEMBER)

    def test_unknown_changes_are_errors(self) -> None:
        v2 = ConfChangeV2((ConfChangeSingle(LEARN, 2),))
        with self.assertRaises(UnknownCommand):
            self.store.apply_conf_change(2, 1, v2, lambda _: self.store.conf_state)

    def test_a_retried_change_gets_its_first_outcome(self) -> None:
        first = self.change(LEARN, 2, "http://b:1", b"t")
        self.assertEqual(self.change(LEARN, 2, "http://b:1", b"t"), first)
        self.assertEqual(first, Outcome(DONE))
        failed = self.change(LEARN, 2, "http://b:1", b"u")
        self.assertEqual(self.change(LEARN, 2, "http://b:1", b"u"), failed)
        other = self.change(LEARN, 3, "http://c:1", b"t")
        self.assertEqual((other.status, list(self.store.members)), (REFUSED, [1, 2]))

    def test_changes_are_identified_by_their_kind(self) -> None:
        self.change(LEARN, 2, "http://b:1")
        self.assertEqual(self.change(ADD, 2, "", b"t"), Outcome(DONE))
        other = self.change(REMOVE, 2, "", b"t")
        self.assertEqual((other.status, list(self.store.members)), (REFUSED, [1, 2]))

    def test_changes_must_be_in_order(self) -> None:
        context = encode_member_change(5, 1, TIME_MS, 2, "http://b:1", b"")
        v2 = ConfChangeV2((ConfChangeSingle(LEARN, 2),), context=context)
        state = changed(self.store.conf_state, LEARN, 2)
        with self.assertRaisesRegex(AssertionError, "out of order"):
            self.store.apply_conf_change(7, 1, v2, lambda _: state)

    def test_a_member_has_one_data_directory(self) -> None:
        self.assertEqual(self.one(RegisterInstance(1, 9)), (DONE, 0))
        self.assertEqual(self.one(RegisterInstance(1, 9)), (DONE, 0))
        [other] = self.do(RegisterInstance(1, 8))
        self.assertEqual(other, Outcome(REFUSED, reason=Reason.OTHER_DIRECTORY))
        self.assertEqual(self.one(RegisterInstance(4, 8)), (NOT_FOUND, 0))
        self.reopen()
        self.assertEqual(self.store.members[1].instance_id, 9)

    def test_registering_does_not_promote_a_learner(self) -> None:
        self.change(LEARN, 2, "http://b:1")
        self.do(RegisterInstance(2, 9))
        expected = Member(2, "http://b:1", 9, learner=True)
        self.assertEqual(self.store.members[2], expected)
        self.reopen()
        self.assertEqual(self.store.members[2], expected)

    def test_what_is_recorded_of_a_member_changes_in_parts(self) -> None:
        self.change(LEARN, 2, "http://b:1")
        self.do(RegisterInstance(2, 9))
        before = self.store.members
        named = SetMember(2, name="two", client_urls=("http://b:2", "http://b:3"))
        self.assertEqual(self.one(named), (DONE, 0))
        self.assertEqual(self.one(SetMember(2, "http://c:1")), (DONE, 0))
        clients = ("http://b:2", "http://b:3")
        expected = Member(2, "http://c:1", 9, True, "two", clients)
        self.assertEqual(self.store.members[2], expected)
        self.assertIsNot(self.store.members, before, "the node does not notice")
        self.reopen()
        self.assertEqual(self.store.members, {1: FIRST, 2: expected})

    def test_invalid_peer_urls_are_refused(self) -> None:
        self.change(LEARN, 2, "http://b:1")
        before = dict(self.store.members)
        for command, reason, number in (
            (SetMember(3, "http://c:1"), Reason.NO_MEMBER, 0),
            (SetMember(3, name="three"), Reason.NO_MEMBER, 0),
            (SetMember(2, "nonsense"), Reason.BAD_URL, 0),
            (SetMember(2, "http://A:1/", "two"), Reason.URL_TAKEN, 1),
        ):
            [outcome] = self.do(command)
            self.assertEqual(outcome, Outcome(REFUSED, reason=reason, number=number))
        self.assertEqual(self.store.members, before)
        self.assertEqual(self.one(SetMember(2, "https://b:1")), (DONE, 0))


class MembershipOnRocksTests(OnRocks, MembershipTests):
    """On the engine of real members."""
