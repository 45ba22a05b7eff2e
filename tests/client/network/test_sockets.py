"""The transports over plain sockets have the results of the one over treq."""

import asyncio
import gzip
import socket
import threading
from contextlib import contextmanager, suppress

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from kvdb.client.network.blocking import BlockingTransport, run
from kvdb.client.network.exchange import HTTPRequest, NoResponse
from kvdb.client.network.http1 import parse
from kvdb.client.network.on_loop import LoopTransport
from kvdb.client.network.on_reactor import ReactorTransport
from kvdb.client.network.transport import HTTPTransport
from tests.support.processes import PATIENCE, free_ports

GET = HTTPRequest("GET", "/k")
OK = b"HTTP/1.1 200 OK\r\nETag: 1\r\n"
VALUE = OK + b"Content-Length: 2\r\n\r\nab"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
PACKED = gzip.compress(b"a" * 5000)
GZIP = OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n"
RESPONSES = {
    "value": VALUE,
    "bare line ends": VALUE.replace(b"\r", b""),
    "no content": b"HTTP/1.1 204 No Content\r\netag: 1\r\nETAG: 2\r\n\r\n",
    "interim": b"HTTP/1.1 103 Early Hints\r\n\r\n" + VALUE,
    "redirect": b"HTTP/1.0 307 Go\r\nLocation: /b\r\nContent-Length: 0\r\n\r\n",
    "chunks": CHUNKED + b"1;x=y\r\na\r\nA\r\n0123456789\r\n0\r\n\r\n",
    "gzip": GZIP % len(PACKED) + PACKED,
    "nothing": b"",
    "cut in the head": OK,
    "cut in the body": VALUE[:-1],
    "cut between chunks": CHUNKED + b"1\r\na\r\n",
    "no length": OK + b"\r\nab",
    "not HTTP": b"SSH-2.0-OpenSSH\r\n",
}


@contextmanager
def server(*connections):
    """Its URL; each connection gets a list of responses, and is closed."""

    def serve():
        for responses in connections:
            with listener.accept()[0] as connection, suppress(ConnectionError):
                for response in responses:
                    connection.recv(65536)
                    connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"http://localhost:{listener.getsockname()[1]}"
        thread.join(PATIENCE)


async def result(transport, url, request=GET, seconds=PATIENCE):
    try:
        response = await transport.ask(url, request, seconds)
        return response.status, response.headers.get("etag"), response.body
    except NoResponse as error:
        return str(error), error.sent, error.late
    finally:
        await transport.close()


async def assert_alike(url):
    expected = await result(HTTPTransport.over_sockets(reactor, {}, None), url)
    await deferLater(reactor, 0)  # in which the socket is closed
    assert await result(ReactorTransport(reactor, {}), url) == expected
    assert run(result(BlockingTransport({}), url)) == expected
    assert asyncio.run(result(LoopTransport({}), url)) == expected


@pytest.mark.parametrize("name", RESPONSES)
@pytest_twisted.ensureDeferred
async def test_responses(name):
    with server(*[[RESPONSES[name]]] * 4) as url:
        await assert_alike(url)


@pytest_twisted.ensureDeferred
async def test_closed_port():
    await assert_alike(f"http://127.0.0.1:{free_ports(1)[0]}")


STREAMS = {
    "chunks": (RESPONSES["chunks"], b"a0123456789", True),
    "length": (VALUE, b"ab", True),
    "cut in a chunk": (CHUNKED + b"5\r\nab", b"ab", False),
    "cut between chunks": (CHUNKED + b"1\r\na\r\n", b"a", False),
    "no length": (OK + b"\r\nab", b"ab", False),
    "long": (
        CHUNKED + b"100000\r\n%s\r\n0\r\n\r\n" % bytes(1 << 20),
        bytes(1 << 20),
        True,
    ),
}


async def streamed(transport, url):
    """The body of a stream, and whether it was whole."""
    _, stream = await transport.finish(transport.start_stream(url, GET), PATIENCE)
    body = b""
    try:
        while data := await stream.read(PATIENCE):
            body += data
    except NoResponse:
        return body, False
    finally:
        stream.close()
        await transport.close()
    return body, True


