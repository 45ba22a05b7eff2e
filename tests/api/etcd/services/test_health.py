from __future__ import annotations

from twisted.internet.task import Clock

from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import HealthCheckRequest, HealthCheckResponse
from kvdb.api.etcd.server import make_services
from kvdb.api.etcd.transports.rpc import GrpcService
from kvdb.common.lanes import Turns
from tests.api.etcd.streams import Call, call
from tests.support.local_database import LocalDatabase


def statuses(made: Call) -> list[int]:
    return [HealthCheckResponse.FromString(x).status for x in made.stream.messages()]


def test_health() -> None:
    database, clock = LocalDatabase(), Clock()
    turns = Turns(clock)
    services = make_services(database, clock, turns, None)
    grpc = GrpcService(services, clock, turns)
    check, watch = "grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch"
    ask = HealthCheckRequest()
    assert statuses(call(grpc.begin, check).say(ask)) == [HealthCheckResponse.SERVING]
    other = HealthCheckRequest(service="other")
    assert call(grpc.begin, check).say(other).stream.status == Code.NOT_FOUND
    unknown = call(grpc.begin, watch).say(other)
    assert statuses(unknown) == [HealthCheckResponse.SERVICE_UNKNOWN]
    watching = call(grpc.begin, watch).say(ask)
    watching.handler.half_closed()
    clock.advance(1)
    database.ready = False
    clock.pump([1, 1])
    assert statuses(call(grpc.begin, check).say(ask)) == [2]
    assert statuses(watching) == [1, 2]
    watching.handler.gone()
    assert not clock.getDelayedCalls()
