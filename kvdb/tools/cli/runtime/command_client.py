"""
The client that `kvdbctl` commands use, with timeouts for a person who is waiting.

Another endpoint is tried after at most half of the timeout if a member is silent.  An
explicit timeout also limits calls that may otherwise take longer.  Without an explicit
timeout, a command fails at once if all endpoints refuse its first connections.  Once
any endpoint has not refused, the command keeps retrying, and so outlasts restarts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from typing import Any, Final

from kvdb.client import lazy_model as model
from kvdb.client.client import Client
from kvdb.client.errors import Unavailable
from kvdb.client.network.blocking import BlockingTransport
from kvdb.client.network.calls import Attempts, Calls, Wiring
from kvdb.client.network.exchange import REASONS, HTTPRequest, HTTPResponse, Transport
from kvdb.client.settings import Clock

COMMAND_SECONDS: Final = 8.0
"""
The timeout of a command's calls, in seconds, if `--timeout` is not given.  It is longer
than the 7 s that a member gives a request, so that a slow cluster can still respond.
"""

SILENT_MEMBER_SECONDS: Final = 2.5
"""The most seconds that a command waits for one member before it also tries another."""

LEAST_SECONDS: Final = 0.1
"""The timeout in seconds of a further request after a command's time is used up."""

START_A_MEMBER: Final = (
    'No member runs there: start one with "kvdb", or set --endpoints to HOST:PORT of'
    ' one. "kvdbctl health --wait 30" waits for a start.'
)


class _CommandCalls(Calls):
    """
    The retry policy of a `kvdbctl` command, which gives up sooner than the library's.

    @ivar fails_fast: whether the next call fails as soon as all endpoints have refused
        its connections.
    @ivar limit: the value of `--timeout`, in seconds; None if it was not given.
    @ivar until: the deadline for requests to single members.
    """

    fails_fast = False
    limit: float | None = None
    until: float | None = None
    _impatient: Attempts | None = None

    async def retry(
        self, attempts: Attempts, deadline: float, is_stream: bool
    ) -> tuple[HTTPResponse, Any]:
        if self.fails_fast:
            self.fails_fast, self._impatient = False, attempts
        try:
            return await super().retry(attempts, deadline, is_stream)
        except Unavailable as error:
            if self._all_refused(attempts):
                error.hint = START_A_MEMBER
            raise

    def gives_up_early(self, attempts: Attempts) -> bool:
        is_impatient = attempts is self._impatient
        return is_impatient and self._all_refused(attempts) and not attempts.unknown

    def _all_refused(self, attempts: Attempts) -> bool:
        reasons = {attempts.last.get(url) for url in self.endpoints.urls}
        return reasons == {REASONS["ConnectionRefusedError"]}

    async def for_long_request(self, probe: HTTPRequest, seconds: float) -> Calls:
        begun = self.reactor.seconds()
        calls = await super().for_long_request(probe, seconds)
        if self.limit is None:
            return calls
        left = max(begun + self.limit - self.reactor.seconds(), LEAST_SECONDS)
        return calls.within(left, left)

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

    def __init__(
        self, reactor: Any, *given: Any, timeout: float | None = None, **more: Any
    ) -> None:
        """
        Create the client of a command.

        @param reactor: a reactor, or a `Clock` for a client whose calls block.  That
            client has no watches or kept leases.
        @param timeout: the value of `--timeout`, in seconds; None if it was not given.
        """

        def make_calls(*parts: Any) -> Calls:
            calls = self._policy = _CommandCalls(*parts)
            calls.fails_fast = timeout is None
            calls.limit = calls.stream_seconds = timeout
            if len(calls.endpoints.urls) > 1:
                most = min(calls.timeout / 2, SILENT_MEMBER_SECONDS)
                calls.attempt_timeout = min(calls.attempt_timeout, most)
            else:
                # The endpoint may have further addresses.  This shortens only the wait
                # before a second attempt, and not the time of a request without one.
                calls.silences.patience[calls.endpoints.current] = calls.timeout / 2
            return calls

        transport: Callable[..., Transport] | None = None  # over the caller's agent
        if isinstance(reactor, Clock):
            transport = BlockingTransport
        elif "agent" not in more:
            from kvdb.client.network.on_reactor import ReactorTransport  # and Twisted

            transport = partial(ReactorTransport, reactor)
        more["timeout"] = COMMAND_SECONDS if timeout is None else timeout
        super().__init__(Wiring(reactor, transport, make_calls), *given, **more)
        if isinstance(reactor, Clock):
            # A short command has just read its secret.  And `user passwd` must not wait
            # for a file that will get the password only when the command prints it.
            self._calls.login = None

    async def members(self, *, of_leader: bool = False) -> Sequence[model.Member]:
        """
        Return the members of the cluster.  Later requests to single members share this
        call's deadline.
        """
        calls = self._policy
        calls.until = calls.reactor.seconds() + calls.timeout
        return await super().members(of_leader=of_leader)


def with_one_round(client: Client, seconds: float) -> Client:
    """Return a view of `client` whose calls try all endpoints within `seconds`."""
    view, calls = copy(client), client._calls
    seconds = min(seconds, calls.timeout)
    view._calls = calls.within(seconds, seconds / max(2, len(calls.endpoints.urls)))
    return view


def for_side_question(client: Client) -> Client:
    """
    Return a view of `client` for a call that a command can do without.  It takes at
    most a quarter of the timeout, and fails at once if all endpoints refuse it.
    """
    view = with_one_round(client, client._calls.timeout / 4)
    if isinstance(view._calls, _CommandCalls):
        view._calls.fails_fast = True
    return view
