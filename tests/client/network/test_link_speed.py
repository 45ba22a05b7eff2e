"""A client asks for compressed responses only on a slow link."""

import socket
import threading
from itertools import count

import pytest

from kvdb.client.network.blocking import BlockingTransport, run
from kvdb.client.network.exchange import HTTPRequest
from kvdb.client.network.link_speed import MIN_TIMED_BYTES, LinkSpeed
from tests.support.processes import PATIENCE


@pytest.mark.parametrize(
    ("host", "is_fast"),
    [("localhost", True), ("127.0.0.2", True), ("::1", True), ("10.0.0.1", False)],
)
def test_only_loopback_counts_as_fast_at_first(host, is_fast):
    assert LinkSpeed(host).is_fast is is_fast


def test_the_last_long_response_decides(monkeypatch):
    sizes = [MIN_TIMED_BYTES, 10, MIN_TIMED_BYTES, 10, 10]
    seconds = [1, 0, 0, 1, 0]
    asked = []

    def serve():
        with listener.accept()[0] as connection:
            for size in sizes:
                asked.append(b"Accept-Encoding: gzip" in connection.recv(65536))
                head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size
                connection.sendall(head + bytes(size))

    transport = BlockingTransport({})
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        for step in seconds:
            clock = count(0, step).__next__
            monkeypatch.setattr("kvdb.client.network.sockets.now", clock)
            run(transport.ask(url, HTTPRequest("GET", "/k"), PATIENCE))
        run(transport.close())
        thread.join(PATIENCE)
    assert asked == [False, True, True, False, False]
