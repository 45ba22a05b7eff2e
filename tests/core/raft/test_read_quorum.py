"""Which members a leader asks to confirm a read, and when the requester counts."""

from random import Random

import pytest
from attrs import evolve

from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    Message,
    MessageType,
)
from tests.core.raft.reading import answered, change, deliver, hold, led_by_1, read

HEARTBEAT, RESPONSE = MessageType.HEARTBEAT, MessageType.HEARTBEAT_RESP


def led(size):
    return led_by_1(size, minimal_read_quorum=True, check_quorum=False)


def rank(group, *order):
    """Have the leader's first read of a tick confirmed by the members in `order`."""
    group.tick()
    held = hold(group, RESPONSE)
    read(group, 1, b"ranking")
    by_sender = {message.from_: message for message in held}
    for node in order:
        deliver(group, by_sender[node])
    group.lose = lambda message: False
    assert answered(group, 1) == [b"ranking"]
    group.reads[1].clear()


def asked(group, node, context=b"a"):
    """Read on `node`, and return the members that were sent a heartbeat for it."""
    sent = []
    group.lose = sent.append
    read(group, node, context)
    return [message.to for message in sent if message.type is HEARTBEAT]


def request_of(group, node, context):
    """The request that `node` sends for a read; it is not delivered."""
    held = hold(group, MessageType.READ_INDEX)
    read(group, node, context)
    group.lose = lambda message: False
    [request] = held
    return request


def depose(group, successor, *cut_off):
    """Elect `successor` and commit a write, unknown to the members `cut_off`."""
    group.isolate(*cut_off)
    group.elect(successor)
    group.propose(successor, b"new")
    assert group.applied[successor] == [b"new"]
    assert group.leaders() == [1, successor]


@pytest.mark.parametrize(
    ("size", "for_leader", "for_follower"),
    [(2, 1, 0), (3, 1, 0), (4, 2, 1), (5, 2, 1), (7, 3, 2)],
)
def test_only_as_many_are_asked_as_the_quorum_lacks(size, for_leader, for_follower):
    group = led(size)
    order = list(range(size, 1, -1))
    rank(group, *order)
    assert asked(group, 1) == sorted(order[:for_leader])
    assert asked(group, size) == sorted(order[1 : 1 + for_follower])
    assert answered(group, 1) == answered(group, size) == [b"a"]


def test_the_first_read_of_each_tick_asks_all():
    group = led(3)
    rank(group, 3, 2)
    assert asked(group, 1) == [3]
    group.tick()
    assert asked(group, 1) == [2, 3]
    assert asked(group, 1) == [2]


def test_a_late_echo_does_not_make_a_member_the_fastest():
    group = led(3)
    late = hold(group, RESPONSE)
    read(group, 1, b"early")
    deliver(group, late[1])
    group.tick()
    deliver(group, late[0])
    assert late[0].from_ == 2
    assert asked(group, 1) == [2, 3]


def test_all_are_asked_at_the_second_check_if_the_chosen_member_is_silent():
    group = led(3)
    rank(group, 2, 3)
    group.isolate(2)
    read(group, 1, b"a")
    for expected in ([], [b"a"]):
        group.up[1].check_overdue_reads()
        group.settle()
        assert answered(group, 1) == expected
    group.cut = {(2, 1)}
    assert asked(group, 1, b"b") == [2, 3]
    assert asked(group, 1, b"c") == [3]
    assert answered(group, 1) == [b"a", b"b", b"c"]


def test_checks_ask_all_only_once():
    group = led(3)
    rank(group, 2, 3)
    held = hold(group, RESPONSE)
    read(group, 1, b"a")
    for _ in range(5):
        group.up[1].check_overdue_reads()
        group.settle()
    assert [message.from_ for message in held] == [2, 2, 3]


def test_a_learner_is_not_chosen_however_fast_it_is():
    group = led(4)
    change(group, ConfChangeType.ADD_LEARNER_NODE, 2)
    rank(group, 2, 4, 3)
    assert asked(group, 1) == [4]


@pytest.mark.parametrize(
    "kind", [ConfChangeType.ADD_LEARNER_NODE, ConfChangeType.REMOVE_NODE]
)
def test_the_request_of_a_member_without_a_vote_does_not_count(kind):
    group = led(4)
    for member in (1, 2, 3):
        group.up[member].apply_conf_change(ConfChangeV2((ConfChangeSingle(kind, 4),)))
    depose(group, 3, 1, 4)
    read(group, 4, b"after the write")
    assert answered(group, 4) == []


