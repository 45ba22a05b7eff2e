"""
Real members for the tests of applications.  See docs/guides/embedding.md.

::

    cluster, member  real members that a test can stop, kill and restart
    clients, logs    their clients, and the ends of their logs
    janitor          removes their directory, even after a kill

The pytest fixtures `kvdb_cluster` and `kvdb_member` provide these classes.  For members
in memory, which start faster but do not run Raft, see `kvdb.client.testing`.
"""

from kvdb.testing.cluster import Cluster
from kvdb.testing.member import Member

__all__ = ["Cluster", "Member"]
