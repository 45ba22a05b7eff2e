"""
The write-ahead log: checksummed records in segment files.
Begin with `log`, and then read `journal`.

::

    log                      the durable Raft log: entries and hard state
    journal                  makes batches of records durable
    segment, records         the formats of a segment file and of an entry
    filesystem, sync_thread  the file system, and the thread that waits for it
    pin                      keeps files in the directory that was opened
    instance                 which log a store belongs to
    starts                   reveals an older copy of a data directory
    unsynced                 detects a power failure that may have lost writes
    moves                    peer URLs that were changed while the cluster was stopped
    data_directory           recognizes directories in which no member may start
    aside                    moves a stopped member's data aside
    salvage                  reads a damaged log, for a rescue
"""
