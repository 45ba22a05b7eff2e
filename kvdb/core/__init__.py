"""
Orders writes, makes them durable, applies them and backs them up.  Begin with
`database`, which is how the APIs use a member.

::

    node                     the data flow between Raft, the log, the store and the
                             peers
    database                 the interface that the node offers
    backup, health, peer     backups; a member's conditions; connections between members
    store                    the replicated state machine
    wal                      the Raft log on disk
    access, bolt, raft, tls  authentication; etcd's files; consensus without I/O; TLS
    telemetry, threads       counters; threads that the system may refuse

The rows are layers: each imports only from those below it, which `make lint` checks.
"""
