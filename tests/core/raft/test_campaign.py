"""Campaigns of a member that is behind in applying its log."""

import random

import pytest

from kvdb.core.raft.config import Config
from kvdb.core.raft.messages import (
    ConfState,
    Entry,
    EntryType,
    HardState,
    Role,
    Snapshot,
)
from kvdb.core.raft.rawnode import RawNode
from tests.core.raft.memory import MemoryLog


@pytest.mark.parametrize(
    ("last", "role"),
    [(EntryType.NORMAL, Role.CANDIDATE), (EntryType.CONF_CHANGE_V2, Role.FOLLOWER)],
)
def test_the_log_is_compacted_within_a_batch_that_is_being_applied(last, role):
    log = MemoryLog()
    log.apply_snapshot(Snapshot(5, 1, ConfState(voters=(1, 2, 3))))
    log.append([Entry(1, 6), Entry(1, 7), Entry(1, 8, last)])
    log.set_hard_state(HardState(1, 0, 8))
    config = Config(
        id=1, election_tick=10, heartbeat_tick=1, random=random.Random(1), applied=5
    )
    node = RawNode(config, log)
    assert len(node.ready().committed_entries) == 3
    log.compact(7)
    node.campaign()
    assert node.status().role is role
