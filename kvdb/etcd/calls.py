"""
Calls: the interface between the services of etcd's API and what carries them.

A service is one function for each method.  Neither it nor the transport (`rpc` for
gRPC, `gateway` for JSON) knows the other::

    def range(request: RangeRequest, caller: Caller) -> RangeResponse: ...

    services = {"etcdserverpb.KV/Range": range}

Rules:

* A service raises an `EtcdError`, or a `DatabaseError`, which the transport maps
  (`kvdb.etcd.errors.error_of`).  Anything else is an internal error.
* `Requests.received` and `half_closed` may raise the same, which ends the call.  The
  other methods of `Requests` may not raise.
* What is sent after the end of a call is ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, Protocol, TypeAlias

from attrs import define, field, frozen
from google.protobuf.message import Message
from twisted.internet.defer import Deferred, maybeDeferred

from kvdb.database import Completion
from kvdb.etcd.errors import EtcdError

UNREAD_SECONDS: Final = 60.0
"""How long the client of a long response may read nothing: the engine keeps old files
meanwhile."""


@define(slots=True, eq=False)  # not frozen: that doubles the cost of a call's begin
class Caller:
    """
    Who calls, and under which conditions.  Constant.

    @ivar metadata: gRPC's metadata or the HTTP headers, by lower-case name; `token`,
        `hasleader` and `authorization` are among them.
    @ivar address: the client's IP address.
    @ivar certificate_name: the common name in the client's certificate, if it has one.
    @ivar deadline: when the call ends without a response, in seconds of the clock.
    """

    metadata: Mapping[str, str] = field(repr=False)  # some are secret
    address: str = ""
    certificate_name: str | None = None
    deadline: float | None = None

    @property
    def requires_leader(self) -> bool:
        """Whether the call is to fail without a leader: `kvdb.etcd.required_leader`."""
        return self.metadata.get("hasleader") == "true"


@frozen(slots=True, eq=False)
class LongResponse:
    """
    A response that is too long to be held in memory.

    @ivar length: of the serialized message, in bytes; less than 4 GiB.
    @ivar pieces: the serialized message.  Each piece is made in about a millisecond,
        once the client has room, and is a message by itself, with some of the fields;
        the elements of a repeated field are in consecutive pieces.
    @ivar close: releases what the pieces are made from; always called once, also if not
        all pieces were taken.
    """

    length: int
    pieces: Iterator[bytes]
    close: Callable[[], None]


UnaryResponse: TypeAlias = Message | bytes | LongResponse
"""A response; bytes are a serialized message."""


@define(slots=True, eq=False)
class Pending:
    """
    A response that waits for one outcome of the database.

    Most calls are of this kind, and a Deferred costs as much as the rest of them.

    @ivar ask: asks the database; called once.
    @ivar respond: makes the response from the outcome, or raises.
    """

    ask: Callable[[Completion[Any]], None]
    respond: Callable[[Any], UnaryResponse | Deferred[Any]]

    def as_deferred(self) -> Deferred[Any]:
        """The same as a Deferred."""
        done: Deferred[Any] = Deferred()
        self.ask(done)
        return done.addCallback(self.respond)


Unary: TypeAlias = Callable[[Any, Caller], UnaryResponse | Pending | Deferred[Any]]
"""
A method with one request and one response: a `UnaryResponse`, or a Deferred of one, or
what waits for it.

The Deferred is cancelled when the client cancels the call or its deadline passes.
"""


def call_unary(service: Unary, request: Any, caller: Caller) -> Deferred[Any]:
    """Call a method; the Deferred fires with its `UnaryResponse`."""
    response: Deferred[Any] = maybeDeferred(service, request, caller)
    return response.addCallback(
        lambda one: one.as_deferred() if isinstance(one, Pending) else one
    )


class Responses(Protocol):
    """Takes the responses of a streaming method."""

    @property
    def is_full(self) -> bool:
        """Whether the client reads too slowly: what is sent now is held in memory."""

    def send(self, message: Message | bytes) -> None:
        """Send a response; bytes are a serialized message."""

    def finish(self) -> None:
        """End the call with success."""

    def fail(self, error: EtcdError) -> None:
        """End the call with an error."""


class Requests(Protocol):
    """Takes the requests of a streaming method."""

    def received(self, message: Any) -> None:
        """The next request."""

    def half_closed(self) -> None:
        """
        There are no more requests.  The call goes on until the service ends it: watches
        of JSON clients are in this state from the beginning.
        """

    def stopped(self) -> None:
        """The call has ended, for whatever reason.  Called once."""

    def pause(self) -> None:
        """`Responses.is_full` has become true."""

    def resume(self) -> None:
        """`Responses.is_full` has become false."""


Streaming: TypeAlias = Callable[[Responses, Caller], Requests]
"""
Begins a call of a method with several requests or responses.

A single request comes through `Requests.received` too, followed by `half_closed`.
"""

Services: TypeAlias = Mapping[str, Unary | Streaming]
"""Functions by the name of their method, as in `kvdb.etcd.messages.METHODS`."""
