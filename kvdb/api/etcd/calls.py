"""
Calls: the interface between the services of etcd's API and their transports.

A service is one function for each method.  Neither it nor the transport (`rpc` for
gRPC, `gateway` for JSON) knows the other::

    def range(request: RangeRequest, caller: Caller) -> RangeResponse: ...

    services = {"etcdserverpb.KV/Range": range}

Rules:

* A service raises an `EtcdError`, or a `DatabaseError`, which the transport maps
  (`kvdb.api.etcd.errors.error_of`).  Anything else is an internal error.
* `Requests.received` and `half_closed` may raise these errors too, which ends the call.
  The other methods of `Requests` may not raise.
* What is sent after the end of a call is ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import Any, Final, Protocol, TypeAlias

from attrs import define, field, frozen
from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from kvdb.api.activity.action import Action
from kvdb.api.etcd.errors import EtcdError
from kvdb.api.etcd.messages import AuthEnableRequest, AuthEnableResponse, Method
from kvdb.common.tasks import Completion, Wait, completion_of, start, wait_for
from kvdb.core.database import Withdraw

UNREAD_SECONDS: Final = 60.0
"""
Seconds for which a client may read nothing of a long response before its call is
aborted.  An unfinished response keeps the storage engine from deleting old files.
"""


# The class is not frozen, because that would double the cost of starting a call.
@define(slots=True, eq=False)
class Caller:
    """
    The client of one call, with its credentials and deadline.  Never modified.

    @ivar metadata: gRPC's metadata or the HTTP headers, by lower-case name, such as
        `token`, `hasleader` and `authorization`.
    @ivar address: the client's IP address.
    @ivar certificate_name: the common name in the client's certificate, if it has one.
    @ivar deadline: the time, in seconds of the clock, at which the call is ended.
    @ivar action: describes the call to the audit log and `top`; None if unobserved.
    @ivar connection: identifies the client's connection, equal for all its calls.
    @ivar has_certificate: whether the client has a verified one; None without TLS.
    """

    metadata: Mapping[str, str] = field(repr=False)  # some are secret
    address: str = ""
    certificate_name: str | None = None
    deadline: float | None = None
    action: Action | None = None
    connection: Hashable = field(default=None, repr=False)
    has_certificate: bool | None = None

    def note_write(self, revision: int) -> None:
        """Tell the audit log the revision of a write, if the response lacks it."""
        if self.action is not None:
            self.action.revision = revision

    @property
    def requires_leader(self) -> bool:
        """
        Whether the client wants the call to fail if this member knows no leader (see
        `kvdb.api.etcd.required_leader`).
        """
        return self.metadata.get("hasleader") == "true"


@frozen(slots=True, eq=False)
class LongResponse:
    """
    A response that is too long to be held in memory.

    @ivar length: the length of the serialized message, in bytes; less than 4 GiB.
    @ivar pieces: the serialized message.  Each piece is produced in about a
        millisecond, once the client can receive more.  A piece is itself a valid
        protobuf message with some of the fields, and the elements of a repeated field
        are in consecutive pieces.
    @ivar close: releases what the pieces are made from; always called once, also if not
        all pieces were taken.
    @ivar head: the response to a write without its repeated field, serialized, which
        tells the audit log what has changed.
    """

    length: int
    pieces: Iterator[bytes]
    close: Callable[[], None]
    head: bytes = b""


UnaryResponse: TypeAlias = Message | bytes | LongResponse
"""The response of a unary method: a message, a serialized one, or one in pieces."""


@define(slots=True, eq=False)
class Pending:
    """
    A response that waits for one result from the database, without a task.

    Most calls wait in this way, and a task with its Deferred would cost as much CPU
    time as the rest of such a call.

    @ivar ask: starts the database operation, and is given the callback object that
        receives its result or error.  It is called once.  For a write it returns the
        function that withdraws it.
    @ivar respond: builds the response from the operation's result, or raises.
    """

    ask: Callable[[Completion[Any]], Withdraw | None]
    respond: Callable[[Any], Reply]


Reply: TypeAlias = UnaryResponse | Pending | Wait[UnaryResponse] | Deferred[Any]
"""The response of a unary method, or what leads to it."""


async def response_of(reply: Reply) -> UnaryResponse:
    """Wait for the response to which `reply` leads."""
    while isinstance(reply, Pending):
        reply = reply.respond(await completion_of(reply.ask))
    return reply if isinstance(reply, UnaryResponse) else await wait_for(reply)


async def respond_after(
    allowed: Wait[object], respond: Callable[[], Reply]
) -> UnaryResponse:
    """Wait for `allowed`, and then for the response that `respond` leads to."""
    await allowed
    return await response_of(respond())


Unary: TypeAlias = Callable[[Any, Caller], Reply]
"""
The handler of a method with one request and one response.  It may be `async def`, and
then runs as a task (`kvdb.common.tasks`).

