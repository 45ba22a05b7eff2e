"""What the client makes of the responses of proxies and gateways."""

import json

import pytest

from kvdb.client import NotFound, OutcomeUnknown, Unavailable, UnexpectedResponse
from kvdb.client.errors import revision_of_etag
from kvdb.client.testing import FakeCluster
from kvdb.core.database import UnknownMember
from tests.client.scripted import answer, cut, problem, put_script

ENVOY = b"upstream connect error or disconnect/reset before headers. "


def details(status, title):
    fields = {"type": "about:blank", "title": title, "status": status, "detail": "no"}
    return json.dumps(fields).encode()


def behind_proxy(*answers):
    cluster = FakeCluster()
    put_script(cluster, 1, *answers)
    return cluster, cluster.client(cluster.endpoints[:1], timeout=0.5)


NOT_FORWARDED = [
    problem(503),
    answer(503, b"<h1>503</h1>\nNo server is available to handle this request.\n"),
    answer(503, b"<center><h1>503 Service Temporarily Unavailable</h1></center>"),
    answer(503, b"no available server\n"),
    answer(503, Server="Caddy"),
    answer(503, b"no healthy upstream"),
    answer(503, ENVOY + b"reset reason: remote connection failure, transport failure"),
    answer(503, ENVOY + b"reset reason: connection timeout"),
    answer(503, ENVOY + b"reset reason: overflow"),
]
PERHAPS_FORWARDED = [
    answer(503, ENVOY + b"reset reason: connection termination"),
    answer(503, ENVOY + b"reset reason: remote reset"),
    answer(503, ENVOY + b"retried and the latest reset reason: connection timeout"),
    answer(503, b"<h1>Error 503 Backend fetch failed</h1>"),
    answer(503, b'{"message": "Service Unavailable"}'),
    answer(503, details(503, "Service Unavailable")),
    answer(503, b'{"error": "closing", "message": "closing", "code": 14}'),
    answer(503),
]


@pytest.mark.parametrize("response", NOT_FORWARDED + PERHAPS_FORWARDED)
def test_a_write_is_unavailable_only_if_it_was_not_forwarded(response):
    cluster, client = behind_proxy(response)
    error = Unavailable if response in NOT_FORWARDED else OutcomeUnknown
    with pytest.raises(error):
        cluster.run(client.put("/k", b"v"))
    with pytest.raises(error):
        cluster.run(client.counter("/k").add(1))
    with pytest.raises(Unavailable):
        cluster.run(client.get("/k"))


@pytest.mark.parametrize(
    "body",
    [
        b"no route",
        b'{"type": "about:blank", "detail": "key not found in the gateway"}',
        b'{"message": "key not found"}',
        b'{"error": "Not Found", "message": "Not Found", "code": 5}',
        details(404, "Not Found") + b"\n",
    ],
)
def test_a_foreign_404_neither_means_a_missing_key_nor_settles_a_write(body):
    cluster, client = behind_proxy(cut, answer(404, body))
    with pytest.raises(OutcomeUnknown):
        cluster.run(client.delete("/k"))
    with pytest.raises(UnexpectedResponse):
        cluster.run(client.get("/k", default="yes"))


def test_a_404_that_a_test_gives_to_a_member_is_believed():
    cluster = FakeCluster()
    cluster.members[1].failure = UnknownMember("no such member")
    with pytest.raises(NotFound, match="no such member"):
        cluster.run(cluster.client(cluster.endpoints[:1]).remove_member(2))


def test_a_coding_may_follow_the_revision():
    for tag in ('"2-gzip"', 'W/"2-br"', '"2-zstd"', '"2--gzip"'):
        assert revision_of_etag(tag) == 2
    assert revision_of_etag('"2-abc"') == 0  # a web server's tag of a file


def test_a_missing_route_gives_no_default():
    cluster, client = behind_proxy(problem(404, "address not found"))
    with pytest.raises(NotFound, match="address"):
        cluster.run(client.get("/k", default="yes"))
