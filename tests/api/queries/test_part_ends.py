"""What is done in parts reaches each key once, wherever long records end a part."""

import json
from itertools import product
from urllib.parse import quote

import pytest

from kvdb.common.key_range import ALL_KEYS
from kvdb.common.tasks import start
from kvdb.core.store.commands import GrantLease, Put
from kvdb.core.store.snapshots.snapshot import SnapshotReader
from tests.support.lease_ends import end_lease
from tests.support.local_database import Server

KEYS = [b"/a/", b"/a/\0", b"/a/\0\0", b"/a/b", b"/a/bb"]
"""Some follow each other without a gap."""

LONG = 1000


@pytest.fixture
def servers(monkeypatch):
    """One for each choice of long records."""
    for name, limit in {
        "api.queries.deletion.KEYS_IN_PART": 2,
        "api.queries.deletion.BYTES_IN_PART": LONG // 2,
        "api.queries.deletion.KEYS_IN_LARGE_PART": 2,
        "api.queries.deletion.BYTES_IN_LARGE_PART": LONG // 2,
        "core.store.transactor.MAX_DELETED_KEYS": 3,
        "core.store.transactor.MAX_DELETED_BYTES": LONG // 2,
        "core.store.transactor.MAX_CHANGED_KEYS": 3,
        "core.store.transactor.MAX_REPLACED_BYTES": LONG // 2,
        "api.rest.handlers.listing.MAX_PAGE_BYTES": LONG // 2,
        "api.rest.handlers.listing.MAX_READ_BYTES": LONG // 2,
        "api.rest.handlers.history.MAX_PAGE_BYTES": LONG // 2,
    }.items():
        monkeypatch.setattr(f"kvdb.{name}", limit)
    return map(server_with, product((1, LONG), repeat=len(KEYS)))


def server_with(sizes):
    server = Server()
    database = server.database
    database.write(GrantLease(7, 60))
    for key, size in zip(KEYS, sizes, strict=True):
        database.write(Put(key, b"v" * size, lease=7))
        database.write(Put(b"/a0", b"v" * size))
    write = database.write

    def write_a_few(command):
        assert len(database.outcomes) < 30, "it makes no progress"
        return write(command)

    database.write = write_a_few
    return server


def left(server):
    return [key for key, _ in server.database.store.range(ALL_KEYS, 9)]


def pages(server, target, start, field):
    found, more = [], ""
    for _ in KEYS:
        page = json.loads(server.ask("GET", target + more).body)
        found += page[field]
        if page["next"] is None:
            return found
        more = f"&{start}={quote(str(page['next']))}"
    raise AssertionError("more pages than keys")


def test_deletions(servers):
    for server in servers:
        reply = server.ask("DELETE", "/_/kv?prefix=/a/")
        assert (json.loads(reply.body)["deleted"], left(server)) == (5, [b"/a0"])


def test_ends_of_leases(servers):
    for server in servers:
        start(end_lease(server.database, 7))
        assert (left(server), dict(server.database.store.leases.by_id)) == (
            [b"/a0"],
            {},
        )


@pytest.mark.slow
@pytest.mark.parametrize(
    "more", ["", "&revision=10", "&keys_only=true", "&reverse=true"]
)
def test_lists(servers, more):
    for server in servers:
        found = pages(server, f"/_/kv?prefix=/a/&limit=2{more}", "start", "keys")
        assert [one["key"].encode() for one in found] == sorted(
            KEYS, reverse="reverse" in more
        )


def test_histories(servers):
    for server in servers:
        found = pages(server, "/_/history?key=/a0&limit=2", "before", "changes")
        assert [one["revision"] for one in found] == [11, 9, 7, 5, 3]


def test_snapshots(servers):
    for server in servers:
        store, reader = server.database.store, SnapshotReader()
        chunks = store.open_snapshot().chunks(LONG // 2)
        pairs = [pair for chunk in chunks for pair in reader.decode(chunk)]
        assert pairs == list(store.engine.scan(b"", b"\xff"))
