"""
Calls with one request and many responses, which are made as the client reads them.

Rules: one response is made in a turn; however the call ends, its generator is closed.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, TypeAlias

from attrs import define
from google.protobuf.message import Message
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.etcd.backend import Backend
from kvdb.etcd.calls import UNREAD_SECONDS, Responses
from kvdb.etcd.errors import deadline_exceeded, error_of
from kvdb.telemetry.limits import Limit

log = Logger(namespace="kvdb.etcd")

Messages: TypeAlias = Generator[Message | bytes | None, None, None]
"""Responses; None stands for a turn's work that has made none."""


@define(slots=True, eq=False)
class PacedCall:
    """
    The `Requests` of such a call.

    @param allow: refuses a request, or returns or fires once it can be served.
    @param respond: makes its responses.
    """

    _backend: Backend
    _responses: Responses
    _allow: Callable[[Any], Any]
    _respond: Callable[[Any], Messages]
    _messages: Messages | None = None
    _stall: IDelayedCall | None = None
    _has_ended: bool = False

    def received(self, message: Any) -> None:
        allowed: Deferred[Any] = maybeDeferred(self._allow, message)
        allowed.addCallback(lambda _: self._backend.turns.turn())
        allowed.addCallbacks(lambda _: self._start(message), self._failed)

    def _start(self, request: Any) -> None:
        if not self._has_ended:
            self._messages = self._respond(request)
            self.next_turn()

    def next_turn(self) -> None:
        """Send the next response."""
        if self._stall is not None or self._messages is None:
            return  # `resume` continues
        try:
            message = next(self._messages)
        except StopIteration:
            self._responses.finish()
        except Exception:
            self._failed(Failure())
        else:
            self._backend.turns.wait(self)
            if message is not None:
                self._responses.send(message)

    def _failed(self, failure: Failure) -> None:
        self._responses.fail(error_of(failure))

    def half_closed(self) -> None: ...

    def pause(self) -> None:
        if self._stall is None and not self._has_ended:
            self._stall = self._backend.clock.callLater(UNREAD_SECONDS, self._abort)

    def resume(self) -> None:
        self._cancel_stall()
        if self._messages is not None:
            self._backend.turns.wait(self)

    def _abort(self) -> None:
        self._stall = None
        log.info(
            "a snapshot or range was aborted: its client read nothing for {s:g} s",
            s=UNREAD_SECONDS,
        )
        self._responses.fail(deadline_exceeded(limit=Limit.UNREAD_TIME))

    def _cancel_stall(self) -> None:
        if self._stall is not None:
            self._stall.cancel()
            self._stall = None

    def stopped(self) -> None:
        self._has_ended = True
        self._cancel_stall()
        self._backend.turns.forget(self)
        if self._messages is not None:
            self._messages.close()
            self._messages = None
