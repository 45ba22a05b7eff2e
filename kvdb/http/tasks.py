"""
Runs the generators that serve requests.

A task needs no Deferred for a wait.  A coroutine does, and that costs more CPU time
than all the rest of a read.  Under a `Task`, a generator may yield:

* a function that takes a `Completion`, such as `Database.read_for`.  The task calls it
  with itself, and continues with the result or the error that it is given.  If that
  function returns another, the task calls this one when it is cancelled, and goes on
  waiting.  Otherwise a cancellation ends the wait;
* a Deferred, for which the task waits;
* any other value, which it gets back at once.

One generator calls another with `yield from`.

Rules:

* A cancelled task fails at every later wait.  So a clean-up must not wait: if it has
  to write, it starts a task of its own, as `kvdb.etcd.services.queue` does.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import update_wrapper
from types import MethodType
from typing import Any, Concatenate, Generic, ParamSpec, TypeAlias, TypeVar, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

P = ParamSpec("P")
Q = ParamSpec("Q")
S = TypeVar("S")
T = TypeVar("T")

Steps: TypeAlias = Generator[Any, Any, T]
"""The return type of a generator whose result is a `T`, and which runs as a `Task`."""

_Outcome = tuple[Any, BaseException | None]


class Task(Generic[T]):
    """
    A running generator, and the `Completion` of whatever it waits for.  A subclass
    receives the generator's result or its exception.

    @ivar steps: the generator, which starts with the first `callback(None)`.
    """

    __slots__ = (
        *("_deferred", "_immediate", "_is_cancelled", "_is_running", "_withdraw"),
        "steps",
    )

    steps: Steps[T]

    def __init__(self) -> None:
        self._deferred: Deferred[Any] | None = None  # the last one that it waited for
        self._withdraw: Callable[[], None] | None = None  # of the last function
        self._immediate: _Outcome | None = None  # arrived while `_is_running`
        self._is_cancelled = self._is_running = False

    def succeeded(self, result: T) -> None:
        """Receive the generator's result."""
        raise NotImplementedError

    def failed(self, error: BaseException) -> None:
        """Receive the generator's exception."""
        raise NotImplementedError

    def callback(self, result: Any, error: BaseException | None = None, /) -> None:
        """Continue the generator with `result`, or raise `error` in it."""
        if self._is_running:
            # The wait has ended before it returned.  The loop below continues, because
            # recursion would make the stack grow with each such wait.
            self._immediate = result, error
            return
        self._is_running = True
        while True:
            try:
                if error is None:
                    awaited = self.steps.send(result)
                else:
                    awaited = self.steps.throw(error)
            except StopIteration as end:
                result = end.value
                break
            except Exception as escaped:
                self.failed(escaped)
                return
            try:
                if self._is_cancelled:
                    _abandon(awaited)
                    raise CancelledError
                if callable(awaited):
                    self._withdraw = awaited(self)
                elif isinstance(awaited, Deferred):
                    self._deferred = awaited
                    awaited.addCallbacks(self.callback, self._deferred_failed)
                else:
                    result, error = awaited, None
                    continue
            except Exception as raised:
                error = raised
                continue
            if self._immediate is None:
                self._is_running = False
                return
            (result, error), self._immediate = self._immediate, None
        self.succeeded(result)

    def errback(self, error: BaseException, /) -> None:
        """Raise `error` in the generator."""
        self.callback(None, error)

    def _deferred_failed(self, failure: Failure) -> None:
        assert failure.value is not None, "a failure without its exception"
        self.callback(None, failure.value.with_traceback(failure.tb))

    def cancel(self) -> None:
        """
        Cancel the Deferred that the generator waits for, and raise `CancelledError` at
        each of its further waits.  A write that is held back is withdrawn.  One in
        flight cannot be, so the generator learns its outcome.  The wait for a read
        barrier ends at once, so that nothing is read for a client that has left.
        """
        self._is_cancelled = True
        if self._withdraw is not None:
            self._withdraw()
        if self._deferred is not None:
            self._deferred.cancel()
        if self._withdraw is None and not self._is_running:
            # The task ends here, and ignores the result that the barrier has later.
            self.errback(CancelledError())


def _abandon(awaited: object) -> None:
    """Cancel `awaited` if it is a Deferred, and ignore its failure."""
    if isinstance(awaited, Deferred):
        awaited.addErrback(lambda _: None).cancel()


class _DeferredTask(Task[T]):
    def __init__(self, steps: Steps[T]) -> None:
        super().__init__()
        self.steps = steps
        self.done: Deferred[T] | None = Deferred(lambda _: self.cancel())

    def _take(self) -> Deferred[T] | None:
        """Return the Deferred unless it was cancelled, and end the cycle with it."""
        done, self.done = self.done, None
        return None if done is None or done.called else done

    def succeeded(self, result: T) -> None:
        if (done := self._take()) is not None:
            done.callback(result)

    def failed(self, error: BaseException) -> None:
        if (done := self._take()) is not None:
            done.errback(Failure(error))


def start(steps: Steps[T]) -> Deferred[T]:
    """Start the generator `steps`, and return a Deferred that fires with its result."""
    task = _DeferredTask(steps)
    done = task.done
    assert done is not None, "a task has ended before its start"
    task.callback(None)
    return done


def wait_for(awaited: object) -> Steps[Any]:
    """Wait for anything that a task may yield, and return its result."""
    return (yield awaited)


class Stepwise(Generic[P, T]):
    """
    A decorator for a generator function or method.  A call starts the generator as a
    task, and returns a Deferred of its result.  For a function, another generator can
    avoid that cost with `yield from function.steps(...)`.

    @ivar steps: the generator function.
    """

    def __init__(self, steps: Callable[P, Steps[T]]) -> None:
        update_wrapper(self, steps)
        self.steps = steps

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        return start(self.steps(*args, **kwargs))

    def __get__(
        self: Stepwise[Concatenate[S, Q], T], instance: S, owner: type | None = None
    ) -> Callable[Q, Deferred[T]]:
        """Bind a decorated method to `instance`, as Python does with a function."""
        return cast(Any, self) if instance is None else MethodType(self, instance)