@pytest.mark.parametrize("name", STREAMS)
@pytest_twisted.ensureDeferred
async def test_streams(name):
    response, *expected = STREAMS[name]
    with server(*[[response]] * 4) as url:
        found = [await streamed(HTTPTransport.over_sockets(reactor, {}, None), url)]
        await deferLater(reactor, 0)  # in which the socket is closed
        found += [
            await streamed(ReactorTransport(reactor, {}), url),
            run(streamed(BlockingTransport({}), url)),
            asyncio.run(streamed(LoopTransport({}), url)),
        ]
    assert found == [tuple(expected)] * 4


@pytest_twisted.ensureDeferred
async def test_a_stream_outlasts_a_cancelled_read_and_ends_a_read_when_it_is_closed():
    transport = ReactorTransport(reactor, {})
    readers = set(reactor.getReaders())
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        opening = transport.start_stream(url, GET)
        with listener.accept()[0] as member:
            member.sendall(CHUNKED + b"2\r")
            _, stream = await transport.finish(opening, PATIENCE)
            reading = Deferred.fromCoroutine(stream.read(PATIENCE))
            reading.cancel()
            with pytest.raises(CancelledError):
                await reading
            with pytest.raises(NoResponse, match=r"no data received for 0\.01 s"):
                await stream.read(0.01)
            member.sendall(b"\nab\r\n")
            assert await stream.read(PATIENCE) == b"ab"
            reading = Deferred.fromCoroutine(stream.read())
            stream.close()
            with pytest.raises(NoResponse):
                await reading
    assert set(reactor.getReaders()) == readers


def test_silence():
    with server() as url:
        why, _, late = run(result(BlockingTransport({}), url, seconds=0.05))
    assert (why, late) == ("no response within 0.05 s", True)


@pytest.mark.parametrize(
    ("response", "why"),
    [
        (OK + b"Content-Length: -1\r\n\r\n", "not valid HTTP"),
        (OK + b"a: b\r\n" * 1000, "not valid HTTP"),
        (OK + b"a" * 70000, "not valid HTTP"),
        (CHUNKED + b"1\r\nab\r\n", "not valid HTTP"),
        (GZIP % 20 + PACKED[:20], "not valid HTTP"),
        (CHUNKED + b"FFFFFFFF\r\n", "has more than"),
        (OK + b"Content-Length: 9999999999\r\n\r\n", "has more than"),
    ],
    ids=range(7),
)
def test_invalid_responses(response, why):
    with server([response]) as url:
        assert why in run(result(BlockingTransport({}), url))[0]


def test_a_refusal_before_the_end_of_the_body():
    put = HTTPRequest("PUT", "/k", bytes(8 << 20))
    with server([b"HTTP/1.1 413 No\r\nContent-Length: 0\r\n\r\n"]) as url:
        assert run(result(BlockingTransport({}), url, put))[0] == 413


def test_a_connection_is_used_until_it_is_closed():
    last = VALUE.replace(b"ETag: 1", b"Connection: close")
    transport = BlockingTransport({})
    with server([VALUE, last], [last]) as url:
        for _ in range(3):
            assert run(transport.ask(url, GET, PATIENCE)).body == b"ab"


def test_nothing_for_tls_is_sent_in_plain_text():
    with server([VALUE]) as url:
        found = run(result(BlockingTransport({}), url.replace("http", "https")))
    assert found == ("it does not use TLS (use http://)", False, False)


@pytest.mark.parametrize("name", ["value", "interim", "chunks", "gzip"])
def test_a_response_may_arrive_byte_by_byte(name):
    whole = next(parse("", bytearray(RESPONSES[name])))
    unread = bytearray()
    parser, results = parse("", unread), []
    for byte in RESPONSES[name]:
        unread.append(byte)
        results.append(next(parser))
    assert results == [None] * (len(results) - 1) + [whole]


def test_a_further_address_of_a_host_is_tried(monkeypatch):
    def addresses(*_, **__):
        hosts = ("127.0.0.2", "127.0.0.1")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (one, 0)) for one in hosts]

    with server([VALUE]) as url:
        monkeypatch.setattr(socket, "getaddrinfo", addresses)
        assert run(result(BlockingTransport({}), url))[0] == 200
