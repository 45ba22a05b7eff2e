"""Compaction over HTTP."""

from __future__ import annotations

import json

from kvdb.core.store.commands import Put
from tests.support.local_database import Server


def test_compaction_on_request() -> None:
    server = Server()
    for value in (b"1", b"2", b"3"):
        server.database.write(Put(b"/a", value))

    def compact(revision: object) -> int:
        body = json.dumps({"revision": revision}).encode()
        return server.ask("POST", "/_/compact", body).status

    assert compact(3) == 200
    assert server.ask("GET", "/a?revision=2").status == 410
    assert server.ask("GET", "/a?revision=3").body == b"2"
    assert compact(3) == compact(2) == 410
    assert compact(5) == 400
    assert compact(0) == compact("3") == compact(True) == 400
    assert server.database.store.compacted_revision == 3


def test_advance():
    server = Server()

    def status(revision, advance):
        body = f'{{"revision": {revision}, "advance": {advance}}}'
        return server.ask("POST", "/_/compact", body.encode()).status

    assert [status(9, "1"), status(2**52 + 1, "true")] == [400, 400]
    assert [status(100, "true"), status(50, "true")] == [200, 200]
    assert server.ask("PUT", "/k", b"").headers["etag"] == '"101"'
    assert server.ask("GET", "/k?revision=99").status == 410
