"""
A member's own side of `--rejoin`; `kvdb.core.node.members.replacements` is the
cluster's.

`starting` settles what becomes of the data directory before the node starts, and
`running` ends a process whose member has to be replaced.  Both describe the directory
with `directory`, and put their questions to the cluster with `asker`.  `copies` reports
the data that was moved aside.  With or without the option, `conflict` tells the cluster
of a directory that contradicts the leader.
"""
