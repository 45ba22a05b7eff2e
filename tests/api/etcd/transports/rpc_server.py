"""A gRPC server with a few methods whose answers the test chooses."""

from __future__ import annotations

from typing import Any

from twisted.internet.task import Clock

from kvdb.api.etcd.calls import Caller, Responses
from kvdb.api.etcd.errors import key_not_found
from kvdb.api.etcd.messages import (
    LeaseKeepAliveResponse,
    PutRequest,
    PutResponse,
    SnapshotRequest,
    SnapshotResponse,
)
from kvdb.api.etcd.transports.rpc import GrpcService
from kvdb.common.lanes import Turns
from tests.api.etcd.streams import Call, Noted, call

PUT, RANGE = "etcdserverpb.KV/Put", "etcdserverpb.KV/Range"
KEEP, SNAPSHOT = (
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.Maintenance/Snapshot",
)


class Echo(Noted):
    """Answers each request."""

    def received(self, message: Any) -> None:
        self.seen.append("received")
        if isinstance(message, SnapshotRequest):
            self.responses.send(SnapshotResponse(blob=b"all"))
        elif message.ID < 0:
            raise key_not_found()
        else:
            self.responses.send(LeaseKeepAliveResponse(ID=message.ID))

    def half_closed(self) -> None:
        super().half_closed()
        self.responses.finish()


class Server:
    """
    @ivar answer: of KV/Put, or what it raises.
    @ivar callers: of KV/Put.
    @ivar streams: that have begun.
    """

    def __init__(self) -> None:
        self.clock = Clock()
        self.answer: Any = PutResponse()
        self.callers: list[Caller] = []
        self.streams: list[Echo] = []
        services: Any = {
            PUT: self.put,
            RANGE: lambda request, caller: self.answer,
            KEEP: self.stream,
            SNAPSHOT: self.stream,
        }
        self.grpc = GrpcService(services, self.clock, Turns(self.clock))

    def put(self, request: PutRequest, caller: Caller) -> Any:
        self.callers.append(caller)
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    def stream(self, responses: Responses, caller: Caller) -> Echo:
        self.streams.append(Echo(responses, caller))
        return self.streams[-1]

    def call(self, name: str, **headers: str) -> Call:
        return call(self.grpc.begin, name, **headers)
