"""Whole members in virtual time, with continuous backup."""

from attrs import evolve

from kvdb.core.peer.report import decode_report, encode_report
from tests.core.node.cluster import Cluster

URL = "s3://bucket/kvdb"
INTERVAL = 1.0


class Reporting(Cluster):
    """A cluster with continuous backup, whose members exchange reports."""

    def __init__(self, size, storage, **settings):
        self.storage = storage
        settings = {"backup_url": URL, "backup_interval": INTERVAL, **settings}
        super().__init__(size, backup_destination=self.storage, **settings)
        self._exchange_reports()

    def _exchange_reports(self):
        for sender in self.nodes():
            report = decode_report(encode_report(sender.report()))
            for node in self.nodes():
                if node is not sender:
                    node.report_received(sender.raft.node_id, report)
        self.clock.callLater(0.5, self._exchange_reports)

    def wait(self, seconds):
        """Advance the time in long steps."""
        for _ in range(round(seconds / 0.02)):
            self.clock.advance(0.02)

    def write(self, count, size=1):
        leader = self.leader()
        for number in range(count):
            self.put(leader, b"k%d" % number, b"v" * size)

    def restart(self, node_id, storage, **settings):
        machine = self.machines[node_id]
        machine.stop()
        machine.settings = evolve(self.settings, **settings)
        machine.backup_destination = storage
        return machine.start()

    def lead(self, node_id):
        self.settle()
        self.result(self.leader().transfer_leadership(node_id))
        return self.leader()


def warns(node, text):
    return any(text in warning for warning in node.status().warnings)
