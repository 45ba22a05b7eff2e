"""
The comparison of `--cluster` with the membership in a member's data.

`--cluster` only takes effect when a member starts without data.  An operator who edits
it later gets a warning that says how the option differs, and what to do instead.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kvdb.core.store.membership.peer_urls import read_url


def cluster_warnings(
    cluster: Mapping[int, str], members: Mapping[int, str]
) -> Iterator[str]:
    """
    Yield a warning if `--cluster` differs from the membership in the member's data.

    @param cluster: the peer URLs in `--cluster`, by member id.
    @param members: the peer URLs in the data, by member id; empty without data.
    """
    differences = list(_differences(cluster, members)) if members else []
    if differences:
        yield (
            "--cluster is ignored, since there is data, and differs from it:"
            f" {'; '.join(differences)}.  Correct the option; to change the URL of a"
            " member, see kvdbctl member update, and for all of them kvdbctl readdress."
            "  A new cluster requires an empty --data-dir"
        )


def other_members(cluster: Mapping[int, str], *own_urls: str) -> dict[int, str]:
    """Return the entries of `--cluster` that have none of a member's own peer URLs."""
    own = [read_url(url) for url in own_urls]
    return {node: url for node, url in cluster.items() if read_url(url) not in own}


def peer_url_warnings(configured: str, stored: str) -> Iterator[str]:
    """Yield a warning if `--peer-url` differs from the member's URL in its data."""
    if read_url(configured) != read_url(stored):
        yield (
            f"--peer-url {configured} is ignored, since there is data, in which this"
            f" member is at {stored}.  Correct the option; to change the URL of a"
            " member, see kvdbctl member update, and for all of them kvdbctl readdress"
        )


def _differences(
    cluster: Mapping[int, str], members: Mapping[int, str]
) -> Iterator[str]:
    for member_id in sorted({*cluster, *members}):
        configured, stored = cluster.get(member_id), members.get(member_id)
        if stored is None:
            yield f"member {member_id} is not in the cluster"
        elif configured is None:
            yield f"member {member_id}, {stored}, is missing"
        elif read_url(configured) != read_url(stored):
            yield f"member {member_id} is at {stored}, not at {configured}"
