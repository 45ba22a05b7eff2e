"""
Calls with one request and many responses, which are produced as the client reads them.

Rules: each turn produces at most one response of a call, and the generator of the
responses is closed however the call ends.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable
from typing import Any, TypeAlias

from attrs import define
from google.protobuf.message import Message
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.calls import UNREAD_SECONDS, Responses
from kvdb.api.etcd.errors import deadline_exceeded, error_of
from kvdb.common.tasks import Wait, detach, start
from kvdb.core.telemetry.limits import Limit

log = Logger(namespace="kvdb.etcd")

Messages: TypeAlias = Generator[Message | bytes | int | None, None, None]
"""
A generator of a call's responses.  It yields None, so that other requests can run, when
it has worked for a while without producing a response.  It yields a number to wait
until a large read of that many bytes may go on (`kvdb.common.large_reads`).
"""


@define(slots=True, eq=False)
class PacedCall:
    """
    Serves a call with one request and many responses, which are produced only as fast
    as the client reads them.

    @param allow: validates the request.  It raises to refuse the request, and otherwise
        waits for a turn that has time for the first response.
    @param respond: returns the generator of the responses to the request.
    @param connection: see `Caller.connection`.
    """

    _backend: Backend
    _responses: Responses
    _allow: Callable[[Any], Wait[None]]
    _respond: Callable[[Any], Messages]
    _connection: Hashable = None
    _messages: Messages | None = None
    _unread_timeout: IDelayedCall | None = None
    _has_sent: bool = False
    _has_ended: bool = False
    _postponed_request: Any = None

    def received(self, message: Any) -> None:
        async def allow() -> None:
            await self._allow(message)

        detach(
            start(allow()).addCallbacks(lambda _: self._start(message), self._failed)
        )

    def _start(self, request: Any) -> None:
        if self._has_ended:
            return
        if self._unread_timeout is not None:
            # The store must be opened in the turn in which the request is allowed, so
            # `resume` has the request checked again.
            self._postponed_request = request
        else:
            self._messages = self._respond(request)
            self.next_turn()

    def next_turn(self) -> None:
        """Produce and send the call's next response, unless the call is paused."""
        if self._unread_timeout is not None or self._messages is None:
            return  # `resume` continues
        try:
            message = next(self._messages)
        except StopIteration:
            self._responses.finish()
        except Exception:
            self._failed(Failure())
        else:
            if isinstance(message, int):
                large_reads = self._backend.turns.large_reads
                large_reads.wait(self, self._connection, message, self._has_sent)
                return
            self._backend.turns.wait(self)
            if message is not None:
                self._has_sent = True
                self._responses.send(message)

    def _failed(self, failure: Failure) -> None:
        self._responses.fail(error_of(failure))

    def half_closed(self) -> None: ...

    def pause(self) -> None:
        # The generator holds a view of the store, which keeps old files on disk.
        # Without a timeout, a client that never reads again would keep them for ever.
        if self._unread_timeout is None and not self._has_ended:
            self._unread_timeout = self._backend.clock.callLater(
                UNREAD_SECONDS, self._abort
            )

    def resume(self) -> None:
        self._cancel_unread_timeout()
        if self._messages is not None:
            self._backend.turns.wait(self)
        elif self._postponed_request is not None:
            request, self._postponed_request = self._postponed_request, None
            self.received(request)

    def _abort(self) -> None:
        self._unread_timeout = None
        if self._responses.is_queued:
            self.pause()
            return
        log.info(
            "a snapshot or range was aborted: its client read nothing for {s:g} s",
            s=UNREAD_SECONDS,
        )
        self._responses.fail(deadline_exceeded(limit=Limit.UNREAD_TIME))

    def _cancel_unread_timeout(self) -> None:
        if self._unread_timeout is not None:
            self._unread_timeout.cancel()
            self._unread_timeout = None

    def stopped(self) -> None:
        self._has_ended = True
        self._cancel_unread_timeout()
        self._backend.turns.forget(self)
        if self._messages is not None:
            self._messages.close()
            self._messages = None