The task is cancelled when the client cancels the call or its deadline passes.
"""


def call_unary(service: Unary, request: Any, caller: Caller) -> Deferred[Any]:
    """Call the handler of a unary method, and return a Deferred of its response."""

    async def call() -> UnaryResponse:
        return await response_of(service(request, caller))

    return start(call())


class Responses(Protocol):
    """
    The transport's side of a streaming call, to which the service sends responses.
    """

    @property
    def is_full(self) -> bool:
        """
        Whether the client reads too slowly, so further responses pile up in memory.
        """

    @property
    def is_queued(self) -> bool:
        """Whether responses wait only for others that the client is reading."""

    def send(self, message: Message | bytes) -> None:
        """Send one response to the client, as a message or already serialized."""

    @staticmethod
    def encode_elements(kind: type[Message], serialized: bytes) -> bytes:
        """
        Convert a `serialized` response of the class `kind`, which has only elements of
        one repeated field, into the form that `send_piece` takes.  The result is the
        same for all calls of one transport, so they can share it.
        """

    def begin_long(self, head: Message, name: str, length: int) -> None:
        """
        Begin a response that is too long to be held in memory.  It has the fields of
        `head`, and in the repeated field `name` the elements that follow.  Until these
        are complete, nothing else may be sent, and `fail` aborts the call.

        @param length: the bytes of all results of `encode_elements`; more than 0.
        """

    def send_piece(self, data: bytes) -> None:
        """Send the next bytes of the elements that `begin_long` has announced."""

    def finish(self) -> None:
        """End the call with success."""

    def fail(self, error: EtcdError) -> None:
        """End the call with an error."""


class Requests(Protocol):
    """The service's side of a streaming call, which receives the client's requests."""

    def received(self, message: Any) -> None:
        """Handle the next request that the client has sent on the stream."""

    def half_closed(self) -> None:
        """
        Handle the end of the client's requests.  The call goes on until the service
        ends it; watches of JSON clients are half-closed from the beginning.
        """

    def stopped(self) -> None:
        """Release what the call holds.  Called once, however the call has ended."""

    def pause(self) -> None:
        """Stop sending responses, because `Responses.is_full` has become true."""

    def resume(self) -> None:
        """Continue to send responses, because `Responses.is_full` has become false."""


Streaming: TypeAlias = Callable[[Responses, Caller], Requests]
"""
The handler that starts a call of a method with several requests or responses.

If the method takes a single request, that request also arrives through
`Requests.received`, followed by `half_closed`.
"""

Services: TypeAlias = Mapping[str, Unary | Streaming]
"""The handlers of etcd's API by method name, such as `etcdserverpb.KV/Range`."""


ROTATE_KEY: Final = Method(
    "kvdb.Auth/RotateKey", AuthEnableRequest, AuthEnableResponse, False, False
)
"""
The call `/v3/auth/rotate-key`, which kvdb adds to etcd's calls for accounts.  It is
served only as JSON, and borrows an empty request and a response with only a header.
"""
