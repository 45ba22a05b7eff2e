"""Which heartbeat responses confirm a read, and what bounds the reads that wait."""

import struct
from random import Random

import pytest

from kvdb.core.raft.messages import ConfChangeType, Message, MessageType
from kvdb.core.raft.readonly import MAX_PENDING_READS, MAX_POSTPONED_READS
from tests.core.raft.reading import (
    answered,
    change,
    deliver,
    hold,
    led_by_1,
    new_group,
    read,
)


def test_delayed_responses_do_not_confirm_a_read_on_a_deposed_leader():
    """
    Member 2 repeats its context.

    Fault in etcd (#20418): delayed heartbeat responses confirm a repeated read request,
    and newer reads with it, on a deposed leader.
    """
    group = led_by_1(3)
    delayed = hold(group, MessageType.HEARTBEAT_RESP)
    read(group, 2, b"repeated")
    group.isolate(1)
    for node in (2, 3):
        group.up[node].forget_leader()
    group.elect(3)
    group.propose(3, b"new")
    assert group.applied[3] == [b"new"]
    assert group.leaders() == [1, 3]

    read(group, 1, b"after the write")
    first, second = delayed
    repeat = Message(MessageType.READ_INDEX, to=1, from_=2, context=b"repeated")
    deliver(group, first, repeat, second)
    assert answered(group, 1) == []


def test_a_response_confirms_only_the_reads_before_its_heartbeat():
    group = led_by_1(3)
    held = hold(group, MessageType.HEARTBEAT_RESP)
    for context in (b"a", b"b", b"c"):
        read(group, 1, context)
    for_a, for_b, for_c = (one for one in held if one.from_ == 2)
    deliver(group, for_b, for_a, for_b)
    assert answered(group, 1) == [b"a", b"b"]
    deliver(group, for_c)
    assert answered(group, 1) == [b"a", b"b", b"c"]


def test_responses_to_different_heartbeats_add_up_to_a_quorum():
    group = led_by_1(5)
    held = hold(group, MessageType.HEARTBEAT_RESP)
    read(group, 1, b"a")
    read(group, 1, b"b")
    a_from_2, b_from_2 = (one for one in held if one.from_ == 2)
    a_from_3, b_from_3 = (one for one in held if one.from_ == 3)
    deliver(group, b_from_2, a_from_2, a_from_3)
    assert answered(group, 1) == [b"a"]
    deliver(group, b_from_3)
    assert answered(group, 1) == [b"a", b"b"]


@pytest.mark.parametrize("context", [b"same", b""])
def test_members_that_choose_the_same_context_are_all_answered(context):
    group = led_by_1(3)
    for node in group.ids:
        group.up[node].read_index(context)
    group.settle()
    assert [answered(group, node) for node in group.ids] == [[context]] * 3


@pytest.mark.parametrize(
    "forge",
    [
        lambda term, number: b"a",
        lambda term, number: struct.pack(">QQ", term, number)[:-1],
        lambda term, number: struct.pack(">QQx", term, number),
        lambda term, number: struct.pack(">QQ", term, 0),
        lambda term, number: struct.pack(">QQ", term, number + 1),
        lambda term, number: struct.pack(">QQ", term, 2**64 - 1),
        lambda term, number: struct.pack(">QQ", term - 1, number),
        lambda term, number: struct.pack(">QQ", term + 1, number),
    ],
)
def test_an_echo_that_the_leader_never_sent_confirms_nothing(forge):
    group = led_by_1(3)
    held = hold(group, MessageType.HEARTBEAT_RESP)
    read(group, 1, b"a")
    term, number = struct.unpack(">QQ", held[0].context)
    forged = Message(
        MessageType.HEARTBEAT_RESP,
        to=1,
        from_=2,
        term=term,
        context=forge(term, number),
    )
    deliver(group, forged)
    read(group, 1, b"b")
    assert answered(group, 1) == []
    deliver(group, held[0])
    assert answered(group, 1) == [b"a"]


def test_an_echo_from_before_a_restart_confirms_nothing():
    """The numbers begin again after a restart, but in a higher term."""
    group = led_by_1(3, check_quorum=False)
    before = hold(group, MessageType.HEARTBEAT_RESP)
    read(group, 1, b"before")
    group.start(1)
    group.elect(1)
    after = hold(group, MessageType.HEARTBEAT_RESP)
    read(group, 1, b"after")
    deliver(group, *before)
    before[0].term = after[0].term
    deliver(group, before[0])
    assert answered(group, 1) == []
    deliver(group, after[0])
    assert answered(group, 1) == [b"after"]


