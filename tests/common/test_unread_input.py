"""Input that piles up in a socket."""

import socket
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from kvdb.common.unread_input import PILE_UP_SECONDS, UnreadInput, has_input


def test_input_piles_up_only_if_no_read_catches_up():
    clock, reports = Clock(), []
    unread = UnreadInput(clock, reports.append)
    for has_more in (True, True, False, True, True):
        unread.was_read(has_more=has_more)
        unread.count_request(may_write=True)
        clock.advance(0.6 * PILE_UP_SECONDS)
    assert reports == []
    for has_more in (True, True, False, False):
        unread.was_read(has_more=has_more)
    assert reports == [True, True, False]


def test_looking_for_input_takes_none():
    near, far = socket.socketpair()
    with near, far:
        near.setblocking(False)
        transport = SimpleNamespace(getHandle=lambda: near)
        assert not has_input(transport)
        far.send(b"x")
        assert has_input(transport)
        assert near.recv(1) == b"x"
    assert not has_input(StringTransport())


def test_a_pile_of_reads_holds_no_write_back():
    clock, reports = Clock(), []
    unread = UnreadInput(clock, reports.append)
    for number in range(1, 50):
        unread.was_read(has_more=True)
        unread.count_request(may_write=number % 10 == 0)
        clock.advance(PILE_UP_SECONDS)
    assert reports == []


def test_postponed_input_is_reported_only_while_writes_pile_up():
    clock, reports = Clock(), []
    unread = UnreadInput(clock, reports.append)

    def reports_after_read(writes, reads, has_more=True):
        for may_write in [True] * writes + [False] * reads:
            unread.count_request(may_write=may_write)
        clock.advance(2 * PILE_UP_SECONDS)
        unread.was_read(has_more=has_more)
        reports.clear()
        unread.was_postponed()
        return reports

    assert reports_after_read(0, 0) == []
    assert reports_after_read(1, 0) == [True]
    assert reports_after_read(0, 9) == []
    assert reports_after_read(9, 0) == [True]
    assert reports_after_read(9, 0, has_more=False) == []
