"""Coroutines that wait for completions and Deferreds."""

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from kvdb.common.lanes import Turns
from kvdb.common.tasks import (
    BareAwaitWarning,
    completion_of,
    detach,
    ready,
    start,
    wait_for,
)


def outcome_of(done):
    found = []
    done.addCallbacks(found.append, lambda failure: found.append(failure.type))
    return found


async def collect(*waits):
    """Await each of `waits`; return the results, and the types of the errors."""
    found = []
    for one in waits:
        try:
            found.append(await one)
        except Exception as error:
            found.append(type(error))
    return found


def test_each_kind_of_wait_gives_its_result_or_its_error():
    waiting, later = [], Deferred()
    collecting = collect(
        ready(b"plain"),
        wait_for(None),
        wait_for(succeed(1)),
        wait_for(fail(KeyError())),
        completion_of(lambda task: task.callback(2)),
        completion_of(lambda task: task.errback(ValueError())),
        completion_of(lambda task: 1 / 0),
        completion_of(waiting.append),
        wait_for(later),
    )
    done = outcome_of(start(collecting))
    waiting.pop().callback(3)
    assert done == []
    later.errback(OSError())
    errors = KeyError, ValueError, ZeroDivisionError, OSError
    assert done == [[b"plain", None, 1, errors[0], 2, *errors[1:3], 3, errors[3]]]


def test_an_exception_of_the_coroutine_fails_its_deferred():
    async def broken():
        await wait_for(None)
        raise KeyError

    assert outcome_of(start(broken())) == [KeyError]


@pytest.mark.parametrize(
    "make",
    [
        lambda n: wait_for(succeed(n)),
        lambda n: completion_of(lambda task: task.callback(n)),
    ],
)
def test_waits_that_end_at_once_do_not_use_up_the_stack(make):
    assert outcome_of(start(collect(*map(make, range(3000))))) == [list(range(3000))]


def test_cancelling_ends_the_current_wait_and_all_later_ones():
    cancelled, started = [], []
    first, second = Deferred(cancelled.append), Deferred(cancelled.append)
    waits = wait_for(first), wait_for(second), completion_of(started.append)
    done = start(collect(*waits))
    done.cancel()
    assert outcome_of(done) == [[CancelledError] * 3]
    assert (cancelled, started) == ([first, second], [])


@pytest.mark.parametrize(
    "make",
    [
        lambda: wait_for(succeed(1)),
        lambda: wait_for(fail(KeyError())),
        lambda: wait_for(None),
        lambda: ready(1),
        lambda: Turns(Clock()).turn(),
    ],
)
def test_a_cancelled_task_fails_at_a_wait_that_is_already_over(make):
    done = start(collect(wait_for(Deferred()), make()))
    done.cancel()
    assert outcome_of(done) == [[CancelledError] * 2]


def test_awaiting_a_deferred_directly_is_reported_but_works():
    later = Deferred()
    with pytest.warns(BareAwaitWarning):
        done = outcome_of(start(collect(later)))
    later.callback(1)
    assert done == [[1]]


def test_that_report_fails_any_other_test():
    assert outcome_of(start(collect(Deferred()))) == [[BareAwaitWarning]]


def test_a_cancelled_coroutine_still_learns_the_outcome_of_its_write():
    waiting, learned = [], []

    def write_for(caller):
        waiting.append(caller)
        return lambda: None  # a write in flight cannot be withdrawn

    async def write():
        learned.append(await completion_of(write_for))

    done = start(write())
    done.cancel()
    assert outcome_of(done) == [CancelledError]
    waiting.pop().callback("committed")
    assert learned == ["committed"]


@pytest.mark.logs_errors
def test_a_detached_deferred_logs_only_an_unhandled_failure_and_at_once():
    handled, unhandled = Deferred(), Deferred()
    with capturedLogs() as events:
        detach(succeed(1))
        detach(handled.addErrback(lambda _: None))
        detach(unhandled)
        handled.errback(KeyError())
        unhandled.errback(ValueError())
    assert [event["log_failure"].type for event in events] == [ValueError]
    assert outcome_of(unhandled) == [None]