def test_a_leader_that_is_elected_again_has_forgotten_its_reads():
    group = led_by_1(3, check_quorum=False)
    hold(group, MessageType.HEARTBEAT_RESP)
    read(group, 1, b"old term")
    group.up[1].step_down()
    group.lose = lambda message: False
    group.elect(1)
    read(group, 1, b"new term")
    assert answered(group, 1) == [b"new term"]


def test_a_learner_can_read_but_confirms_nothing():
    group = led_by_1(3)
    change(group, ConfChangeType.ADD_LEARNER_NODE, 3)
    group.isolate(2)
    read(group, 3, b"a")
    assert answered(group, 3) == []
    group.cut.clear()
    group.tick()
    assert answered(group, 3) == [b"a"]


def test_the_only_voter_answers_a_learner():
    """Fault in etcd (#10589): the only voter does not answer a learner's read."""
    group = led_by_1(2)
    change(group, ConfChangeType.ADD_LEARNER_NODE, 2)
    read(group, 2, b"a")
    assert (answered(group, 1), answered(group, 2)) == ([], [b"a"])


def test_the_only_voter_answers_once_it_has_committed_in_its_term():
    """
    Fault in etcd (#7331, raft's changelog for 3.8): a new leader, in the later case the
    only voter, answers with a commit index from before its term.
    """
    group = new_group(1)
    member = group.up[1]
    member.campaign()
    while not group.leaders():
        group.carry_out(1)
    assert member.raft.log.committed < member.raft.log.last_index()
    member.read_index(b"a")
    group.settle()
    assert [state.index for state in group.reads[1]] == [member.raft.log.last_index()]


def test_a_removed_leader_asks_the_only_voter():
    group = led_by_1(2)
    change(group, ConfChangeType.REMOVE_NODE, 1)
    group.isolate(1)
    read(group, 1, b"a")
    assert (group.leaders(), answered(group, 1)) == ([1], [])


@pytest.mark.parametrize("missing", [MessageType.APP_RESP, MessageType.HEARTBEAT_RESP])
def test_a_read_does_not_wait_for_a_member_that_was_removed(missing):
    group = new_group(2)
    hold(group, missing)
    group.elect(1)
    read(group, 1, b"a")
    assert answered(group, 1) == []
    change(group, ConfChangeType.REMOVE_NODE, 2)
    group.settle()
    assert answered(group, 1) == [b"a"]


@pytest.mark.parametrize(
    ("missing", "queue", "limit"),
    [
        (MessageType.APP_RESP, "postponed", MAX_POSTPONED_READS),
        (MessageType.HEARTBEAT_RESP, "pending", MAX_PENDING_READS),
    ],
)
def test_requests_beyond_the_limit_are_dropped(missing, queue, limit):
    group = new_group(3)
    hold(group, missing)
    group.elect(1)
    contexts = [b"%d" % number for number in range(limit + 5)]
    for context in contexts:
        group.up[2].read_index(context)
    group.settle()
    assert len(getattr(group.up[1].raft.read_only, queue)) == limit
    group.lose = lambda message: False
    group.tick()
    read(group, 2, b"again")
    assert answered(group, 2) == [*contexts[:limit], b"again"]


def test_postponed_reads_share_one_heartbeat():
    group = new_group(3)
    appended = hold(group, MessageType.APP_RESP)
    group.elect(1)
    for context in (b"a", b"b", b"c"):
        read(group, 1, context)
    responses = hold(group, MessageType.HEARTBEAT_RESP)
    deliver(group, *appended)
    assert [one.from_ for one in responses] == [2, 3]
    deliver(group, responses[0])
    assert answered(group, 1) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("seed", range(20))
def test_no_read_index_is_below_what_was_committed_when_the_read_began(seed):
    """
    Messages to the first leader are delayed, reordered and duplicated.  It is replaced
    halfway, and never learns of that.
    """
    random = Random(seed)
    group = led_by_1(3, check_quorum=False)
    first_term = group.up[1].raft.term
    delayed, committed_at_start = [], {}

    def delay(message):
        if message.to == 1 and message.term <= first_term:
            delayed.append(message)
        return message.to == 1

    group.lose = delay
    for step in range(200):
        if step == 100:
            group.elect(3)
        action = random.random()
        if action < 0.2:
            context = b"%d" % step
            committed_at_start[context] = max(
                member.raft.log.committed for member in group.up.values()
            )
            read(group, random.choice(group.ids), context)
        elif action < 0.25:
            group.propose(random.choice(group.leaders()), b"x")
        elif delayed:
            deliver(group, *random.choices(delayed, k=3))
    assert group.leaders() == [1, 3]
    states = [state for node in group.ids for state in group.reads[node]]
    assert states
    for state in states:
        assert state.index >= committed_at_start[state.context]
