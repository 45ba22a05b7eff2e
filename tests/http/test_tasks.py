"""Generators that wait for completions and Deferreds."""

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail, succeed

from kvdb.http.tasks import Stepwise


def outcome_of(done):
    found = []
    done.addCallbacks(found.append, lambda failure: found.append(failure.type))
    return found


@Stepwise
def collect(*awaited):
    """Wait for each of `awaited`; return the results, and the types of the errors."""
    found = []
    for one in awaited:
        try:
            found.append((yield one))
        except Exception as error:
            found.append(type(error))
    return found


def test_each_kind_of_wait_gives_its_result_or_its_error():
    waiting, later = [], Deferred()
    done = outcome_of(
        collect(
            b"plain",
            succeed(1),
            fail(KeyError()),
            lambda task: task.callback(2),
            lambda task: task.errback(ValueError()),
            lambda task: 1 / 0,
            waiting.append,
            later,
        )
    )
    waiting.pop().callback(3)
    assert done == []
    later.errback(OSError())
    errors = KeyError, ValueError, ZeroDivisionError, OSError
    assert done == [[b"plain", 1, errors[0], 2, *errors[1:3], 3, errors[3]]]


def test_an_exception_of_the_generator_fails_its_deferred():
    @Stepwise
    def broken():
        yield None
        raise KeyError

    assert outcome_of(broken()) == [KeyError]


@pytest.mark.parametrize("make", [succeed, lambda n: lambda task: task.callback(n)])
def test_waits_that_end_at_once_do_not_use_up_the_stack(make):
    assert outcome_of(collect(*map(make, range(3000)))) == [list(range(3000))]


def test_cancelling_ends_the_current_wait_and_all_later_ones():
    cancelled, started = [], []
    first, second = Deferred(cancelled.append), Deferred(cancelled.append)
    done = collect(first, second, started.append)
    done.cancel()
    assert outcome_of(done) == [[CancelledError] * 3]
    assert (cancelled, started) == ([first, second], [])


def test_a_cancelled_generator_still_learns_the_outcome_of_its_write():
    waiting, learned = [], []

    def write_for(caller):
        waiting.append(caller)
        return lambda: None  # a write in flight cannot be withdrawn

    @Stepwise
    def write():
        learned.append((yield write_for))

    done = write()
    done.cancel()
    assert outcome_of(done) == [CancelledError]
    waiting.pop().callback("committed")
    assert learned == ["committed"]


def test_a_decorated_method_gets_its_own_object():
    class Account:
        def __init__(self, balance):
            self.balance = balance

        @Stepwise
        def plus(self, amount):
            return self.balance + (yield amount)

    small, large, amount = Account(1).plus, Account(100), Deferred()
    done = small(amount)
    assert outcome_of(Account.plus(large, 5)) == [105]
    amount.callback(2)
    assert outcome_of(done) == [3]
