"""
The commands for keys.  `basic` has `get`, `put`, `delete`, `list` and `watch`, and the
other modules are named after their commands.  `reading_progress` and
`revision_by_time` serve the commands that read a backup or take a time.
"""
