"""
Reads etcd's snapshots and data directories, and creates members from them.  Begin with
`restore`.

::

    restore          creates members from etcd's data
    keys, accounts   copy its keys and its users
    files, wal, lag  check that its files are whole and current
"""
