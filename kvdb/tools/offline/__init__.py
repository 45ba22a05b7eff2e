"""
Tools for backups, and for the data directories of stopped members.  Begin with
`directory`, and then read `restore`.

::

    directory      opens the data directory of a stopped member; creates new ones
    files          file systems: synchronous, and read-only
    committed      applies the committed entries of a log to a read-only store
    remains        opens all that can be read of a member, even of a damaged one
    damaged_store  a store with bad blocks, and the entries that can be applied to it
    whole_log      rebuilds a store from a log that begins at an empty founding
    sources        opens any backup, and etcd's files, for every command that reads them
    restore        creates the members of a new cluster from a backup
    accounts       reads and replaces the users and roles, for `apply --restore`
    recover        creates a new cluster from the data of one member
    readdress      gives the members of a stopped cluster new addresses
    fsck           checks a data directory, with the modules in checks/
    dump           lists the contents of a data directory
    disk           measures whether a disk is fast enough
    backups/       reads, verifies and replays backup files and continuous backups
    etcd/          reads etcd's snapshots and data directories, and restores from them

Rules:

* nothing here needs a reactor or a running cluster;
* log and store of a member that has run are never changed;
* a new directory gets its final name only when it is complete and durable;
* keys are shown only on request, and values never.
"""
