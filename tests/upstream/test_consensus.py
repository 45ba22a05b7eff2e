"""Replication and elections in the core.  Tests of reads are in tests/core/raft/."""

from kvdb.core.raft.confchange import encode_conf_change
from kvdb.core.raft.messages import (
    ConfChange,
    ConfChangeType,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Role,
)
from tests.core.raft.group import Group


def test_a_late_rejection_does_not_move_next_below_match():
    """
    Fault in etcd (raft #149): a follower's next index falls below its match index.
    """
    group = Group(3)
    group.elect(1)
    group.propose(1, b"a", b"b")
    leader = group.up[1]
    leader.report_unreachable(2)
    progress = leader.raft.tracker.progress[2]
    late = Message(
        MessageType.APP_RESP,
        to=1,
        from_=2,
        term=leader.raft.term,
        index=progress.match,
        reject=True,
        reject_hint=1,
    )
    leader.step(late)
    assert progress.next == progress.match + 1


def test_a_follower_whose_whole_window_was_lost_catches_up():
    """
    Fault in etcd (#14633): replication stalls when a full window of appends is lost.
    """
    group = Group(3, max_inflight_msgs=2)
    group.elect(1)
    group.isolate(3)
    for data in (b"a", b"b", b"c"):
        group.propose(1, data)
    assert group.up[1].raft.tracker.progress[3].inflights.full
    group.cut.clear()
    group.tick()
    assert group.applied[3] == [b"a", b"b", b"c"]


def test_an_unapplied_change_behind_a_long_log_prevents_any_campaign():
    """
    The log is searched in pages, and a leadership transfer is no exception.

    Fault in etcd (#7280, raft #32, raft #469): a member campaigns with a committed
    membership change that it has not applied.
    """
    group = Group(3)
    change = encode_conf_change(ConfChange(ConfChangeType.ADD_NODE, 4))
    entries = [Entry(1, index, data=bytes(600_000)) for index in range(2, 6)]
    group.disks[1].append([*entries, Entry(1, 6, EntryType.CONF_CHANGE, change)])
    group.disks[1].set_hard_state(HardState(term=1, vote=0, commit=6))
    group.start(1)
    member = group.up[1]
    member.campaign()
    member.step(Message(MessageType.TIMEOUT_NOW, to=1, from_=2, term=1))
    assert (member.raft.role, member.raft.term) == (Role.FOLLOWER, 1)
