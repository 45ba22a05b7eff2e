"""A web server in threads that responds like a member, with or without TLS."""

import hashlib
import ssl
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

BACKUP = bytes(4) + hashlib.sha256().digest()
"""The shortest stream that a client takes for a whole backup."""


class Handler(BaseHTTPRequestHandler):
    """Serves the value that was last put, or else the key, at the port's revision."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        value = self.server.values.get(self.path, self.path.encode())
        if self.path == "/_/snapshot":
            value, self.close_connection = BACKUP, True
        self.send_response(200)
        self.send_header("ETag", f'"{self.client_address[1]}"')
        self.send_header("Content-Length", str(len(value)))
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(value)

    def do_PUT(self):
        size = int(self.headers["Content-Length"])
        self.server.values[self.path] = self.rfile.read(size)
        self.do_GET()

    def handle(self):
        with suppress(OSError):
            super().handle()
        self.server.closed.release()

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


@contextmanager
def serving(context=None):
    with Server(("127.0.0.1", 0), Handler) as server:
        server.values, server.closed = {}, threading.Semaphore(0)
        server.url = f"127.0.0.1:{server.server_port}"
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


def serving_tls(directory, own, trusted=None):
    """Serve with the identity `own`; with a `trusted` CA, require a certificate."""
    (directory / "own").write_bytes(own.cert + own.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "own")
    if trusted is not None:
        context.load_verify_locations(cadata=trusted.cert.decode())
        context.verify_mode = ssl.CERT_REQUIRED
    return serving(context)
