"""A member that is not ready ends the connections on which it refuses requests."""

import pytest
from hyperframe.frame import Frame, GoAwayFrame

from kvdb.api.etcd.messages import PutRequest, WatchRequest
from kvdb.api.etcd.transports.framing import frame
from kvdb.api.http2.connection import (
    DRAIN_QUIET_SECONDS,
    DRAIN_SECONDS,
    DRAINED_SECONDS,
)
from kvdb.api.rest.context import RestSettings
from kvdb.core.database import NoSpace, Unavailable
from kvdb.core.health import Condition
from tests.api.http2.memory import Client, Response, Server, Wire
from tests.support.local_database import Conversation

GET = b"GET /a HTTP/1.1\r\nHost: node\r\n\r\n"
PUT = b"PUT /a HTTP/1.1\r\nHost: node\r\nContent-Length: 1\r\n\r\nx"
JSON = (
    b"POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nContent-Length: 14\r\n\r\n"
    b'{"key":"YQ=="}'
)
GRPC = [("content-type", "application/grpc")]
GRPC_PUT = (
    "POST",
    "/etcdserverpb.KV/Put",
    frame(PutRequest(key=b"a").SerializeToString()),
    GRPC,
)
ALL_STREAMS = 2**31 - 1

CASES = [
    ([Condition.DISK_FULL], NoSpace, True),
    ([Condition.DISK_HUNG], Unavailable, True),
    ([Condition.NO_LEADER, Condition.DATA_GONE], Unavailable, True),
    ([Condition.NO_LEADER], Unavailable, False),
    ([Condition.NO_SPACE], NoSpace, False),
    ([], Unavailable, False),
]
"""A member's conditions, its error, and whether that ends the connection."""


@pytest.fixture(params=[True, False], ids=["fast path", "twisted.web"])
def server(request):
    return Server(None, RestSettings(has_fast_path=request.param))


def refuse(server, conditions, error=Unavailable):
    server.database.health.update(dict.fromkeys(conditions, "it is ill"))
    server.database.failure = error("it is ill", "Ask another member.")


def exchange(server, data):
    """The status and `Connection` of each response, and whether the member closed."""
    talk = Conversation(server.site, Wire())
    talk.say(data)
    server.clock.advance(0)
    found = [(one.status, one.headers.get("connection")) for one in talk.replies()]
    return found, talk.transport.disconnecting


@pytest.mark.parametrize("data", [PUT, JSON], ids=["HTTP API", "etcd's JSON"])
@pytest.mark.parametrize(("conditions", "error", "ends"), CASES)
def test_a_refusal_over_http_1(server, data, conditions, error, ends):
    """A member that is not ready ends the connection on which it refuses a request."""
    refuse(server, conditions, error)
    [(status, header)], is_closed = exchange(server, data)
    assert status in (429, 503, 507)
    assert (header, is_closed) == ("close" if ends else None, ends)


@pytest.mark.parametrize("data", [GET, PUT, JSON], ids=["get", "put", "etcd's JSON"])
def test_only_the_last_pipelined_refusal_closes(server, data):
    refuse(server, [Condition.DISK_HUNG])
    found, is_closed = exchange(server, data * 3)
    assert found == [(503, None), (503, None), (503, "close")]
    assert is_closed


def test_a_refused_watch_closes(server):
    refuse(server, [Condition.BEHIND])
    data = GET.replace(b"/a", b"/_/watch?key=/a")
    assert exchange(server, data) == ([(503, "close")], True)


@pytest.mark.parametrize(
    ("target", "status"), [(b"/_/ready", 503), (b"/health", 503), (b"/a", 404)]
)
def test_probes_and_ordinary_errors_keep_the_connection(server, target, status):
    server.database.health.update({Condition.DISK_FULL: "full"})
    server.database.ready = False
    assert exchange(server, GET.replace(b"/a", target)) == ([(status, None)], False)


class DrainedClient(Client):
    """
    A client that goes on after GOAWAY, which `h2` alone cannot.

    @ivar goaways: the last stream that each GOAWAY has accepted.
    """

    def __init__(self, server):
        super().__init__(server)
        self.goaways = []

    def hear(self, data):
        while data:
            found, length = Frame.parse_frame_header(memoryview(data[:9]))
            raw, data = data[: 9 + length], data[9 + length :]
            if isinstance(found, GoAwayFrame):
                found.parse_body(memoryview(raw[9:]))
                self.goaways.append(found.last_stream_id)
            else:
                super().hear(raw)

    def ask(self, method, path, body=b"", headers=(), end=True):
        number = self.h2.get_next_available_stream_id()
        head = [(":method", method), (":scheme", "http"), (":path", path)]
        self.h2.send_headers(number, [*head, (":authority", "node"), *headers])
        self.h2.send_data(number, body, end)
        self.responses[number] = Response()
        return self.exchange().responses[number]


@pytest.mark.parametrize(
    "call",
    [("PUT", "/a", b"x"), ("POST", "/v3/kv/put", b'{"key":"YQ=="}'), GRPC_PUT],
    ids=["HTTP API", "etcd's JSON", "gRPC"],
)
@pytest.mark.parametrize(("conditions", "error", "ends"), CASES)
def test_refusals_over_http_2(call, conditions, error, ends):
    client = DrainedClient(Server(None)).exchange()
    refuse(client.server, conditions, error)
    assert client.ask(*call).ended
    assert client.ask(*call).ended
    assert not client.goaways
    client.server.clock.advance(DRAIN_QUIET_SECONDS)
    assert client.exchange().goaways == [max(client.responses)] * ends
    assert not client.closed
    client.server.pass_time(DRAINED_SECONDS + 2)
    assert client.exchange().closed == ends


@pytest.mark.parametrize("seconds", [0, 1], ids=["before GOAWAY", "after GOAWAY"])
def test_a_refused_client_does_not_delay_a_stop(seconds):
    client = DrainedClient(Server(None)).exchange()
    refuse(client.server, [Condition.DISK_HUNG])
    client.ask(*GRPC_PUT)
    client.server.pass_time(seconds)
    client.server.http2.stop()
    assert client.exchange().closed
    assert client.goaways == [1]


def test_streams_go_on_after_goaway():
    server = Server(None)
    client = DrainedClient(server).exchange()
    create = WatchRequest(create_request={"key": b"/a"}).SerializeToString()
    watches = [
        client.ask("GET", "/_/watch?key=/a"),
        client.ask("POST", "/etcdserverpb.Watch/Watch", frame(create), GRPC, False),
    ]
    refuse(server, [Condition.DISK_HUNG])
    client.ask(*GRPC_PUT)
    server.pass_time(DRAIN_SECONDS)
    assert not client.exchange().goaways
    client.ask(*GRPC_PUT)
    assert client.goaways == [ALL_STREAMS]

    # The client may have sent this request before GOAWAY has reached it.
    server.database.failure = None
    assert dict(client.ask("PUT", "/a", b"news").headers)[b":status"] == b"204"
    server.pass_time(1)
    client.exchange()
    assert [(b"news" in one.body, one.ended) for one in watches] == [(True, False)] * 2
    assert not client.closed

    server.http2.stop()
    client.exchange()
    assert client.goaways == [ALL_STREAMS, max(client.responses)]
