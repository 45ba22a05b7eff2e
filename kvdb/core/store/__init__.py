"""
The replicated state machine: applies committed commands, and serves records.  Begin
with `commands`, and then read `store`.

::

    commands, transaction    the commands of the log, and their outcomes
    store                    applies commands; store_reads serves records
    keyspace, history        the current records of keys, and the replaced ones
    transactor               applies transactions, and ends leases
    addition                 adds to the integer in a key
    revision_view            a view of the changes of one revision
    opening, errors          closes a store that fails to open; the errors of reads
    leases, alarms,          the other replicated state
    idempotency, store_state
    limits, releases         what a command may contain, and since which release
    restored_revisions       the revision at which a restored cluster continues
    pools                    how much of each limit on leases, views and so on is used
    rolling_hash             the hash with which members compare their states
    log_checksum             the lasting checksum of the applied entries
    layout                   the keys of the engine's records
    pair_kinds, pair_checks  every kind of record in the engine, and its checks
    access/                  users and roles
    applying/                prepares an entry, over any number of turns
    codecs/                  the bytes of commands and records
    engine/                  the storage engines: RocksDB, and one in memory
    membership/              the members, and the rules for changing them
    ranges/                  reading and counting ranges of keys
    snapshots/               the whole store as a stream, in kvdb's or etcd's format

Rule: applying an entry depends only on the entry and the state
(scripts/check_apply.py).
"""
