"""Calls of etcd's services without a transport."""

from __future__ import annotations

from typing import Any

from attrs import define, field
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.calls import Caller, Services, call_unary
from kvdb.api.etcd.errors import EtcdError, error_of
from kvdb.api.etcd.messages import METHODS
from kvdb.api.etcd.permissions import Permissions
from kvdb.api.etcd.transports.json_codec import json_of
from kvdb.common.lanes import Turns
from kvdb.core.database import Database

CALLER = Caller({})


def backend_of(database: Database, clock: Clock) -> Backend:
    """What services need, without access control."""
    return Backend(database, clock, Turns(clock), Permissions(None))


@define(slots=True, eq=False)
class Api:
    """@ivar clock: advanced until a call has ended."""

    services: Services
    clock: Clock

    def call(self, method: str, request: Any) -> Any:
        """The response as JSON, or the text of the error."""
        service: Any = self.services["etcdserverpb." + method]
        results: list[Any] = []
        call_unary(service, request, CALLER).addBoth(results.append)
        for _ in range(1000):
            if results:
                break
            self.clock.advance(0.01)
        [result] = results
        if isinstance(result, bytes):
            result = METHODS["etcdserverpb." + method].response.FromString(result)
        return error_of(result).text if isinstance(result, Failure) else json_of(result)


@define(slots=True, eq=False)
class Stream:
    """The `Responses` of a call."""

    sent: list[Any] = field(factory=list)
    error: EtcdError | None = None
    is_finished: bool = False
    is_full: bool = False
    is_queued = False

    def send(self, message: Any) -> None:
        self.sent.append(message)

    def finish(self) -> None:
        self.is_finished = True

    def fail(self, error: EtcdError) -> None:
        self.error = error
