"""
Reads, compares and writes many keys, for `kvdbctl import`, `export` and `rollback`.
Begin with `key_source`, and then read `key_differences`.

::

    key_source        the interface of every source: pages of keys, in order
    import_sources    opens the source that a path or URL names
    file_source       sources in text files and directories
    formats/          the readers of those files, and the writer of an export
    backup_source     a backup of kvdb as a source
    etcd_file         a snapshot of etcd as a source
    etcd_source       a running etcd as a source
    sorted_keys       sorts more keys than fit in memory
    key_differences   compares a source with the keys of a cluster
    import_target     reads and writes the keys of the cluster
    rollback_plan     decides what a rollback does with each key
    rollback_writer   writes the plan of a rollback
    gateway_calls     requests to etcd's JSON gateway
    history_calls     requests for the history of keys
"""
