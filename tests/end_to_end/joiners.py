"""Prepares the process of a member that joins a running cluster."""

from tests.support.processes import Process, free_ports


def prepare(cluster, number, listed, *more, url=None, scheme="http"):
    """Prepare a process with the data directory `number`, which is not its id."""
    peer_port, port = free_ports(2)
    url = url or f"{scheme}://127.0.0.1:{peer_port}"
    options = ["--peer-url", url, "--cluster", ",".join(listed or [url])]
    options += ["--port", str(port), "--data-dir", str(number), *more]
    node = cluster.nodes[number] = Process(
        number, port, url, cluster.directory, options
    )
    return node
