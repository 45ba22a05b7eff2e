"""
The services of etcd's API, except transactions (`kvdb.api.etcd.transactions`).

::

    kv, range_stream      reads and writes of keys
    watch, leases         watches and leases
    locks, elections      locks and elections, both built on `queue`
    auth                  users, roles and tokens
    cluster, maintenance  members; status, alarms, checksums and snapshots
    health                gRPC's health checks
"""
