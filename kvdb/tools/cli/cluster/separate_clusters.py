"""
Finds out from their statuses whether endpoints belong to separate clusters.

Rule: only a contradiction separates two endpoints.  Members of one cluster may differ
in their terms, leaders and lists of members, and several endpoints may lead to the
same member.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvdb.client.model import Status
from kvdb.common.fingerprint import is_same_cluster


def clusters_among(statuses: Mapping[str, Status]) -> list[list[str]]:
    """Group endpoints by cluster, except for members that have not joined one yet."""
    clusters: list[list[str]] = []
    for endpoint, status in statuses.items():
        if not status.members:
            continue
        for cluster in clusters:
            if not any(_contradict(status, statuses[other]) for other in cluster):
                cluster.append(endpoint)
                break
        else:
            clusters.append([endpoint])
    return clusters


def separation_text(clusters: list[list[str]]) -> str:
    """Tell the user that the endpoints form these separate clusters."""
    listed = " and ".join(f"[{', '.join(cluster)}]" for cluster in clusters)
    return (
        f"the endpoints belong to {len(clusters)} separate clusters, which share no"
        f" keys or locks: {listed}; give clients the endpoints of only one"
    )


def _contradict(first: Status, second: Status) -> bool:
    """Whether two statuses cannot come from one cluster."""
    if first.cluster_id != second.cluster_id:
        return True
    if is_same_cluster(first.fingerprint, second.fingerprint) is False:
        return True
    # Copies of a data directory have equal fingerprints.  But a term has only one
    # leader, and a member advertises only one client URL.
    if first.leader is None or second.leader is None:
        return False
    if first.term == second.term and first.leader != second.leader:
        return True
    # Once all members were replaced, the fingerprint shares none with a new cluster's.
    # A member that lags so far behind in one cluster does not list its leader.
    ours, theirs = ({one.id for one in status.members} for status in (first, second))
    if first.leader in ours and second.leader in theirs and ours.isdisjoint(theirs):
        return True
    own_urls = {
        member.client_url
        for status in (first, second)
        for member in status.members
        if member.id == status.id and member.client_url
    }
    return first.id == second.id and len(own_urls) > 1
