"""
An immutable copy of a member's Raft state, for code outside the core.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from kvdb.core.raft.messages import Role, Snapshot


class ProgressStatus(NamedTuple):
    """
    A copy of what a leader knows about one member's log; see `kvdb.core.raft.progress`.
    """

    match: int
    next: int
    replicates: bool
    recent_active: bool


class Status(NamedTuple):
    """
    A copy of a member's Raft state at one moment.

    @ivar progress: the replication state of each member by id; empty unless this member
        leads.
    @ivar snapshot: a snapshot that this member has accepted and that is not durable
        yet.
    """

    term: int
    role: Role
    leader: int
    is_learner: bool
    commit_index: int
    last_index: int
    voters: AbstractSet[int]
    learners: AbstractSet[int]
    progress: Mapping[int, ProgressStatus]
    snapshot: Snapshot | None
