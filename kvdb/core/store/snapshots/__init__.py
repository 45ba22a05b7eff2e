"""
The whole store as a stream of chunks, in kvdb's own format or in etcd's.

::

    snapshot, progress  kvdb's stream of chunks, and the words for its progress
    backup_view         leaves the history out of a backup
    etcd_snapshot       etcd's format, with etcd_accounts and name_sorter
"""
