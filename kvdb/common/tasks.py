"""
Runs the coroutines that serve requests.

Twisted's runner of coroutines needs a Deferred for each wait, which costs more CPU time
than all the rest of a read.  A `Task` needs none.  Its coroutine may await:

* other coroutines of this kind, such as `context.barrier(request)` or `turns.turn()`;
* `completion_of` a function that reports to a `Completion`;
* `wait_for` a Deferred.

Code outside a task calls `start` to get a Deferred.  `Deferred.fromCoroutine` and
`maybeDeferred` cannot run these coroutines.  A Deferred that nobody waits for goes to
`detach`.

Rules:

* A cancelled task fails at every later wait.  So a clean-up must not wait: if it has
  to write, it starts a task of its own, as `kvdb.api.etcd.services.queue` does.
* A Deferred is never awaited directly.  One that has fired would not pass through the
  task, which could then not fail there.  A task warns of such an `await` whenever the
  Deferred has not fired, and the tests turn that warning into an error.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Coroutine, Generator
from types import coroutine
from typing import Any, Generic, ParamSpec, Protocol, TypeAlias, TypeVar, cast, overload

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

log = Logger()

P = ParamSpec("P")
T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)

Wait: TypeAlias = Coroutine[Any, Any, T]
"""What a coroutine under a `Task` awaits to get a `T`."""

_Outcome = tuple[Any, BaseException | None]


class Completion(Protocol[T_contra]):
    """
    Receives the result or the error of one request, exactly once.  A Deferred
    implements this interface, and frequent requests use cheaper objects.

    Neither method may raise: no caller would handle the exception.
    """

    def callback(self, result: T_contra, /) -> None:
        """Receive the result of a request that has succeeded."""

    def errback(self, fail: BaseException, /) -> None:
        """Receive the error of a request that failed or has an unknown outcome."""


class BareAwaitWarning(RuntimeWarning):
    """A coroutine under a `Task` has awaited a Deferred without `wait_for`."""


class Task(Generic[T]):
    """
    A running coroutine, and the `Completion` of whatever it waits for.  A subclass
    receives the coroutine's result or its exception.

    @ivar coroutine: what the task runs.  It starts with the first `callback(None)`.
    """

    __slots__ = (
        *("_deferred", "_immediate", "_is_cancelled", "_is_running", "_withdraw"),
        "coroutine",
    )

    coroutine: Wait[T]

    def __init__(self) -> None:
        self._deferred: Deferred[Any] | None = None  # the last one that it waited for
        self._withdraw: Callable[[], None] | None = None  # of the last function
        self._immediate: _Outcome | None = None  # arrived while `_is_running`
        self._is_cancelled = self._is_running = False

    def succeeded(self, result: T) -> None:
        """Receive the coroutine's result."""
        raise NotImplementedError

    def failed(self, error: BaseException) -> None:
        """Receive the coroutine's exception."""
        raise NotImplementedError

    def callback(self, result: Any, error: BaseException | None = None, /) -> None:
        """Continue the coroutine with `result`, or raise `error` in it."""
        if self._is_running:
            # The wait has ended before it returned.  The loop below continues, because
            # recursion would make the stack grow with each such wait.
            self._immediate = result, error
            return
        self._is_running = True
        while True:
            try:
                if error is None:
                    awaited = self.coroutine.send(result)
                else:
                    awaited = self.coroutine.throw(error)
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
                elif awaited is None:
                    result = error = None
                    continue
                else:
                    self._deferred = deferred = _deferred_in(awaited)
                    deferred.addCallbacks(self.callback, self._deferred_failed)
            except Exception as raised:
                error = raised
                continue
            if self._immediate is None:
                self._is_running = False
                return
            (result, error), self._immediate = self._immediate, None
        self.succeeded(result)

    def errback(self, error: BaseException, /) -> None:
        """Raise `error` in the coroutine."""
        self.callback(None, error)

    def _deferred_failed(self, failure: Failure) -> None:
        assert failure.value is not None, "a failure without its exception"
        self.callback(None, failure.value.with_traceback(failure.tb))

    def cancel(self) -> None:
        """
        Cancel the Deferred that the coroutine waits for, and raise `CancelledError` at
        each of its further waits.  A write that is held back is withdrawn.  One in
        flight cannot be, so the coroutine learns its outcome.  The wait for a read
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


def _deferred_in(awaited: Any) -> Deferred[Any]:
    """Return the Deferred of a wait.  `wait_for` marks it by putting it in a tuple."""
    if isinstance(awaited, Deferred):
        warnings.warn(
            "a task awaits a Deferred directly: use wait_for", BareAwaitWarning, 2
        )
        return awaited
    deferred: Deferred[Any] = awaited[0]
    return deferred


def _abandon(awaited: object) -> None:
    """Cancel the Deferred of a wait if it has one, and ignore its failure."""
    if not (awaited is None or callable(awaited)):
        _deferred_in(awaited).addErrback(lambda _: None).cancel()


class _DeferredTask(Task[T]):
    def __init__(self, work: Wait[T]) -> None:
        super().__init__()
        self.coroutine = work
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


def start(work: Wait[T]) -> Deferred[T]:
    """Start `work` as a task, and return a Deferred that fires with its result."""
    task = _DeferredTask(work)
    done = task.done
    assert done is not None, "a task has ended before its start"
    task.callback(None)
    return done


def detach(deferred: Deferred[Any]) -> None:
    """
    Let `deferred` go on although nobody waits for it.  Its own callbacks must handle
    the failures that are expected.  Any other is a bug, and is logged at once, whereas
    Twisted would report it only when it collects the Deferred.
    """
    deferred.addErrback(_log_failure)


def _log_failure(failure: Failure) -> None:
    log.failure("work in the background has failed", failure)


def _suspending(function: Callable[P, Generator[Any, Any, T]]) -> Callable[P, Wait[T]]:
    """
    Make a generator function awaitable.  It gets the type of a coroutine function, so
    that the type checker reports a call that is not awaited.
    """
    return cast("Callable[P, Wait[T]]", coroutine(function))


@_suspending
def _suspend(awaited: object) -> Generator[Any, Any, Any]:
    return (yield awaited)


@_suspending
def completion_of(
    ask: Callable[[Completion[T]], Callable[[], None] | None],
) -> Generator[Any, T, T]:
    """
    Call `ask` with the task as its `Completion`, and wait for the result or the error.

    If `ask` returns a function, a cancellation calls that, and the wait goes on.
    Otherwise a cancellation ends the wait.  A cancelled task does not call `ask`.
    """
    return (yield ask)


@overload
def wait_for(awaited: Deferred[T] | Wait[T]) -> Wait[T]: ...
@overload
def wait_for(awaited: Deferred[T] | Wait[T] | None) -> Wait[T | None]: ...
def wait_for(awaited: Deferred[Any] | Wait[Any] | None) -> Any:
    """
    Wait for a Deferred or a coroutine.  With None, only fail if the task is cancelled.
    """
    if awaited is None:
        return _suspend(None)
    return _suspend((awaited,)) if isinstance(awaited, Deferred) else awaited


@_suspending
def ready(result: T) -> Generator[Any, Any, T]:
    """Return `result` at once, unless the task is cancelled."""
    yield None
    return result
