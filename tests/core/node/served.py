"""The APIs of one node of a `Cluster`, as clients and monitoring see them."""

import base64
import json
from types import SimpleNamespace

from kvdb.api.etcd.calls import Caller
from kvdb.api.etcd.messages import HealthCheckRequest, HealthCheckResponse
from kvdb.api.etcd.services.health import Health
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.server.metrics.exposition import Metrics
from tests.support.local_database import Conversation

NO_PEERS = SimpleNamespace(
    status=dict, transfers=SimpleNamespace(sending=(), receiving=None)
)

KEY = base64.b64encode(b"/k").decode()


def exchange_reports(cluster):
    """Let each member hear the others' reports, as connections do once a second."""
    for sender in cluster.nodes():
        for node in cluster.nodes():
            pair = sender.raft.node_id, node.raft.node_id
            if node is not sender and pair not in cluster.cut:
                node.report_received(sender.raft.node_id, sender.report())


def run_with_reports(cluster, seconds):
    """Advance the time, with reports."""
    for _ in range(round(seconds / 0.5)):
        exchange_reports(cluster)
        cluster.run(0.5)


class Served:
    """An HTTP server on a node; requests advance the cluster's time as needed."""

    def __init__(self, cluster, node, guard=None):
        self.cluster, self.node = cluster, node
        metrics = Metrics(node, NO_PEERS, tuple, False, None)
        self.site = make_site(
            node,
            cluster.clock,
            RestSettings(has_probes=True),
            metrics.exposition,
            guard,
        )
        metrics.add_site(self.site)

    def begin(self, method, target, body=b"", headers=""):
        """Send a request; return its connection once the response has begun."""
        talk = Conversation(self.site)
        head = f"{method} {target} HTTP/1.1\r\nHost: node\r\n{headers}"
        talk.say(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        self.cluster.until(lambda: bool(talk.transport.value()))
        return talk

    def status(self, method, target, body=b"", headers=""):
        """The status of a response, which may be a stream."""
        talk = self.begin(method, target, body, headers)
        found = int(talk.transport.value().split()[1])
        talk.hang_up()
        return found

    def text(self, method, target, body=b""):
        """The body of a response."""
        talk = self.begin(method, target, body)
        [reply] = talk.replies()
        talk.hang_up()
        return reply.body.decode()

    def json(self, target):
        """The body of a response to a GET, decoded."""
        return json.loads(self.text("GET", target))

    def call(self, path, **fields):
        """The status of a call of etcd's API; 503 also if its stream has an error."""
        talk = self.begin("POST", f"/v3/{path}", json.dumps(fields).encode())
        self.cluster.until(lambda: b"}" in talk.transport.value())
        response = talk.transport.value()
        talk.hang_up()
        return 503 if b"Unavailable" in response else int(response.split()[1])

    def is_serving(self):
        """What the health service of gRPC says."""
        health = Health(self.node, self.cluster.clock)
        found = health.check(HealthCheckRequest(), Caller({}))
        return found.status == HealthCheckResponse.SERVING

    def stale_reads(self):
        """The statuses of every kind of read that needs no leader."""
        read = {"key": KEY, "serializable": True}
        return {
            "fast path": self.status("GET", "/k?consistency=stale"),
            "key": self.status("GET", "/_/key/%2Fk?consistency=stale"),
            "list": self.status("GET", "/_/kv?consistency=stale"),
            "history": self.status("GET", "/_/history?key=/k&consistency=stale"),
            "Range": self.call("kv/range", **read),
            "Txn": self.call("kv/txn", success=[{"request_range": read}]),
            "Hash": self.call("maintenance/hash"),
            "HashKV": self.call("maintenance/hashkv"),
            "MemberList": self.call("cluster/member/list"),
        }

    def backups(self):
        """The statuses of both kinds of backup that need no leader."""
        return {
            "backup": self.status("GET", "/_/snapshot?consistency=stale"),
            "Snapshot": self.call("maintenance/snapshot"),
        }
