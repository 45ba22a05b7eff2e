"""
The client that `kvdbctl` commands use, with timeouts for a person who is waiting.

A silent member gets at most half of the timeout if there is another endpoint.  An
explicit timeout also limits calls that may otherwise take longer.  Without an explicit
timeout, a command fails at once if all endpoints refuse its first connections.  Once
any endpoint has not refused, the command keeps retrying, and so outlasts restarts.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from typing import Any, Final

from kvdb.client import lazy_model as model
from kvdb.client.client import Client
from kvdb.client.errors import Unavailable
from kvdb.client.network.calls import Attempts, Calls
from kvdb.client.network.exchange import REASONS, HTTPRequest, HTTPResponse

COMMAND_SECONDS: Final = 5.0
"""The timeout of a command's calls, in seconds, if `--timeout` is not given."""

LEAST_SECONDS: Final = 0.1
"""The timeout in seconds of a further request after a command's time is used up."""

START_A_MEMBER: Final = (
    'No member runs there: start one with "kvdb", or set --endpoints to HOST:PORT of'
    ' one. "kvdbctl health --wait 30" waits for a start.'
)


@dataclass(eq=False, repr=False)
class _CommandCalls(Calls):
    """
    The retry policy of a `kvdbctl` command, which gives up sooner than the library's.

    @ivar fails_fast: whether the next call fails as soon as all endpoints have refused
        its connections.
    @ivar until: the deadline for requests to single members.
    """

    fails_fast: bool = field(default=False, init=False)
    until: float | None = field(default=None, init=False)

    async def _retry(
        self, attempt: Any, request: HTTPRequest, attempts: Attempts, deadline: Any
    ) -> Any:
        fails_fast, self.fails_fast = self.fails_fast, False

        def all_refused() -> bool:
            reasons = {attempts.last.get(url) for url in self.endpoints.urls}
            return reasons == {REASONS["ConnectionRefusedError"]}

        async def checked(*given: Any) -> Any:
            result = await attempt(*given)
            if result is None and fails_fast and all_refused() and not attempts.unknown:
                raise attempts.given_up()
            return result

        try:
            return await super()._retry(checked, request, attempts, deadline)
        except Unavailable as error:
            if all_refused():
                error.hint = START_A_MEMBER
            raise

    async def ask_one(self, endpoint: str, request: HTTPRequest) -> HTTPResponse:
        if self.until is None:
            return await super().ask_one(endpoint, request)
        half = max((self.until - self.reactor.seconds()) / 2, LEAST_SECONDS)
        calls = self.within(self.timeout, min(half, self.attempt_timeout))
        return await calls.ask_one(endpoint, request)


class CommandClient(Client):
    """
    The `Client` of a `kvdbctl` command.  It leaves a silent member sooner, and without
    an explicit timeout it fails at once if all endpoints refuse its first connections.
    """

    _calls: _CommandCalls

    def __init__(self, *given: Any, timeout: float | None = None, **more: Any) -> None:
        """
        Create the client of a command.

        @param timeout: the value of `--timeout`, in seconds; None if it was not given.
        """
        more["timeout"] = COMMAND_SECONDS if timeout is None else timeout
        super().__init__(*given, **more)
        self._timeout = timeout
        self._stream_seconds = timeout or self._stream_seconds
        parts = {f.name: getattr(self._calls, f.name) for f in fields(Calls) if f.init}
        calls = self._calls = _CommandCalls(**parts)
        calls.fails_fast = timeout is None
        if len(self.endpoints) > 1:
            calls.attempt_timeout = min(calls.attempt_timeout, calls.timeout / 2)

    async def members(self, *, of_leader: bool = False) -> Sequence[model.Member]:
        """
        Return the members of the cluster.  Later requests to single members share this
        call's deadline.
        """
        self._calls.until = self._reactor.seconds() + self._calls.timeout
        return await super().members(of_leader=of_leader)

    async def _long_calls(self, stale: bool = False) -> Calls:
        begun = self._reactor.seconds()
        calls = await super()._long_calls(stale)
        if self._timeout is None:
            return calls
        left = max(begun + self._timeout - self._reactor.seconds(), LEAST_SECONDS)
        return calls.within(left, left)
