"""
The commands for keys.  `basic` has `get`, `put`, `delete`, `list` and `watch`, and the
other modules are named after their commands.  `reading_progress` and
`revision_by_time` serve the commands that read a backup or take a time.

::

    basic, add, du            `get`, `put`, `delete`, `list`, `watch`, `add` and `du`
    transactions              `txn` and `compact`
    history, rollback         earlier states; revision_by_time serves `--time`
    leases, locks, owner      `lease`, `lock`, `elect` and `owner`
    export_keys, import_keys  with import_preview and reading_progress
    run/                      `run`
"""
