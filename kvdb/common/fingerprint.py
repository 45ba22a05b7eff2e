"""
The fingerprint of a cluster, by which clients tell two clusters apart.

Clusters that were founded with the same options have the same cluster id.  Only their
instance ids, the random ids of the members' data directories, differ.  So a fingerprint
is the cluster id, followed by member ids with a digest of each one's instance id::

    00000000000000c1 1=5c0e19a7 2=b3f2406d

Rules:

* a cluster's fingerprint changes with its membership.  But a member id is never used
  again and keeps its instance id, so two fingerprints of one cluster never contradict
  each other, however far apart in time they are;
* a fingerprint does not reveal the instance ids, by which members trust each other.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from zlib import crc32

HEADER: Final = "x-kvdb-fingerprint"
"""The response header in which a listing or a watch has the cluster's fingerprint."""

NAMED_MEMBERS: Final = 7
"""The most members in a fingerprint, which keeps it short despite many replicas."""


def fingerprint_of(cluster_id: int, instances: Mapping[int, int]) -> str:
    """
    Return a cluster's fingerprint; empty for the cluster id 0 of a joining member.

    @param instances: the instance ids by member id; 0 for one that is not known yet.
    """
    if not cluster_id:
        return ""
    known = sorted(node for node in instances if instances[node])[:NAMED_MEMBERS]
    digests = (f" {node}={crc32(b'%d' % instances[node]):08x}" for node in known)
    return f"{cluster_id:016x}{''.join(digests)}"


def is_same_cluster(first: str, second: str) -> bool | None:
    """
    Whether two fingerprints are of one cluster.  The result is None if they cannot
    tell, because one is empty or they have no member in common.
    """
    if not (first and second):
        return None
    (first_id, ours), (second_id, theirs) = _parse(first), _parse(second)
    if first_id != second_id:
        return False
    shared = ours.keys() & theirs.keys()
    return all(ours[node] == theirs[node] for node in shared) if shared else None


def _parse(fingerprint: str) -> tuple[str, dict[str, str]]:
    cluster_id, *members = fingerprint.split(" ")
    return cluster_id, dict(member.partition("=")[::2] for member in members)