@pytest.mark.parametrize(
    "kind", [ConfChangeType.ADD_LEARNER_NODE, ConfChangeType.REMOVE_NODE]
)
def test_a_leader_without_a_vote_does_not_count(kind):
    group = led(3)
    change(group, kind, 1)
    group.isolate(3)
    read(group, 2, b"a")
    assert (group.leaders(), answered(group, 2)) == ([1], [])
    group.cut.clear()
    group.tick()
    assert answered(group, 2) == [b"a"]


def test_a_joint_configuration_needs_both_majorities():
    group = led(3)
    removal = ConfChangeV2(
        tuple(ConfChangeSingle(ConfChangeType.REMOVE_NODE, node) for node in (2, 3)),
        ConfChangeTransition.JOINT_EXPLICIT,
    )
    group.up[1].apply_conf_change(removal)
    rank(group, 3, 2)
    held = hold(group, RESPONSE)
    read(group, 1, b"a")
    assert answered(group, 1) == []
    deliver(group, *held)
    assert answered(group, 1) == [b"a"]


def test_two_of_five_voters_confirm_nothing_however_often_they_say_so():
    group = led(5)
    depose(group, 3, 1, 2)
    request = request_of(group, 2, b"after the write")
    deliver(group, request, evolve(request), evolve(request))
    group.tick()
    assert answered(group, 2) == []


def test_a_delayed_request_confirms_no_other_read():
    group = led(3)
    delayed = request_of(group, 2, b"before the write")
    depose(group, 3, 1)
    read(group, 1, b"after the write")
    group.cut.clear()
    group.lose = lambda message: message.type is not MessageType.READ_INDEX_RESP
    deliver(group, delayed)
    read(group, 1, b"after the request")
    assert answered(group, 1) == []


def test_requests_of_different_members_do_not_add_up():
    group = led(5)
    delayed = request_of(group, 3, b"before the write")
    depose(group, 4, 1, 2)
    deliver(group, delayed)
    read(group, 2, b"after the write")
    assert answered(group, 2) == []


@pytest.mark.parametrize(
    "term_of",
    [lambda term: 0, lambda term: term - 1, lambda term: term + 1],
    ids=["no term", "an earlier term", "a later term"],
)
def test_a_request_without_the_leaders_term_needs_heartbeats(term_of):
    group = led(3)
    request = request_of(group, 2, b"a")
    request.log_term = term_of(request.log_term)
    held = hold(group, RESPONSE)
    deliver(group, request)
    assert answered(group, 2) == []
    deliver(group, held[0])
    assert answered(group, 2) == [b"a"]


def test_a_forwarded_request_keeps_its_sender_and_term():
    group = led(3)
    request = request_of(group, 2, b"a")
    sent_in = request.log_term
    group.up[1].transfer_leadership(3)
    group.settle()
    assert group.leaders() == [3]
    sent = []
    group.lose = sent.append
    deliver(group, request)
    assert sent[0] == Message(
        MessageType.READ_INDEX, to=3, from_=2, log_term=sent_in, context=b"a"
    )
    assert answered(group, 2) == [b"a"]


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 4, 5])
@pytest.mark.parametrize("seed", range(10))
def test_no_read_index_is_below_what_was_committed_when_the_read_began(size, seed):
    """
    Messages to the first leader are delayed, reordered and duplicated.  It is replaced
    halfway, and neither it nor the rest of a minority ever learns of that.
    """
    random = Random(seed)
    group = led(size)
    first_term = group.up[1].raft.term
    minority = range(1, (size + 1) // 2)
    delayed, committed_at_start = [], {}

    def delay(message):
        if message.to in minority and message.term > first_term:
            return True
        if message.to == 1:
            delayed.append(message)
        return message.to == 1

    group.lose = delay
    for step in range(300):
        if step == 150:
            group.elect(size)
        action = random.random()
        if action < 0.3:
            context = b"%d" % step
            committed_at_start[context] = max(
                member.raft.log.committed for member in group.up.values()
            )
            read(group, random.choice(group.ids), context)
        elif action < 0.35:
            group.propose(random.choice(group.leaders()), b"x")
        elif action < 0.45:
            group.up[1].check_overdue_reads()
        elif delayed:
            deliver(group, *map(evolve, random.choices(delayed, k=3)))
    assert group.leaders() == [1, size]
    states = [state for node in group.ids for state in group.reads[node]]
    assert states
    for state in states:
        assert state.index >= committed_at_start[state.context]
