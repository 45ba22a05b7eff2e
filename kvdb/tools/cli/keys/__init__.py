"""
The commands for keys.  `basic` has `get`, `put`, `delete` and `list`, and the
other modules are named after their commands.  `reading_progress` and
`revision_by_time` serve the commands that read a backup or take a time.

::

    basic, add, du            `get`, `put`, `delete`, `list`, `add` and `du`
    watch, watch_exec         `watch`, and its option `--exec`
    transactions              `txn` and `compact`
    history, rollback         earlier states; revision_by_time serves `--time`
    leases, locks, owner      `lease`, `lock`, `elect` and `owner`
    export_keys, import_keys  with import_preview and reading_progress
    run/                      `run`
"""
