"""A server that gives the same response to every request, and records the requests."""

from __future__ import annotations

import contextlib
import re
import socketserver
import threading
from collections.abc import Iterator
from typing import Any

WRITTEN = b"HTTP/1.1 204 No Content\r\n\r\n"
LENGTH = re.compile(rb"Content-Length: (\d+)\r\n")


class Recorder(socketserver.StreamRequestHandler):
    """Responds to every request and records it."""

    def handle(self) -> None:
        server: Any = self.server
        with contextlib.suppress(OSError):
            while line := self.rfile.readline():
                head = b""
                while (more := self.rfile.readline()) not in (b"\r\n", b""):
                    head += more
                length = LENGTH.search(head)
                body = self.rfile.read(int(length[1])) if length else b""
                server.asked.append((line.decode().rpartition(" ")[0], body))
                if server.heads is not None:
                    server.heads.append(line + head)
                self.wfile.write(server.answer)


class Server(socketserver.ThreadingTCPServer):
    asked: list[tuple[str, bytes]]
    heads: list[bytes] | None
    answer: bytes
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 64


@contextlib.contextmanager
def recording(
    answer: bytes = WRITTEN, heads: list[bytes] | None = None
) -> Iterator[tuple[str, list[tuple[str, bytes]]]]:
    """
    The server's address, and the recorded request lines and bodies.

    @param heads: receives the request line and the headers of each request.
    """
    asked: list[tuple[str, bytes]] = []
    with Server(("127.0.0.1", 0), Recorder) as server:
        server.asked, server.answer, server.heads = asked, answer, heads
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"127.0.0.1:{server.server_address[1]}", asked
        server.shutdown()
        thread.join()
