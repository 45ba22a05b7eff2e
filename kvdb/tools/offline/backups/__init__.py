"""
Reads and verifies backup files, and rebuilds the state of a continuous backup at a
revision or a time.  The formats are in `kvdb.core.backup`.

::

    archive, backup_store      read a backup, or open it as a temporary store
    point_in_time              a continuous backup's state at a revision or a time
    time_choice, clock_errors  which entry a time means
    replay, fetch_ahead        apply its segments, and download them early
    continuous_restore         a new member from it; saved_fallback if its chain is
                               broken
    continuous_verify          checks all of it
"""
