"""The reactor on an event loop installs no global reactor, and opens no connection."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.support import ROOT
from tests.support.certificates import Authority
from tests.support.processes import PATIENCE

PROGRAM: Final = """
import asyncio, ssl, sys
from kvdb.client import TLS, Unavailable, aio, sync

cacert, cert, key = sys.argv[1:]
ANSWER = b"HTTP/1.1 200 OK\\r\\nETag: \\"7\\"\\r\\nContent-Length: 1\\r\\n\\r\\n1"

async def serve(reader, writer):
    while await reader.readuntil(b"\\r\\n\\r\\n"):
        writer.write(ANSWER)

async def main():
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(cert, key)
    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    port = server.sockets[0].getsockname()[1]
    url, tls = f"https://localhost:{port}", TLS.from_files(cacert)
    async with aio.Client(url, tls=tls) as client:
        assert (await client.get("/k")).revision == 7
        assert await client.counter("/n").get() == 1
    with sync.Client(url, tls=tls) as client:
        assert (await asyncio.to_thread(client.get, "/k")).revision == 7
        assert await asyncio.to_thread(client.counter("/n").get) == 1
    async with aio.Client("http://name.invalid:1", timeout=1) as client:
        try:
            await client.get("/k")
        except Unavailable as error:
            assert "host not found" in str(error), error

asyncio.run(main())
assert not {"treq", "OpenSSL"} & set(sys.modules)
from twisted.internet import selectreactor
selectreactor.install()  # fails if there is one
"""


@pytest.mark.slow
def test_no_reactor_is_installed(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    pair = authority.issue("localhost")
    subprocess.run(
        [sys.executable, "-c", PROGRAM, authority.path, pair.cert, pair.key],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        timeout=PATIENCE,
        check=True,
    )
