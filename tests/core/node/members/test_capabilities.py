"""
Rolling upgrades: while a member runs an earlier release, nothing is proposed that it
does not know.  All nodes here run this release; `Cluster.versions` has what the others
know of each.
"""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvdb.common.key_range import ALL_KEYS
from kvdb.core.database import DatabaseError, NotCapable, Unavailable
from kvdb.core.node.members import capabilities, member_upkeep, membership
from kvdb.core.node.node import Node
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.commands import (
    Command,
    Delete,
    GrantLease,
    OutcomeStatus,
    Put,
    RenewLeases,
    SetAlarm,
    SetMember,
)
from kvdb.core.store.releases import MAX_VERSION, NEWEST
from kvdb.core.store.store_state import STORE_FORMAT
from kvdb.core.store.transaction import DeleteKeys, Transaction
from tests.core.node.cluster import Cluster, url

ADDED: list[Command] = [
    GrantLease(1, 60),
    Transaction(success=[DeleteKeys(ALL_KEYS)]),
    Put(b"k", b"v", lease=1),
    ChangeAccounts(AccountChange.ADD_USER, b"u"),
    SetAlarm(0, is_active=True),
    SetMember(1, name="one"),
]
"""Commands that release 0.1.0 does not know."""

HALF_WAY = {1: 6, 2: 6, 3: 3}
UPGRADED = {1: 6, 2: 6, 3: 6}


def serve(*nodes: Node) -> None:
    """These members serve clients, so they record where."""
    for node in nodes:
        node.set_client_url(f"http://client:{node.raft.node_id}")


class Upgrades(SynchronousTestCase):
    def setUp(self) -> None:
        # No format is newer than the oldest that members serve in.  So the past stands
        # in for the future: protocol 1 is the oldest, and the others are new.
        for module in (capabilities, member_upkeep, membership):
            self.patch(module, "MIN_VERSION", 1)
        self.patch(member_upkeep, "RECORDING_COMMANDS", (NEWEST, RenewLeases(())))

    def begin(self, versions: dict[int, int]) -> Cluster:
        cluster = Cluster(3, is_earlier=True)
        cluster.versions = versions
        cluster.leader()
        return cluster

    def refusal(self, cluster: Cluster, node: Node, command: Command) -> DatabaseError:
        """The error of `command`, which is not in any log."""
        cluster.run(0.5)  # members record data directories
        last = cluster.leader().raft.core.log.last_index()
        with self.assertRaises(DatabaseError) as caught:
            cluster.result(node.write(command))
        cluster.run(0.5)
        self.assertEqual(cluster.leader().raft.core.log.last_index(), last)
        error: DatabaseError = caught.exception
        return error

    def test_what_a_member_does_not_know_is_refused(self) -> None:
        cluster = self.begin(HALF_WAY)
        serve(cluster.node(1), cluster.node(2))
        cluster.run(2.0)
        for node in (cluster.node(1), cluster.node(2)):
            for command in ADDED:
                error = self.refusal(cluster, node, command)
                self.assertIsInstance(error, NotCapable)
                self.assertEqual(
                    str(error),
                    "not available until all members are upgraded: member 3 runs an"
                    " earlier release (peer protocol 3, this requires 4)",
                )
        self.assertEqual([m.name for m in cluster.node(1).members().values()], [""] * 3)
        [warning] = cluster.node(1).status().warnings
        self.assertIn("member 3 runs an earlier release", warning)
        self.assertNotIn("remove", warning)

    def test_what_all_members_know_is_not_refused(self) -> None:
        cluster = self.begin(HALF_WAY)
        node = cluster.node(1)
        cluster.put(node, b"k", b"1")
        self.assertIs(
            cluster.result(node.write(Delete(b"k"))).status, OutcomeStatus.DONE
        )
        cluster.result(node.add_member(4, url(4)))
        self.assertEqual(node.store.format_version, 1)

    def test_a_member_that_was_not_met_counts_as_earlier(self) -> None:
        cluster = self.begin({1: 4, 2: 4, 3: 0})
        error = self.refusal(cluster, cluster.node(1), ADDED[0])
        self.assertIn("member 3 has not been connected", str(error))

    def test_only_members_of_an_unknown_release_are_offered_for_removal(self) -> None:
        for spoken, is_offered in ((MAX_VERSION, True), (4, False)):
            cluster = self.begin({2: spoken, 3: 0})
            [warning] = cluster.node(1).status().warnings
            self.assertEqual("member remove" in warning, is_offered)

    def test_an_added_member_counts_as_earlier(self) -> None:
        cluster = self.begin(HALF_WAY)
        node = cluster.leader()
        cluster.result(node.add_member(4, url(4)))
        cluster.versions = UPGRADED
        error = self.refusal(cluster, node, ADDED[0])
        self.assertIn("member 4 has not been connected", str(error))

    def test_everything_is_available_once_all_are_upgraded(self) -> None:
        cluster = self.begin(HALF_WAY)
        cluster.versions = dict.fromkeys(UPGRADED, MAX_VERSION)
        for command in ADDED[:3]:
            cluster.result(cluster.node(2).write(command))
        cluster.run(0.5)
        self.assertEqual(
            [n.store.format_version for n in cluster.nodes()], [STORE_FORMAT] * 3
        )
        self.assertEqual(cluster.node(1).status().warnings, [])

    def test_a_member_that_is_down_blocks_nothing_that_it_is_known_to_have(
        self,
    ) -> None:
        """Members record that by themselves, and it outlasts restarts."""
        cluster = self.begin(UPGRADED)
        serve(*cluster.nodes())
        cluster.until(
            lambda: all(n.store.format_version == 4 for n in cluster.nodes()), 2.0
        )
        for machine in cluster.machines.values():
            machine.stop()
        cluster.versions = dict.fromkeys(UPGRADED, 0)
        node = cluster.machines[1].start()
        cluster.machines[2].start()
        cluster.leader()
        cluster.result(node.write(ADDED[0]))

    def test_a_joining_member_waits_until_it_knows_its_cluster(self) -> None:
        cluster = self.begin(UPGRADED)
        node = cluster.add(4).start()
        with self.assertRaisesRegex(Unavailable, "waits to join"):
            cluster.result(node.write(ADDED[0]))
