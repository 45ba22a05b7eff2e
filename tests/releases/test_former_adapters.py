"""The functions and classes of 0.3.0 that only adapters still offer, called as then."""

import json
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib import import_module
from io import BytesIO
from threading import Thread

import pytest
import pytest_twisted
from twisted.internet import reactor

from kvdb.backup.storage.destination import open_storage
from kvdb.backup.writer import Writer
from kvdb.client import ClientError
from kvdb.client.network.exchange import HTTPRequest
from kvdb.database import DatabaseError
from kvdb.node.backup.destination import BackupFailed
from kvdb.offline.restore import NewCluster
from kvdb.store.commands import Put
from kvdb.transfer.key_source import SourceKey
from tests.backup.memory import MemoryStorage
from tests.backup.shipped import OWNER, Shipped, restored, state_of
from tests.support.local_database import LocalDatabase


def former(name):
    """The object that had the dotted `name` in the package `kvdb`."""
    module, _, attribute = f"kvdb.{name}".rpartition(".")
    return getattr(import_module(module), attribute)


@pytest_twisted.ensureDeferred
async def test_a_threaded_destination_writes_a_backup_that_restores():
    cluster, storage = Shipped(MemoryStorage()), MemoryStorage()
    threaded = former("server.backup_destination.ThreadedDestination")
    destination = threaded(reactor, Writer(storage))
    assert await destination.claim(OWNER.cluster_id, OWNER.instances) is None
    await destination.put_full(partial(next, iter(cluster.pieces()), None))
    cluster.write(Put(b"/k", b"v"))
    await destination.put_segment(cluster.log, cluster.store.revision, cluster.now_ms)
    assert await destination.prune(0) == 0
    assert restored(storage) == state_of(cluster.store)
    end = await destination.claim(OWNER.cluster_id, OWNER.instances)
    assert (end.revision, end.last_entry) == (cluster.store.revision, cluster.log[-1])
    with pytest.raises(BackupFailed):
        await destination.claim(OWNER.cluster_id + 1, frozenset({99}))


def test_a_continuous_backup_is_opened_and_verified_by_its_url(tmp_path, capsys):
    url = tmp_path.as_uri()
    cluster = Shipped(open_storage(url, {}))
    cluster.full()
    cluster.puts(2)
    with former("offline.backup_store.open_backup")(url) as store:
        assert state_of(store) == state_of(cluster.store)
    assert former("cli.snapshot_continuous.verify_url")(url, True) == 0
    assert json.loads(capsys.readouterr().out)["problems"] == []


def test_a_continuous_backup_is_restored_by_its_url(tmp_path, capsys):
    url, directory = (tmp_path / "backup").as_uri(), tmp_path / "data"
    cluster = Shipped(open_storage(url, {}))
    cluster.puts(2)
    cluster.full()
    cluster.puts(3)
    revision = cluster.store.revision - 1
    new = NewCluster(members={1: "http://db1:2380"})
    restore = former("cli.snapshot_continuous.restore_url")
    restore(url, str(directory), 1, new, revision, None, True)
    result = json.loads(capsys.readouterr().out)
    assert result["restored_revision"] == revision
    assert result["data_dir"] == str(directory)
    assert any(directory.iterdir())


@pytest_twisted.ensureDeferred
async def test_a_file_of_etcd_yields_the_keys_of_a_prefix():
    database = LocalDatabase()
    for key in (b"/a/2", b"/b", b"/a/1"):
        database.write(Put(key, b"v"))
    snapshot = database.open_etcd_snapshot()
    file = BytesIO(b"".join(snapshot.pieces))
    snapshot.close()
    source = former("cli.etcd_file.EtcdFile")("a file", file)
    [page] = [page async for page in source.pages(b"/a/")]
    assert (page.revision, page.left) == (database.store.revision, 2)
    assert list(page.entries) == [SourceKey(k, b"v", False) for k in (b"/a/1", b"/a/2")]


class Echo(BaseHTTPRequestHandler):
    """Responds with the path and the header `X-Word` of the request."""

    def do_GET(self):
        body = f"{self.path} {self.headers['X-Word']}".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def test_a_blocking_connection_sends_a_request_with_its_headers():
    with HTTPServer(("127.0.0.1", 0), Echo) as server:
        Thread(target=server.handle_request, daemon=True).start()
        endpoint = f"http://127.0.0.1:{server.server_port}"
        connection = former("cli.blocking_http.Connection")(endpoint)
        response = connection.ask(HTTPRequest("GET", "/k"), {"X-Word": "apple"}, 30)
        connection.close()
    assert (response.status, response.body) == (200, b"/k apple")


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, False),
        ({"endpoints": "http://db1:2379"}, False),
        ({"endpoints": "HTTPS://db1:2379"}, True),
        ({"cacert": "ca.crt"}, True),
    ],
)
def test_whether_options_ask_for_tls(options, expected):
    assert former("cli.options.uses_tls")(options) is expected


@pytest.mark.parametrize(
    ("section", "length"),
    [
        (b"\r\nHost: db1", 0),
        (b"\r\nHost: db1\r\nContent-Length: 5", 5),
        (b"\r\nContent-Length: 5", -1),
        (b"\r\nHost: db1\r\nHost: db2", -1),
        (b"\r\nHost: db1\r\nTransfer-Encoding: chunked", -1),
    ],
)
def test_the_length_of_a_plain_body(section, length):
    assert former("rest.fast_path.body_length")(section) == length


def test_only_a_single_authorization_header_is_split_off():
    split = former("rest.fast_path.split_authorization")
    host, line = b"\r\nHost: db1", b"\r\nAuthorization: Bearer t"
    assert split(line + host) == (host, b"Bearer t")
    assert split(host + 2 * line) == (host + 2 * line, None)


def test_an_empty_list_of_free_pages():
    page = former("bolt.pages.free_list_page")(2)
    assert page == (b"\x02" + bytes(7) + b"\x10").ljust(4096, b"\0")


@pytest.mark.parametrize("base", [ClientError, DatabaseError])
def test_a_subclass_of_an_error_may_have_its_own_reason(base):
    class Own(base):
        reason = property(lambda _: "its own")

    assert Own("failed").reason == "its own"
