"""
The commands for backups and for the data directories of stopped members.  `inspect` has
`fsck` and `dump`.

::

    snapshot_save        `snapshot save`, with snapshot_upload
    backup_directory     a directory of backups; member_space guards its disk
    snapshot_restore     `snapshot verify` and `restore`, with etcd_notes
    snapshot_continuous  the same for a continuous backup, and `snapshot list`
    snapshot_accounts    what `apply --restore` runs to read and replace accounts
    recover, readdress   `recover` and `readdress`
    inspect, check       `fsck`, `dump` and `check`
"""
