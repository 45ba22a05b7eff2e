"""The storage adapts to the rules of a server, and says why a request has failed."""

import random
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest
from twisted.internet.task import Clock

from kvdb.core.backup.storage import s3
from kvdb.core.backup.storage.interface import DamagedObject, StorageError
from kvdb.core.backup.storage.patience import BUSY_SECONDS, Patience
from tests.support.certificates import Authority
from tests.support.s3 import KEY_ID, SECRET

pytestmark = pytest.mark.slow


class Handler(BaseHTTPRequestHandler):
    """Just enough of S3.  The server's `rule` may refuse a request with a code."""

    protocol_version = "HTTP/1.1"

    def serve(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, query = urlsplit(self.path)[2:4]
        status, answer, objects = 200, "", self.server.objects
        if refusal := self.server.rule(self):
            status = refusal[0]
            answer = "<Error><Code>{1}</Code><Message>{2}</Message></Error>"
            answer = answer.format(*refusal)
        elif self.command == "PUT":
            objects[path, int(parse_qs(query).get("partNumber", [0])[0])] = body
        elif self.command == "POST":
            answer = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
        elif self.command == "DELETE" and not query:
            status = 404 if objects.pop((path, 0), None) is None else 204
        self.send_response_only(status)
        self.send_header("ETag", "1")
        size = 1 << 40 if path.endswith("huge") else len(answer)
        self.send_header("Content-Length", str(size))
        self.end_headers()
        self.wfile.write(answer.encode())

    do_GET = do_PUT = do_POST = do_DELETE = serve


@contextmanager
def serving(rule=lambda request: None, certificate=None, handler=Handler):
    """Yield the server's objects, and a function that opens a storage on it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.rule, server.objects = rule, {}
        server.handle_error = lambda *_: None
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate.cert, certificate.key)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        scheme = "https" if certificate else "http"
        environ = {
            "AWS_ENDPOINT_URL": f"{scheme}://127.0.0.1:{server.server_port}",
            "AWS_ACCESS_KEY_ID": KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET,
        }
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield (
                server.objects,
                lambda patience=None, **more: s3.S3Storage(
                    "b", "", environ | more, patience
                ),
            )
        finally:
            server.shutdown()


def object_lock(request):
    if request.command == "PUT" and "x-amz-checksum-sha256" not in request.headers:
        return 400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- is required"
    return None


def no_checksums(request):
    if any(name.lower().startswith("x-amz-checksum") for name in request.headers):
        return 501, "NotImplemented", "an unknown header"
    return None


@pytest.mark.parametrize("rule", [object_lock, no_checksums])
def test_checksums_are_sent_where_they_are_required(rule, monkeypatch):
    monkeypatch.setattr(s3, "S3_PART_BYTES", 1000)
    monkeypatch.setattr(s3, "_REPEATABLE_BYTES", 4000)
    pieces = [bytes([one]) * 300 for one in range(40)]
    with serving(rule) as (objects, storage):
        storage().put("small", b"1")
        storage().put_stream("large", iter(pieces))
    assert objects.pop(("/b/small", 0)) == b"1"
    assert b"".join(objects[part] for part in sorted(objects)) == b"".join(pieces)


def test_a_server_without_bulk_deletion():
    def rule(request):
        return (400, "InvalidArgument", "no") if request.command == "POST" else None

    with serving(rule) as (objects, storage):
        objects.update({(f"/b/{one}", 0): b"" for one in range(30)})
        storage().delete(["absent", *map(str, range(29))])
    assert [*objects] == [("/b/29", 0)]


def test_only_a_large_upload_may_be_slow(monkeypatch):
    monkeypatch.setattr(s3, "S3_STALL_SECONDS", 0.05)

    def slowly(request):
        threading.Event().wait(0.3)

    with serving(slowly) as (objects, storage):
        storage().put("segment", bytes(s3.S3_LARGE_UPLOAD_BYTES + 1))
        storage().put_stream("full", [b"1"])
        assert len(objects) == 2
        with pytest.raises(StorageError, match="timed out"):
            storage().get("small")


class Paging(Handler):
    """Lists 1,000 objects on a first page, and one on a second."""

    def do_GET(self):
        is_second = "continuation-token" in self.path
        if is_second and self.server.rule(self):
            self.serve()
            return
        names = ["last"] if is_second else range(1000)
        body = "".join(
            f"<Contents><Key>f/{name}</Key><Size>1</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for name in names
        )
        more = "" if is_second else "<NextContinuationToken>2</NextContinuationToken>"
        body = f"<ListBucketResult>{body}{more}</ListBucketResult>".encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def virtual_patience():
    """A `Patience` for which each pause lasts a minute, its clock, and its notes."""
    clock, notes = Clock(), []
    return (
        Patience(notes.append, clock.seconds, lambda _: clock.advance(60)),
        clock,
        notes,
    )


@pytest.mark.parametrize(
    ("handler", "read", "wanted"),
    [
        (Handler, lambda storage: storage.get("a"), b""),
        (Paging, lambda storage: len(list(storage.list("f"))), 1001),
    ],
)
def test_only_a_command_waits_for_a_busy_storage(handler, read, wanted):
    patience, clock, notes = virtual_patience()

    def rule(request):
        return None if clock.seconds() else (503, "SlowDown", "later")

    with serving(rule, handler=handler) as (_, storage):
        with pytest.raises(StorageError, match="SlowDown"):
            read(storage())
        assert read(storage(patience)) == wanted
    [note] = notes
    assert "waiting" in note and "SlowDown" in note


def test_a_wrong_key_or_endpoint_is_not_waited_for():
    patience, _, notes = virtual_patience()
    with (
        serving(lambda _: (403, "InvalidAccessKeyId", "no")) as (_, storage),
        pytest.raises(StorageError, match="InvalidAccessKeyId"),
    ):
        storage(patience).get("a")
    with pytest.raises(StorageError, match="cannot be read"):
        storage(patience).get("a")
    assert not notes


def test_a_storage_that_goes_away_is_waited_for_up_to_a_bound():
    patience, clock, _ = virtual_patience()
    with serving(lambda _: ('"1"', b"v", 1), handler=Breaking) as (_, storage):
        opened = storage(patience)
        assert opened.get("a") == b"v"
    with pytest.raises(StorageError, match="cannot be read"):
        opened.get("a")
    assert clock.seconds() >= BUSY_SECONDS


def test_an_oversized_object_is_not_read():
    with serving() as (_, storage), pytest.raises(DamagedObject, match="32 MiB"):
        storage().get("huge")


def test_a_private_ca(tmp_path):
    ca, bundle = Authority(tmp_path / "ca"), tmp_path / "bundle"
    with serving(certificate=ca.issue("127.0.0.1")) as (objects, storage):
        with pytest.raises(StorageError, match=r"certificate .* AWS_CA_BUNDLE"):
            storage().put("a", b"1")
        with pytest.raises(StorageError, match=r"AWS_CA_BUNDLE: .* No such file"):
            storage(AWS_CA_BUNDLE=str(bundle))
        bundle.write_text("text")
        with pytest.raises(StorageError, match="no PEM certificates"):
            storage(AWS_CA_BUNDLE=str(bundle))
        storage(AWS_CA_BUNDLE=ca.path).put("a", b"1")
    assert objects == {("/b/a", 0): b"1"}


CONTENT = random.Random(1).randbytes(600_000)

DOWNLOADS = {
    "get": lambda storage: storage.get("a"),
    "stream": lambda storage: b"".join(storage.stream("a")),
}


class Breaking(BaseHTTPRequestHandler):
    """
    Serves one object, and breaks each response.  The server's `rule` returns the ETag,
    the content, and the number of bytes after which the response breaks.
    """

    honors_if_match = honors_range = True

    def do_GET(self):
        self.start = int(self.headers.get("Range", "bytes=0-")[6:].split("-")[0])
        etag, content, sent = self.server.rule(self)
        if self.honors_if_match and self.headers.get("If-Match", etag) != etag:
            self.send_response_only(412)
            self.end_headers()
            return
        start, size = self.start if self.honors_range else 0, len(content)
        self.send_response_only(206 if start else 200)
        if start:
            self.send_header("Content-Range", f"bytes {start}-{size - 1}/{size}")
        if etag:
            self.send_header("ETag", etag)
        self.send_header("Content-Length", str(size - start))
        self.end_headers()
        self.wfile.write(content[start : start + sent])


class IgnoringIfMatch(Breaking):
    honors_if_match = False


class IgnoringRange(Breaking):
    honors_range = False


@pytest.mark.parametrize("download", DOWNLOADS)
def test_a_download_is_resumed_while_it_makes_progress(download):
    # obstore gives up at the fifth break, as it does at a late one.
    def rule(request):
        return '"1"', CONTENT, 1000 if request.start < 6000 else len(CONTENT)

    with serving(rule, handler=Breaking) as (_, storage):
        assert DOWNLOADS[download](storage()) == CONTENT


def test_a_download_without_progress_fails():
    starts = []

    def rule(request):
        starts.append(request.start)
        return '"1"', CONTENT, 0 if request.start else 1000

    with (
        serving(rule, handler=Breaking) as (_, storage),
        pytest.raises(StorageError, match="cannot be read"),
    ):
        storage().get("a")
    assert starts == [0] + [1000] * 9


@pytest.mark.parametrize(
    ("handler", "etags", "message"),
    [
        (Breaking, ('"1"', '"2"'), "was replaced"),
        (IgnoringIfMatch, ('"1"', '"2"'), "was replaced"),
        (IgnoringRange, ('"1"', '"2"'), "was replaced"),
        (Breaking, (None, None), "cannot be read"),
    ],
)
def test_a_download_never_joins_two_objects(handler, etags, message):
    def rule(request):
        if request.start:
            return etags[1], CONTENT[::-1], len(CONTENT)
        return etags[0], CONTENT, 1000

    with (
        serving(rule, handler=handler) as (_, storage),
        pytest.raises(StorageError, match=message),
    ):
        DOWNLOADS["stream"](storage())


def test_a_server_that_ignores_the_range_repeats_no_bytes():
    def rule(request):
        return '"1"', CONTENT, len(CONTENT) if request.start else 1000

    with (
        serving(rule, handler=IgnoringRange) as (_, storage),
        pytest.raises(StorageError, match="cannot be read"),
    ):
        storage().get("a")
