"""The order in which large reads go on, and which connections are closed for them."""

import socket
import sys
from types import SimpleNamespace

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock

from kvdb.common import large_reads
from kvdb.common.lanes import Turns
from kvdb.common.large_reads import (
    PERMIT_BYTES,
    STALL_SECONDS,
    LargeReads,
    Slot,
    progress_of,
)
from kvdb.common.tasks import start

MIB = 1 << 20
ROOM = 16 * MIB


class Connection:
    def __init__(self, reads):
        self.reads, self.transport = reads, self
        self.acknowledged, self.is_cut = 0, False

    def cut_stalled(self):
        self.is_cut = True
        self.reads.release(self)


class Read:
    def __init__(self, name, served):
        self.next_turn = lambda: served.append(name)


@pytest.fixture
def reads(monkeypatch):
    monkeypatch.setattr(large_reads, "progress_of", lambda one: one.acknowledged)
    return LargeReads(Turns(Clock()), 2, ROOM)


def holding(reads, size):
    connection = Connection(reads)
    assert reads.hold(connection, size)
    return connection


def pass_time(reads, seconds, reading=()):
    for _ in range(int(seconds * 8)):
        for connection in reading:
            connection.acknowledged += 1
        reads.lane.clock.advance(1 / 8)


def test_sizes_take_turns_and_then_connections(reads):
    full, served = holding(reads, ROOM), []
    for name in ("a1", "a2", "a3", "b1"):
        reads.wait(Read(name, served), name[0], MIB)
    reads.wait(Read("page", served), "a", MIB // 5)
    reads.wait(Read("begun", served), "b", MIB, has_begun=True)
    reads.release(full)
    assert not reads.is_open("new"), "a new read would overtake those that wait"
    reads.lane.clock.advance(0)
    assert served == ["a1", "page", "begun", "a2", "b1", "a3"]
    assert reads.is_open("new") and not reads.lane.clock.getDelayedCalls()


def test_one_connection_cannot_take_the_whole_room(reads):
    hog, served = holding(reads, ROOM // 2), []
    assert not reads.is_open(hog) and reads.is_open("other")
    reads.wait(Read("hog", served), hog, MIB)
    reads.wait(Read("other", served), "other", MIB)
    reads.release(hog, 0)
    reads.lane.clock.advance(0)
    assert served == ["other"]
    reads.release(hog, 1)
    reads.lane.clock.advance(0)
    assert served == ["other", "hog"]


def test_permits_are_limited_and_a_cancelled_wait_takes_none(reads):
    slots = [Slot(reads, None) for _ in range(4)]
    waits = [start(slot.take(0)) for slot in slots]
    assert [slot.is_taken for slot in slots] == [True, True, False, False]
    waits[2].addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    with slots[0]:
        pass
    reads.lane.clock.advance(0)
    assert [slot.is_taken for slot in slots] == [False, True, False, True]


def test_a_response_keeps_its_permit_until_it_fits(reads):
    slow, slot = holding(reads, ROOM - 1), Slot(reads, None)
    fitting = start(slot.fit(3 * PERMIT_BYTES))
    pass_time(reads, 10, [slow])
    assert slot.is_taken and not fitting.called
    assert not reads.hold(Connection(reads), 3 * PERMIT_BYTES)
    pass_time(reads, STALL_SECONDS + 1)
    assert slow.is_cut and fitting.called


def test_only_a_stalled_connection_is_closed_and_only_while_others_wait(reads):
    stalled, slow, unknown = (holding(reads, ROOM // 2) for _ in range(3))
    unknown.acknowledged = None
    reads.wait(Read("own", []), stalled, MIB)
    pass_time(reads, 10, [slow])
    assert not stalled.is_cut
    stalled.acknowledged += 1
    reads.wait(Read("other", []), "other", MIB)
    pass_time(reads, STALL_SECONDS, [slow])
    assert not stalled.is_cut
    pass_time(reads, 10, [slow])
    assert (stalled.is_cut, slow.is_cut, unknown.is_cut) == (True, False, False)


def test_a_pause_of_the_member_counts_against_no_client(reads):
    client = holding(reads, ROOM)
    reads.wait(Read("other", []), "other", MIB)
    pass_time(reads, 0.5)
    reads.lane.clock.advance(10 * STALL_SECONDS)
    assert not client.is_cut


def test_nobody_is_closed_for_reads_that_wait_only_for_a_permit(reads):
    client = holding(reads, MIB)
    for _ in range(3):
        start(Slot(reads, None).take(0))
    pass_time(reads, 10)
    assert not client.is_cut


@pytest.mark.skipif(sys.platform != "linux", reason="it needs Linux")
def test_a_read_from_the_buffer_of_a_socket_is_progress():
    served, client = socket.socketpair()
    with served, client:
        plain = SimpleNamespace(fileno=served.fileno, offset=0)
        secured = SimpleNamespace(transport=plain)
        connection = SimpleNamespace(transport=secured, write_count=1)
        served.sendall(bytes(1000))
        before = progress_of(connection)
        assert before is not None and progress_of(connection) == before
        client.recv(1000, socket.MSG_WAITALL)
        assert progress_of(connection) != before
    assert progress_of(connection) is None
