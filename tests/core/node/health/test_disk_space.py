"""The alarm before a disk is full."""

from __future__ import annotations

from twisted.logger import ILogObserver, LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import provider

from kvdb.core.node.storage.disk_health import SPACE_POLL_SECONDS
from tests.core.node.cluster import Cluster


class LittleSpace(SynchronousTestCase):
    def test_alarm_before_the_disk_is_full(self) -> None:
        lines: list[str] = []

        @provider(ILogObserver)
        def observe(event: LogEvent) -> None:
            lines.append(formatEvent(event))

        globalLogPublisher.addObserver(observe)
        self.addCleanup(globalLogPublisher.removeObserver, observe)
        cluster = Cluster(1, low_space_bytes=100 << 20)
        node = cluster.leader()
        disk = cluster.machines[1].disk

        def said() -> list[str]:
            cluster.run(2 * SPACE_POLL_SECONDS)
            found = [line for line in lines if "space" in line or "MiB" in line]
            lines.clear()
            return found

        disk.space = 200 << 20
        self.assertEqual((list(node.status().alarms), said()), ([], []))
        disk.space = 50 << 20
        cluster.run(node.settings.tick)
        [alarm] = node.status().alarms
        self.assertEqual(
            alarm,
            "50 MiB are left on the disk under /data, of 1024: free some space before"
            " writes are refused (--low-space 100)",
        )
        self.assertEqual(said(), [alarm])
        disk.space = 200 << 20
        self.assertEqual(said(), ["there is enough space on the disk again"])
        self.assertEqual(list(node.status().alarms), [])

    def test_no_alarm_without_a_limit(self) -> None:
        cluster = Cluster(1, low_space_bytes=0)
        node = cluster.leader()
        cluster.machines[1].disk.space = 1 << 20
        node.disk.check()
        self.assertEqual(list(node.status().alarms), [])

    def test_an_alarm_remains_while_the_disk_becomes_full(self) -> None:
        cluster = Cluster(1, low_space_bytes=100 << 20)
        node = cluster.leader()
        cluster.machines[1].disk.space = 1 << 10
        node.disk.check()  # as a write does, before the next tick
        self.assertIsNotNone(node.pump.writer.full or node.disk.full)
        [alarm] = node.status().alarms
        self.assertIn("left on the disk", alarm)
        cluster.run(1)
        [alarm] = node.status().alarms
        self.assertIn("no space on the disk", alarm)
