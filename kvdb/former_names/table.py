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
    "kvdb.node.admission": "kvdb.node.members.admission",
    "kvdb.node.applier": "kvdb.node.storage.applier",
    "kvdb.node.backup_destination": "kvdb.node.backup.destination",
    "kvdb.node.backup_progress": "kvdb.node.backup.progress",
    "kvdb.node.backup_shipper": "kvdb.node.backup.shipper",
    "kvdb.node.backups": "kvdb.node.backup.online",
    "kvdb.node.batching": "kvdb.node.writes.batching",
    "kvdb.node.capabilities": "kvdb.node.members.capabilities",
    "kvdb.node.compaction": "kvdb.node.storage.compaction",
    "kvdb.node.disk_health": "kvdb.node.health.disk_health",
    "kvdb.node.failover": "kvdb.node.elections.failover",
    "kvdb.node.forwarded_proposals": "kvdb.node.writes.forwarded_proposals",
    "kvdb.node.health_monitor": "kvdb.node.health.health_monitor",
    "kvdb.node.history_age": "kvdb.node.storage.history_age",
    "kvdb.node.leadership": "kvdb.node.elections.leadership",
    "kvdb.node.lease_expiry": "kvdb.node.leases.lease_expiry",
    "kvdb.node.log_bound": "kvdb.node.storage.log_bound",
    "kvdb.node.log_writer": "kvdb.node.storage.log_writer",
    "kvdb.node.member_upkeep": "kvdb.node.members.member_upkeep",
    "kvdb.node.membership": "kvdb.node.members.membership",
    "kvdb.node.no_leader_log": "kvdb.node.health.no_leader_log",
    "kvdb.node.peer_starts": "kvdb.node.members.peer_starts",
    "kvdb.node.proposals": "kvdb.node.writes.proposals",
    "kvdb.node.replica": "kvdb.node.storage.replica",
    "kvdb.node.reports": "kvdb.node.health.reports",
    "kvdb.node.snapshots": "kvdb.node.storage.snapshots",
    "kvdb.node.working_time": "kvdb.node.leases.working_time",
    "kvdb.node.write_admission": "kvdb.node.writes.write_admission",
    "kvdb.node.write_gate": "kvdb.node.writes.write_gate",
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
