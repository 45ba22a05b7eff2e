"""
Concurrent membership changes: the checks are done before a change is queued, and again
when it is proposed, as two changes together may do what each alone may not.
"""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.database import (
    DatabaseError,
    MembershipRefused,
    OutcomeUnknown,
    UnknownMember,
)
from kvdb.core.node.node import Node
from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.confchange import as_v2, decode_conf_change
from kvdb.core.raft.messages import EntryType
from kvdb.core.store.codecs.command_codec import MemberChange, decode_member_change
from kvdb.core.wal.moves import Move
from tests.core.node.cluster import Cluster, url


def changes_in_log(node: Node) -> list[MemberChange]:
    """The membership changes in a member's log."""
    log = node.log
    entries = log.entries(log.first_index(), log.last_index() + 1, 1 << 30)
    return [
        decode_member_change(as_v2(decode_conf_change(entry)).context)
        for entry in entries
        if entry.type is not EntryType.NORMAL
    ]


class Records(SynchronousTestCase):
    """What the replicated membership has of each member."""

    def serve(self, cluster: Cluster) -> None:
        """All members serve clients."""
        for node in cluster.nodes():
            node.set_client_url(f"http://client:{node.raft.node_id}")

    def recorded(self, node: Node) -> list[tuple[str, tuple[str, ...]]]:
        return [(m.name, m.client_urls) for m in node.members().values()]

    def test_members_record_their_names_and_where_they_serve(self) -> None:
        cluster = Cluster(3)
        cluster.node(2).upkeep.settings = NodeSettings(name="two")
        self.serve(cluster)
        names = ("member-1", "two", "member-3")
        expected = [(name, (f"http://client:{n}",)) for n, name in enumerate(names, 1)]
        for node in cluster.nodes():
            cluster.until(lambda n=node: self.recorded(n) == expected)  # type: ignore[misc]
        cluster.run(1.0)
        index = cluster.leader().store.applied_index
        cluster.run(1.0)
        self.assertEqual(cluster.leader().store.applied_index, index)

    def test_connections_follow_a_new_peer_url(self) -> None:
        cluster = Cluster(3)
        cluster.leader()
        cluster.result(cluster.node(1).update_member(2, "http://h:9"))
        for number in (1, 3):
            wire: Any = cluster.node(number).network
            cluster.until(lambda w=wire: w.urls[2] == "http://h:9")  # type: ignore[misc]
        moved = cluster.node(2)
        cluster.until(lambda: moved.members()[2].url == "http://h:9")
        [warning] = moved.status().warnings
        self.assertIn("is now http://h:9, but it listens at", warning)
        self.assertIn("restart it", warning)
        self.assertEqual(cluster.node(1).status().warnings, [])

    def test_moved_members_record_their_new_urls(self) -> None:
        cluster = Cluster(3)
        cluster.leader()
        cluster.run(2.0)
        for machine in cluster.machines.values():
            machine.stop()
        moves = {n: Move((url(n),), f"http://new:{n}") for n in cluster.first}
        forgotten: list[int] = []
        for number, machine in cluster.machines.items():
            machine.moves = dict(moves)
            machine.forget_moves = lambda n=number: forgotten.append(n)  # type: ignore[misc]
            node = machine.start()
            wire: Any = node.network
            others = {n: f"http://new:{n}" for n in cluster.first if n != number}
            self.assertEqual(wire.urls, others)
        expected = [move.new for move in moves.values()]
        for node in cluster.nodes():
            cluster.until(
                lambda n=node: [m.url for m in n.members().values()] == expected  # type: ignore[misc]
            )
        cluster.until(lambda: sorted(forgotten) == [1, 2, 3])
        # They do not affect later changes.
        cluster.result(cluster.node(1).update_member(2, url(2)))
        for node in cluster.nodes():
            cluster.until(lambda n=node: n.members()[2].url == url(2))  # type: ignore[misc]
        cluster.run(2.0)
        self.assertEqual(cluster.leader().members()[2].url, url(2))

    def moved(self, **settings: object) -> tuple[Cluster, list[int]]:
        """
        A cluster whose members were moved while stopped, of which 3 is still down, and
        the members that have forgotten the moves.
        """
        cluster = Cluster(3, **settings)
        cluster.leader()
        cluster.run(2.0)
        moves = {n: Move((url(n),), f"http://new:{n}") for n in cluster.first}
        forgotten: list[int] = []
        for number, machine in cluster.machines.items():
            machine.stop()
            machine.moves = dict(moves)
            machine.forget_moves = lambda n=number: forgotten.append(n)  # type: ignore[misc]
        for number in (1, 2):
            cluster.machines[number].start()
        cluster.until(lambda: sorted(forgotten) == [1, 2])
        return cluster, forgotten

    def urls_by_late_leader(self, cluster: Cluster, forgotten: list[int]) -> list[str]:
        """The recorded URLs once member 3 has started, and leads."""
        late = cluster.machines[3].start()
        cluster.until(lambda: 3 in forgotten)
        cluster.result(cluster.leader().transfer_leadership(3))
        cluster.run(2.0)
        urls = [member.url for member in cluster.node(1).members().values()]
        wire: Any = late.network
        self.assertEqual(wire.urls, {1: urls[0], 2: urls[1]})
        return urls

    def test_a_member_that_was_moved_back_stays_there(self) -> None:
        """Also if another one, which was down, only knows of the first move."""
        for writes, snapshots in ((0, 0), (60, 1)):
            cluster, forgotten = self.moved(snapshot_count=5)
            cluster.result(cluster.node(1).update_member(2, url(2)))
            for number in range(writes):
                cluster.put(cluster.node(1), b"/k", b"%d" % number)
            cluster.run(1.0)  # until the log is cut
            urls = self.urls_by_late_leader(cluster, forgotten)
            self.assertEqual(urls, ["http://new:1", url(2), "http://new:3"])
            self.assertEqual(cluster.snapshots, snapshots)

    def test_a_snapshot_does_not_end_a_move_that_nobody_has_recorded(self) -> None:
        """Only the directory of member 3 knows where it is."""
        cluster = Cluster(3, snapshot_count=5)
        cluster.leader()
        cluster.run(2.0)
        machine = cluster.machines[3]
        machine.stop()
        for number in range(60):
            cluster.put(cluster.leader(), b"/k", b"%d" % number)
        cluster.run(1.0)  # until the log is cut
        machine.moves = {3: Move((url(3),), "http://new:3")}
        machine.start()
        cluster.until(lambda: cluster.node(1).members()[3].url == "http://new:3")
        self.assertEqual(cluster.snapshots, 1)

    def test_invalid_peer_urls(self) -> None:
        cluster = Cluster(2)
        leader = cluster.leader()
        for member, new, error, why in (
            (2, "nonsense", MembershipRefused, "needs a peer URL"),
            (2, url(1), MembershipRefused, "is the URL of member 1"),
            (3, url(3), UnknownMember, "not in the cluster"),
        ):
            with self.assertRaisesRegex(error, why):
                cluster.result(leader.update_member(member, new))

    def test_promoted_learners_are_known_to_all(self) -> None:
        cluster = Cluster(2)
        node_id = cluster.leader().next_member_id()
        self.assertEqual(node_id, 3)
        cluster.result(cluster.leader().add_member(node_id, url(node_id)))
        for node in cluster.nodes():
            self.assertFalse(node.was_promoted(3))
        cluster.add(3).start()
        for node in cluster.nodes()[:2]:
            cluster.until(lambda n=node: n.was_promoted(3))  # type: ignore[misc]
            self.assertFalse(node.was_promoted(1))
        cluster.result(cluster.leader().remove_member(3))
        self.assertFalse(cluster.leader().was_promoted(3))
        self.assertEqual(cluster.leader().next_member_id(), 4)


