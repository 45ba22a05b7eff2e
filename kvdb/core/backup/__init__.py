"""
The stored forms of backups (docs/internals/formats.md): the backup file, and the
continuous backup, which consists of such files and of segments of the Raft log.  Begin
with `file_format`, and then read `place` and `writer`.

::

    file_format     the format of a backup file
    file_directory  finds the newest in a directory of backup files
    segment         the format of a segment
    names           the names of the objects of a continuous backup
    owner           which cluster may write to a place
    link            ties each object to the entries before it
    branches        finds where copies of a cluster have written different entries
    catalog         lists a history's objects, and finds what can be restored
    histories       the histories of a place, and the choice between them
    place           finds or begins the history of a cluster that backs up
    member_notes    what a member remembers about backups across restarts
    retention       which full backups are old, even if a clock is wrong
    writer          adds objects to a history, and removes old ones
    encryption      encrypts backups with age, and decrypts them
    recipients      notices a change of the public keys of a history
    pieces          connects files with iterators of bytes
    storage/        the kinds of places that hold objects: directories and S3

Calls to a storage block, so a member makes them from a thread.  `kvdb.core.node.backup`
decides when a member takes and ships backups, and `kvdb.tools.offline.backups` restores
them.
"""
