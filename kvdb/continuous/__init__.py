"""
The stored form of a continuous backup: full backups, and segments of the Raft log that
continue them, in a directory or in S3 (docs/internals/backup-format.md).

=============  ===============================================================
`storage`      the interface of a place that holds objects
`directory`    that interface on a directory
`s3`           that interface on a bucket
`destination`  opens the storage that a URL names
`names`        the names of the objects
`segment`      the format of a segment
`owner`        which cluster may write to a place
`catalog`      lists the objects, and finds what can be restored from them
`writer`       adds objects, and removes old ones
=============  ===============================================================

Every call blocks, so a member makes it from a thread.  `kvdb.offline` restores.
"""
