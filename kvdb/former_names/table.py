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
    "kvdb.store.account_change": "kvdb.store.access.account_change",
    "kvdb.store.accounts": "kvdb.store.access.accounts",
    "kvdb.store.backup": "kvdb.backup.file_format",
    "kvdb.store.block_cache": "kvdb.store.ranges.block_cache",
    "kvdb.store.command_codec": "kvdb.store.codecs.command_codec",
    "kvdb.store.etcd_accounts": "kvdb.store.snapshots.etcd_accounts",
    "kvdb.store.etcd_snapshot": "kvdb.store.snapshots.etcd_snapshot",
    "kvdb.store.field_codec": "kvdb.store.codecs.field_codec",
    "kvdb.store.first_enabling": "kvdb.store.access.first_enabling",
    "kvdb.store.founding": "kvdb.store.membership.founding",
    "kvdb.store.key_blocks": "kvdb.store.ranges.key_blocks",
    "kvdb.store.key_index": "kvdb.store.ranges.key_index",
    "kvdb.store.member_ids": "kvdb.store.membership.member_ids",
    "kvdb.store.member_rules": "kvdb.store.membership.member_rules",
    "kvdb.store.members": "kvdb.store.membership.members",
    "kvdb.store.past_blocks": "kvdb.store.ranges.past_blocks",
    "kvdb.store.peer_urls": "kvdb.store.membership.peer_urls",
    "kvdb.store.range_part": "kvdb.store.ranges.range_part",
    "kvdb.store.range_view": "kvdb.store.ranges.range_view",
    "kvdb.store.record_codec": "kvdb.store.codecs.record_codec",
    "kvdb.store.shared_views": "kvdb.store.ranges.shared_views",
    "kvdb.store.snapshot": "kvdb.store.snapshots.snapshot",
    "kvdb.store.transaction_codec": "kvdb.store.codecs.transaction_codec",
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
