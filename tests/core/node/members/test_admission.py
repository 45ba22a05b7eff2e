"""What a founder concludes from the release of another founder."""

from kvdb.core.peer.handshake import Hello, Purpose


def greet(cluster, version):
    hello = Hello(cluster.node(2).identity, 1, Purpose.MESSAGES, max_version=version)
    return cluster.node(1).judge(hello)
