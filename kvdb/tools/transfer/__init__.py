"""
Reads, compares and writes many keys, for `kvdbctl import`, `export` and `rollback`.
Begin with `key_source`, and then read `importer`.

::

    importer          makes the cluster's keys match those of a source
    exporter          writes the keys of a source as JSON Lines
    rollback_plan     decides what a rollback does with each key
    writer            writes many keys, under rules for leases and conflicts

    key_source        the interface of every source: pages of keys, in order
    import_sources    opens the source that a path or URL names
    file_source       validates a file's keys before the first is written
    formats/          a reader for each format of text files and directories
    backup_source     a backup of kvdb, or the files of etcd, as a source
    backup_target     checks a backup against the cluster that receives its keys
    member_source     the data directory of a stopped member as a source
    etcd_source       a running etcd as a source

    key_differences   compares a source with the keys of a cluster
    import_target     reads those keys, and tries the cluster's limits
    overlap           a request that is in flight while the transfer works
    sorted_keys       sorts more keys than fit in memory
    gateway_calls     long values and leases, through etcd's API of the cluster
    caller            what this package needs from the program that uses it

Rule: this package prints nothing and parses no arguments; `kvdb.tools.cli.keys` does
both.
"""
