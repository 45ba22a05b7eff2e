"""
What the options `--id`, `--peer-url` and `--cluster` say about the member itself.

With `--peer-url` and without `--id`, a member's id is the one in its data directory.  A
new member finds its id in `--cluster`, or with `--join` learns it from the cluster
(`kvdb.server.join_service`).
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from kvdb.core.store.membership.peer_urls import read_url, url_problem
from kvdb.server.config.settings import Settings


def parse_peer_url_option(text: str) -> str:
    """
    Parse `--peer-url`.

    @raise ValueError: the text is not a peer URL.
    """
    if problem := url_problem(text):
        raise ValueError(problem)
    return text.rstrip("/")


def listed_id(cluster: Mapping[int, str], url: str) -> int | None:
    """Return the id that `cluster` has for the host and port of `url`, or None."""
    place = read_url(url)[1:]
    return next((n for n, one in cluster.items() if read_url(one)[1:] == place), None)


def options_problem(
    node_id: int | None, url: str | None, cluster: Mapping[int, str], *, join: bool
) -> str | None:
    """
    Return an error message if `--id`, `--peer-url` and `--cluster` contradict each
    other, and otherwise None.

    @param node_id: None if the member is to find its id by `url`.
    """
    if url is not None:
        listed = listed_id(cluster, url)
        if listed is not None and read_url(cluster[listed]) != read_url(url):
            return f"--peer-url: {url} is {cluster[listed]} in --cluster"
        if node_id is None or join or listed == node_id:
            return None
        if node_id in cluster:
            return f"--peer-url: member {node_id} is at {cluster[node_id]} in --cluster"
    if node_id not in cluster:
        known = ", ".join(str(node) for node in cluster)
        return f"--id: {node_id} is not in --cluster, which has {known}"
    return None


def why_no_id(settings: Settings) -> str | None:
    """
    Return an error message if a member without data could not find its id with
    `settings`, and otherwise None.
    """
    url = settings.peer_url
    if settings.node_id or settings.join or listed_id(settings.cluster, url):
        return None
    return (
        f"--peer-url: {url} is not in --cluster, and {settings.data_dir} has no data:"
        " check that its volume is mounted.  Otherwise add the URL there to create a"
        " new cluster, or use --join to join a running one"
    )


def default_data_dir(url: str, cluster: Mapping[int, str], *, join: bool) -> str:
    """
    Return the default data directory of a member that is started without `--id`.

    An initial member of a cluster has the same one as with `--id`.  That of a joining
    member is named after its peer URL, and stays in use if `--join` is omitted later.
    """
    _, host, port = read_url(url)
    by_url = f"data/kvdb-{host.replace(':', '_')}-{port}"
    node_id = listed_id(cluster, url)
    if join or node_id is None or os.path.isdir(by_url):
        return by_url
    return f"data/kvdb-{node_id}"
