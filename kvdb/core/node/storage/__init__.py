"""
A member's log and store: writing entries, applying them, compacting both, and replacing
them with a snapshot.  `disk_health` and `write_gate` say how much more they can take.

::

    log_writer, applier         append entries to the log, and apply them
    log_and_store               both as the Raft core reads them
    snapshots                   send and install the whole store
    compaction                  drives log_compaction, history_limit, sweeper and
                                garbage
    log_bound                   the bound on the size of the log
    history_age, history_space  the limits of the history by time and by disk
    disk_health, write_gate     watch the disks, and slow or refuse writes
    founding_file               the state in which the cluster began
"""
