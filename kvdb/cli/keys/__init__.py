"""
The commands for keys.  `basic` has `get`, `put`, `delete`, `list` and `watch`, and the
other modules are named after their commands.  `reading_progress` serves both `import`
and `export`.
"""

from kvdb.former_names import keep_former_names

keep_former_names(__name__)
