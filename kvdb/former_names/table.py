"""
Where the modules and names of earlier releases are now.

Rule: a row is never removed, and its right side follows every later move.
"""

from __future__ import annotations

from typing import Final

MODULES: Final = {
    "kvdb.api_limits": "kvdb.common.api_limits",
    "kvdb.certificates": "kvdb.common.certificates",
    "kvdb.continuous": "kvdb.backup",
    "kvdb.continuous.catalog": "kvdb.backup.catalog",
    "kvdb.continuous.destination": "kvdb.backup.storage.destination",
    "kvdb.continuous.directory": "kvdb.backup.storage.directory",
    "kvdb.continuous.names": "kvdb.backup.names",
    "kvdb.continuous.owner": "kvdb.backup.owner",
    "kvdb.continuous.s3": "kvdb.backup.storage.s3",
    "kvdb.continuous.segment": "kvdb.backup.segment",
    "kvdb.continuous.storage": "kvdb.backup.storage.interface",
    "kvdb.continuous.writer": "kvdb.backup.writer",
    "kvdb.host_endpoint": "kvdb.common.host_endpoint",
    "kvdb.immediate_write": "kvdb.common.immediate_write",
    "kvdb.interfaces": "kvdb.database",
    "kvdb.json_fields": "kvdb.common.json_fields",
    "kvdb.key_range": "kvdb.common.key_range",
    "kvdb.offline.__main__": "kvdb.cli.__main__",
    "kvdb.range_json": "kvdb.common.range_json",
    "kvdb.saved_text": "kvdb.common.saved_text",
    "kvdb.store.backup": "kvdb.backup.file_format",
}
"""The successor of each module that has moved, was merged, or has become a package."""

NAMES: Final[dict[str, dict[str, str]]] = {
    "kvdb.interfaces": {
        "Audience": "kvdb.database:BatchListener",
        "Caller": "kvdb.database:Completion",
    },
}
"""
By module, the place (`module:name`) of each name that has moved out of it or was
renamed.  A name that a module's successor still has needs no row.
"""

VALUES: Final[dict[str, dict[str, object]]] = {}
"""By module, the last value of each constant that kvdb no longer uses."""
