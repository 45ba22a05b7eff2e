"""The Raft core while messages take longer than an election timeout."""

from kvdb.core.raft.messages import MessageType
from tests.core.raft.group import ELECTION_TICKS, Group


def test_parts_of_a_message_keep_the_leader():
    """
    A large value on a slow link causes no election, and heartbeats and reads overtake
    it.
    """
    group = Group(3)
    group.elect(1)
    group.cut = {(1, 2), (1, 3)}  # nothing arrives whole
    group.up[1].read_index(b"read")
    for _ in range(5 * ELECTION_TICKS):
        group.up[2].report_heard(1)
        group.up[3].report_heard(1)
        group.tick()
    assert [node.raft.leader for node in group.up.values()] == [1, 1, 1]
    assert group.reads[1] == [], "parts confirm no read"


def test_parts_from_a_follower_keep_the_leader_and_confirm_no_read():
    group = Group(3)
    group.elect(1)
    group.cut = {(2, 1), (3, 1)}
    group.up[1].read_index(b"read")
    for _ in range(5 * ELECTION_TICKS):
        group.up[1].report_heard(2)
        group.tick()
    assert (group.leaders(), group.reads[1]) == ([1], [])


def test_parts_from_another_follower_do_not_postpone_an_election():
    group = Group(3)
    group.elect(1)
    group.stop(1)
    for _ in range(10 * ELECTION_TICKS):
        group.up[2].report_heard(3)
        group.up[3].report_heard(2)
        group.tick()
    assert len(group.leaders()) == 1


def test_a_long_entry_is_not_repeated_with_every_probe():
    group = Group(3, max_size_per_probe=1000)
    group.elect(1)
    group.cut = {(1, 2)}
    group.propose(1, bytes(100_000))
    group.up[1].report_unreachable(2)
    group.cut.clear()
    sent, acknowledges = [], False

    def lose(message):
        if message.to == 2:
            sent.extend(message.entries)
        return message.type is MessageType.APP_RESP and not acknowledges

    group.lose = lose
    group.tick(30)
    assert sent == []
    acknowledges = True
    group.tick()
    assert len(sent) == 1 and group.applied[2] == [bytes(100_000)]
