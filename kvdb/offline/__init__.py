"""
Tools for backups, and for the data directories of stopped members.

::

    files          file systems: synchronous, and read-only
    directory      opens the data directory of a stopped member; creates new ones
    committed      applies the committed entries of a log to a read-only store
    archive        reads and verifies backups
    restore        creates the members of a new cluster from a backup
    replay         rebuilds a store from the objects of a continuous backup
    point_in_time  finds the state of a continuous backup at a revision or a time
    continuous_*   restore and verify a continuous backup
    backup_store   opens any backup as a temporary store
    recover        creates a new cluster from the data of one member
    readdress      gives the members of a stopped cluster new addresses
    fsck           checks a data directory, with check_log, check_store and findings
    dump           lists the contents of a data directory
    disk           measures whether a disk is fast enough

Rules:

* nothing here needs a reactor or a running cluster;
* log and store of a member are never changed;
* a new directory gets its final name only when it is complete and durable;
* keys are shown only on request, and values never.
"""
