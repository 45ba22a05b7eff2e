"""
Faults that etcd has fixed, tried on kvdb, which follows its design and its API.

Each test's docstring names the fault, with its issue in etcd-io/etcd or etcd-io/raft.
Where an ordinary test covers the case, that test names it: search for "Fault in etcd".
The case `older_snapshot_is_enough.txt` in tests/core/raft covers raft #110.  When etcd
publishes a correctness fix, name it in the test of exactly that case, or write one
here.

The faults come from etcd's changelogs (3.5.0 up to 3.5.33, 3.6.17 and 3.7.4), those of
its raft library (3.6 and 3.8), and the findings of its robustness tests up to June
2025.  Most are described from those entries, and not from their patches.

Not covered: fixes to etcd's clients, proxy, v2 store, metrics and logging, its resource
limits and its data races.  Nor are its faults in defragmentation, JWTs and revocation
lists, since kvdb has none of those mechanisms.
"""
