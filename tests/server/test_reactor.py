"""A member's reactor must behave as Twisted's own, which these tests also run."""

import socket
import time

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.epollreactor import EPollReactor
from twisted.logger import capturedLogs

from kvdb.server.process import tolerate_second_stop
from kvdb.server.reactor import MemberReactor


@pytest.fixture(params=[EPollReactor, MemberReactor])
def reactor(request):
    made = request.param()
    made.now = time.monotonic()
    made.seconds = lambda: made.now
    yield made
    made.removeAll()
    made.waker.connectionLost(None)
    made._poller.close()


def test_due_calls_run_in_order_and_their_own_calls_in_the_next_turn(reactor):
    ran = []
    reactor.callLater(1, ran.append, "later")
    reactor.callLater(0, lambda: reactor.callLater(0, ran.append, "nested"))
    call = reactor.callLater(0, ran.append, "now")
    reactor.runUntilCurrent()
    assert (ran, call.active(), reactor.timeout()) == (["now"], False, 0)
    reactor.runUntilCurrent()
    assert (ran, reactor.timeout()) == (["now", "nested"], pytest.approx(1))
    reactor.now += 1
    reactor.runUntilCurrent()
    assert ran == ["now", "nested", "later"]


def test_a_due_call_can_be_cancelled_or_postponed(reactor):
    ran = []

    def cancel_the_next():
        following.cancel()

    reactor.callLater(0, cancel_the_next)
    following = reactor.callLater(0, ran.append, "cancelled")
    reactor.callLater(0, ran.append, "postponed").reset(1)
    reactor.runUntilCurrent()
    assert (ran, reactor.timeout()) == ([], pytest.approx(1))
    reactor.now += 1
    reactor.runUntilCurrent()
    assert (ran, reactor.getDelayedCalls()) == (["postponed"], [])


def test_a_due_call_that_stops_the_reactor_begins_the_shutdown(reactor):
    """The next poll may wait forever, so the shutdown cannot wait for it."""
    ran = []
    reactor.addSystemEventTrigger("before", "shutdown", lambda: ran.append(1) or never)
    never = Deferred()
    reactor._stopped = False  # as while it runs
    reactor.callLater(0, reactor.stop)
    reactor.runUntilCurrent()
    assert ran == [1]


def test_calls_from_threads_run(reactor):
    ran = []
    reactor.callFromThread(ran.append, "thread")
    reactor.runUntilCurrent()
    assert ran == ["thread"]


@pytest.mark.logs_errors
def test_a_failing_call_is_logged_and_the_others_run(reactor):
    ran = []
    reactor.callLater(0, lambda: 1 / 0)
    reactor.callLater(0, ran.append, "next")
    with capturedLogs() as events:
        reactor.runUntilCurrent()
    assert ran == ["next"]
    assert [event["log_failure"].type for event in events] == [ZeroDivisionError]


def test_two_signals_in_one_turn_stop_it_without_a_traceback(reactor):
    tolerate_second_stop(reactor)
    reactor.callWhenRunning(reactor.sigInt, 2)
    reactor.callWhenRunning(reactor.sigTerm, 15)
    with capturedLogs() as events:
        reactor.run(installSignalHandlers=False)
    assert not [event for event in events if "log_failure" in event]


class Reader:
    """A readable socket that removes all readers from the reactor when it is read."""

    def __init__(self, reactor, readable, reads):
        self.reactor, self.reads, self.fileno = reactor, reads, readable.fileno

    def logPrefix(self):
        return ""

    def doRead(self):
        self.reads.append(self)
        self.reactor.removeAll()


def test_a_descriptor_that_an_earlier_event_removed_gets_no_event(reactor):
    reads = []
    one, other = socket.socketpair()
    with one, other:
        for end in (one, other):
            end.send(b"x")
            reactor.addReader(Reader(reactor, end, reads))
        reactor.doIteration(0)
    assert len(reads) == 1
