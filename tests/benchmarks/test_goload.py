"""The HTTP requests of the Go client, as a server receives them."""

from __future__ import annotations

import re
import shutil

import pytest

from benchmarks import accounts
from benchmarks.goload import Goload
from benchmarks.load import Kind, Load, key_name
from kvdb.client.sync import Client
from tests.benchmarks.recorder import recording

FOUND = b'HTTP/1.1 200 OK\r\nETag: "1"\r\nContent-Length: 0\r\n\r\n'
IDEMPOTENCY_KEY = re.compile(rb'(?<=Idempotency-Key: ")[0-9a-f]{32}(?=")')


@pytest.mark.skipif(shutil.which("go") is None, reason="Go is not installed")
def test_the_load_sends_the_requests_of_the_python_client(tmp_path):
    goload, key, heads = Goload(tmp_path), f"/{key_name(0)}", []
    with recording(FOUND, heads) as (address, _):
        for kind in (Kind.PUT, Kind.GET):
            load = Load(kind, connections=2, value_bytes=10, keys=1, logs_in=True)
            assert goload.run(address, load, 0, over_grpc=False).problem is None
        with Client(f"http://{address}", token=accounts.TOKEN) as client:
            for _ in range(2):
                client.put(key, b"v" * 10)
            for _ in range(2):
                client.get(key)
    assert len(set(IDEMPOTENCY_KEY.findall(b"".join(heads)))) == 4
    masked = [IDEMPOTENCY_KEY.sub(b"", head) for head in heads]
    assert masked[:4] == masked[4:]
