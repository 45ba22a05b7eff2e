"""The former name of `kvdb.database`, kept so that existing imports keep working."""

from kvdb.database import (
    Backup,
    Change,
    CompactedRevision,
    Database,
    DatabaseError,
    MembershipRefused,
    MemberStatus,
    NodeStatus,
    NoSpace,
    OutcomeUnknown,
    Selection,
    Unavailable,
    UnknownMember,
    Watch,
    WatchListener,
)
from kvdb.database import BatchListener as Audience
from kvdb.database import Completion as Caller

__all__ = [
    "Audience",
    "Backup",
    "Caller",
    "Change",
    "CompactedRevision",
    "Database",
    "DatabaseError",
    "MemberStatus",
    "MembershipRefused",
    "NoSpace",
    "NodeStatus",
    "OutcomeUnknown",
    "Selection",
    "Unavailable",
    "UnknownMember",
    "Watch",
    "WatchListener",
]
