"""
Clients of etcd, and etcd's own tests, run against kvdb: `make etcd-judges`.

`catalogue` lists them, and `verdicts` decides whether one has passed.
"""