class ConcurrentChanges(SynchronousTestCase):
    """Clusters of four or five members, some of which are down."""

    def begin(self, size: int, *down: int) -> Cluster:
        cluster = Cluster(size)
        leader = cluster.leader()
        if leader.raft.node_id in down:
            to = next(n for n in cluster.first if n not in down)
            cluster.result(leader.transfer_leadership(to))
        cluster.run(2.0)  # all data directories are registered
        cluster.settle()
        for node in down:
            cluster.machines[node].stop()
        cluster.run(1.0)
        return cluster

    def outcomes(self, cluster: Cluster, *asked: Deferred[Any]) -> list[Any]:
        """None for each success, otherwise the error."""
        results: list[Any] = []
        for one in asked:
            one.addBoth(results.append)
        cluster.until(lambda: len(results) == len(asked), 60)
        return [r.value if isinstance(r, Failure) else None for r in results]

    def check(self, cluster: Cluster, outcomes: list[Any], done: int) -> None:
        """
        `done` changes succeeded, and the others were refused, or were requested from a
        member that was removed before it got the result; and the cluster continues.
        """
        self.assertEqual(outcomes.count(None), done, outcomes)
        for error in outcomes:
            if error is not None:
                self.assertIsInstance(error, (MembershipRefused, OutcomeUnknown))
        leader = cluster.leader()
        cluster.put(leader, b"k", b"v")
        stayed = leader.store.members
        index = leader.store.applied_index
        for node in cluster.nodes():
            if node.raft.node_id in stayed:
                store = node.store
                cluster.until(lambda s=store: s.applied_index >= index)  # type: ignore[misc]
                self.assertEqual(store.members.keys(), stayed.keys())

    def others(self, cluster: Cluster) -> list[int]:
        """The followers."""
        leader = cluster.leader()
        return [n.raft.node_id for n in cluster.nodes() if n is not leader]

    def test_two_removals_through_one_member(self) -> None:
        cluster = self.begin(4, 4)
        leader = cluster.leader()
        asked = [leader.remove_member(node) for node in self.others(cluster)]
        outcomes = self.outcomes(cluster, *asked)
        self.check(cluster, outcomes, done=1)
        refused = next(error for error in outcomes if error is not None)
        self.assertIn("can be reached", str(refused))
        self.assertIn("retry", refused.hint)

    def test_two_removals_through_two_members(self) -> None:
        cluster = self.begin(4, 4)
        one, two = self.others(cluster)
        asked = [
            cluster.node(one).remove_member(two),
            cluster.node(two).remove_member(one),
        ]
        self.check(cluster, self.outcomes(cluster, *asked), done=1)

    def test_the_second_removal_is_checked_when_applied(self) -> None:
        # The leader has both before either is applied anywhere.
        cluster = self.begin(4, 4)
        leader = cluster.leader()
        one, two = self.others(cluster)
        asked = [cluster.node(n).remove_member(n) for n in (one, two)]
        self.check(cluster, self.outcomes(cluster, *asked), done=1)
        removals = [c for c in changes_in_log(leader) if c.member_id in (one, two)]
        self.assertEqual(len(removals), 2, "the second never was in the log")
        for removal in removals:
            assert removal.judged is not None
            self.assertEqual(removal.judged.reached, (1, 2, 3))

    def test_three_removals(self) -> None:
        cluster = self.begin(5, 5)
        leader = cluster.leader()
        asked = [leader.remove_member(node) for node in self.others(cluster)]
        # Of four reachable members two can be removed: two of three remain.
        self.check(cluster, self.outcomes(cluster, *asked), done=2)

    def test_removal_of_the_leader_and_another(self) -> None:
        for first in ("leader", "other"):
            cluster = self.begin(4, 4)
            leader = cluster.leader()
            other = self.others(cluster)[0]
            nodes = [leader.raft.node_id, other]
            if first == "other":
                nodes.reverse()
            asked = [leader.remove_member(node) for node in nodes]
            self.check(cluster, self.outcomes(cluster, *asked), done=1)

    def test_removals_during_a_leadership_transfer(self) -> None:
        cluster = self.begin(4, 4)
        leader = cluster.leader()
        one, two = self.others(cluster)

        def remove(via: int, gone: int) -> Deferred[None]:
            node = cluster.node(via)
            return node.read_barrier().addCallback(lambda _: node.remove_member(gone))

        asked: list[Deferred[Any]] = [
            remove(one, two),
            leader.transfer_leadership(one),
            remove(two, leader.raft.node_id),
        ]
        outcomes = self.outcomes(cluster, *asked)
        del outcomes[1]
        self.check(cluster, outcomes, done=1)

    def test_sequential_removals(self) -> None:
        cluster = self.begin(5)
        leader = cluster.leader()
        asked = [
            cluster.node(node).remove_member(node) for node in self.others(cluster)[:2]
        ]
        self.check(cluster, self.outcomes(cluster, *asked), done=2)
        self.assertEqual(len(leader.store.conf_state.voters), 3)

    def test_removal_of_one_member_through_all_members(self) -> None:
        for token, done in ((b"", 1), (b"a key", 3)):
            cluster = self.begin(4)
            gone = self.others(cluster)[0]
            asked = [
                node.remove_member(gone, token)
                for node in cluster.nodes()
                if node.raft.node_id != gone
            ]
            outcomes = self.outcomes(cluster, *asked)
            self.check(cluster, outcomes, done=done)
            for error in outcomes:
                if error is not None:
                    self.assertIsInstance(error, UnknownMember)

    def test_add_and_remove(self) -> None:
        cluster = self.begin(4, 4)
        leader = cluster.leader()
        gone = self.others(cluster)[0]
        cluster.add(5).start()
        asked = [leader.add_member(5, url(5)), leader.remove_member(gone)]
        self.check(cluster, self.outcomes(cluster, *asked), done=2)
        store = leader.store
        cluster.until(lambda: 5 in store.conf_state.voters)
        cluster.put(cluster.leader(), b"k", b"v")

    def test_two_members_with_the_same_url(self) -> None:
        cluster = self.begin(3)
        asked = [node.add_member(9, url(9)) for node in cluster.nodes()]
        asked += [node.add_member(8, url(9)) for node in cluster.nodes()]
        self.check(cluster, self.outcomes(cluster, *asked), done=1)

    def test_reachability_is_checked_when_the_change_is_proposed(
        self,
    ) -> None:
        cluster = self.begin(5, 5)
        node = cluster.leader()
        others = self.others(cluster)
        offer = type(node.pump.proposals).offer
        # Queued while proposals are not accepted; then two more members are lost.
        proposals = node.pump.proposals
        self.patch(type(proposals), "offer", lambda *args: None)
        asked = node.remove_member(others[0])
        cluster.until(lambda: len(proposals) > 0)
        cluster.machines[others[1]].stop()
        self.patch(type(proposals), "offer", offer)
        [error] = self.outcomes(cluster, asked)
        self.assertIsInstance(error, MembershipRefused)
        self.assertEqual(
            [c.member_id for c in changes_in_log(node) if c.member_id == others[0]], []
        )
        self.assertEqual(len(proposals), 0)
        self.assertEqual(proposals.queues.queued_bytes, 0)
        cluster.put(node, b"k", b"v")

    def test_a_learner_that_fell_behind_is_not_promoted(self) -> None:
        cluster = self.begin(3)
        node = cluster.leader()
        error: list[DatabaseError] = []
        cluster.result(node.add_member(4, url(4)))
        try:
            node.upkeep.check_promotion(4)
        except DatabaseError as raised:
            error.append(raised)
        self.assertEqual(len(error), 1, "a learner that never was there")
        self.assertEqual(node.store.conf_state.learners, (4,))
