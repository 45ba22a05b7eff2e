"""
Calls that require a leader: those with the metadata `hasleader: true`.

Their clients would rather try another member than wait for this one.  Go's client sets
the metadata for `WithRequireLeader`, and on every stream that renews leases.

Rules, as in etcd's interceptors (server/etcdserver/api/v3rpc/interceptor.go):

* A member that knows no leader refuses such a call at once, whatever its method.
* A stream that has begun survives an ordinary election, and ends in an outage.

A unary call that has begun is not interrupted here, because it may have proposed a
write.  It ends within the request timeout; for waiting locks, see
`kvdb.api.etcd.services.queue`.
"""

from __future__ import annotations

from typing import Any, Final, Protocol, runtime_checkable

from attrs import define, field
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvdb.api.etcd import errors
from kvdb.api.etcd.calls import Caller, Requests, Responses, Services, Streaming, Unary
from kvdb.api.etcd.messages import METHODS
from kvdb.core.database import Database
from kvdb.core.health import Condition

OUTAGE_POLL_SECONDS: Final = 0.25
"""
Seconds between checks whether this member has known no leader for longer than an
election takes.  The checks run only while streams that require a leader are open.
"""


@runtime_checkable
class WritingRequests(Protocol):
    """The handler of a stream whose requests propose writes, such as lease renewals."""

    @property
    def has_writes_in_flight(self) -> bool:
        """Whether a write that the stream has proposed has no outcome yet."""


@define(slots=True, eq=False)
class RequiredLeader:
    """
    Refuses calls with the metadata `hasleader: true` while this member knows no leader,
    and ends streams with that metadata once it has known none for longer than an
    election takes.
    """

    _database: Database
    _clock: IReactorTime
    _streams: dict[_Stream, None] = field(factory=dict, init=False)
    _poll: IDelayedCall | None = field(default=None, init=False)

    def wrap(self, services: Services) -> Services:
        """Return `services` with each handler wrapped to honor `hasleader: true`."""
        return {name: self._wrap(name, call) for name, call in services.items()}

    def _wrap(self, name: str, service: Any) -> Unary | Streaming:
        health = self._database.health

        def unary(request: Any, caller: Caller) -> Any:
            if health.conditions:  # a healthy member need not read the metadata
                self._check(caller)
            return service(request, caller)

        def streaming(responses: Responses, caller: Caller) -> Any:
            self._check(caller)
            requests = service(responses, caller)
            return (
                self._add(requests, responses) if caller.requires_leader else requests
            )

        method = METHODS[name]
        return (
            streaming if method.client_streaming or method.server_streaming else unary
        )

    def _check(self, caller: Caller) -> None:
        conditions = self._database.health.conditions
        if Condition.NO_LEADER in conditions and caller.requires_leader:
            raise errors.no_leader()

    def _add(self, requests: Requests, responses: Responses) -> _Stream:
        stream = _Stream(self, requests, responses)
        self._streams[stream] = None
        if self._poll is None:
            self._poll = self._clock.callLater(OUTAGE_POLL_SECONDS, self._end_in_outage)
        return stream

    def remove(self, stream: _Stream) -> None:
        """Forget a stream that has ended, and stop polling if it was the last one."""
        del self._streams[stream]
        if not self._streams and self._poll is not None:
            self._poll.cancel()
            self._poll = None

    def _end_in_outage(self) -> None:
        self._poll = self._clock.callLater(OUTAGE_POLL_SECONDS, self._end_in_outage)
        if self._database.is_in_outage():
            for stream in list(self._streams):
                stream.end()


@define(slots=True, eq=False)
class _Stream:
    """
    Wraps the handler of a stream that requires a leader, so that the stream can be
    ended once this member has known no leader for longer than an election takes.
    """

    _owner: RequiredLeader
    _requests: Requests
    _responses: Responses

    def end(self) -> None:
        """End the stream because there is no leader."""
        requests = self._requests
        # A plain "no leader" would claim that nothing was changed, but a write in
        # flight may still commit.
        if isinstance(requests, WritingRequests) and requests.has_writes_in_flight:
            self._responses.fail(errors.after_changes("no leader"))
        else:
            self._responses.fail(errors.no_leader())

    def received(self, message: Any) -> None:
        self._requests.received(message)

    def half_closed(self) -> None:
        self._requests.half_closed()

    def stopped(self) -> None:
        self._owner.remove(self)
        self._requests.stopped()

    def pause(self) -> None:
        self._requests.pause()

    def resume(self) -> None:
        self._requests.resume()
