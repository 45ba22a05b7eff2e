"""Log messages of a member that knows no leader."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.logger import (
    ILogObserver,
    LogEvent,
    LogLevel,
    formatEvent,
    globalLogPublisher,
)
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import provider

from kvdb.core.database import Unavailable
from kvdb.core.node.health.no_leader_log import PATIENCE, REPEAT_SECONDS
from tests.core.node.cluster import Cluster


class LeaderlessTests(SynchronousTestCase):
    """See kvdb.core.node.health.no_leader_log."""

    def setUp(self) -> None:
        self.cluster = Cluster(3)
        self.cluster.settle()
        self.lines: list[str] = []

        @provider(ILogObserver)
        def observe(event: LogEvent) -> None:
            if event["log_level"] >= LogLevel.info:
                self.lines.append(formatEvent(event))

        globalLogPublisher.addObserver(observe)
        self.addCleanup(globalLogPublisher.removeObserver, observe)

    def said(self) -> list[str]:
        """The messages logged since the last call, except debug messages."""
        said, self.lines[:] = self.lines.copy(), []
        return said

    def test_the_log_names_missing_members_once(self) -> None:
        self.cluster.machines[2].stop()
        self.cluster.machines[3].stop()
        timeout = self.cluster.settings.election_timeout
        self.cluster.run((PATIENCE + 3) * timeout)
        said = self.said()
        self.assertTrue(
            any(
                line.startswith("member 1 is pre-candidate, no leader") for line in said
            ),
            said,
        )
        [line] = [line for line in said if "no leader is known" in line]
        self.assertIn(
            "2 of the voters 1, 2, 3 must run and reach each other; member 1 reaches"
            " none of the others",
            line,
        )
        self.cluster.run(REPEAT_SECONDS)
        [line] = self.said()
        self.assertIn("no leader is known for 6", line)
        self.cluster.machines[2].start()
        self.cluster.leader()
        self.cluster.run(1)
        said = self.said()
        self.assertTrue(any("a leader is known again" in line for line in said), said)
        # From then on elections are logged in full.
        self.cluster.node(self.cluster.leader().raft.node_id % 2 + 1).raft.campaign()
        self.cluster.run(1)
        self.assertTrue(any("pre-candidate" in line for line in self.said()))

    def test_a_member_with_a_closed_peer_port_says_so(self) -> None:
        node = self.cluster.node(1)
        self.cluster.cut |= {(2, 1), (3, 1)}
        self.cluster.until(lambda: node.raft.leader == 0)
        self.assertEqual(node.status().warnings, [])
        self.cluster.run((PATIENCE + 1) * self.cluster.settings.election_timeout)
        [line] = [line for line in self.said() if "no leader is known" in line]
        self.assertNotIn("reaches", line)
        [warning] = node.status().warnings
        self.assertIn("nobody has connected to member 1", warning)
        self.assertIn(node.identity.url, warning)
        self.assertIn(warning, line)
        self.cluster.cut.clear()
        self.cluster.until(lambda: node.raft.leader != 0)
        self.assertEqual(node.status().warnings, [])

    def test_a_short_election_is_not_logged(self) -> None:
        leader = self.cluster.leader().raft.node_id
        self.cluster.machines[leader].stop()
        self.cluster.leader()
        self.cluster.run(1)
        self.assertEqual([x for x in self.said() if "no leader is known" in x], [])

    def test_reads_without_a_leader_are_not_logged(self) -> None:
        self.cluster.machines[2].stop()
        self.cluster.machines[3].stop()
        node = self.cluster.node(1)
        timeout = self.cluster.settings.election_timeout
        self.cluster.until(lambda: node.raft.leader == 0)
        self.said()
        barrier = node.read_barrier()
        self.cluster.run((PATIENCE + 1) * timeout)
        self.assertEqual([line for line in self.said() if "index reading" in line], [])
        self.cluster.machines[2].start()
        self.cluster.result(barrier)

    def test_a_joining_member_logs_that_it_waits(self) -> None:
        node = self.cluster.add(4).start()
        timeout = self.cluster.settings.election_timeout
        self.cluster.run((PATIENCE + 1) * timeout)
        [line] = [line for line in self.said() if "waits to join" in line]
        url = node.identity.url
        self.assertIn(f"POST /4 with the body {url} to any member", line)
        self.assertIn("waits to join", node.status().warnings[0])
        failed = self.failureResultOf(self.fails(node.read_barrier()), Unavailable)
        self.assertIn("waits to join", str(failed.value))
        self.cluster.result(self.cluster.leader().add_member(4, url))
        self.cluster.until(lambda: bool(node.store.members))
        self.assertEqual([w for w in node.status().warnings if "join" in w], [])

    def fails(self, deferred: Deferred[None]) -> Deferred[None]:
        """Fail `deferred` by its timeout."""
        self.cluster.run(self.cluster.settings.request_timeout + 1)
        return deferred
