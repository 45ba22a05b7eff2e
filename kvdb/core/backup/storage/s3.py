"""
Keeps the objects of a continuous backup in an S3 bucket, through `obstore`.

This is the only module that imports `obstore`, which is an optional dependency.

Servers differ in what they demand and what they implement, and no one kind of request
suits all.  So the storage begins with the most common requests, and adapts when a
server refuses one:

* uploads get a checksum header once the server asks for it, as S3 does for a bucket
  with Object Lock.  Other servers refuse that header;
* objects are deleted one by one once that has worked where a bulk deletion failed.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cache, partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, TypeVar

import obstore
from attrs import define
from obstore.exceptions import BaseError, PreconditionError
from obstore.store import MemoryStore, S3Store

from kvdb.core.backup.storage.interface import (
    BusyStorage,
    MissingObject,
    StorageError,
    check_whole_size,
)
from kvdb.core.backup.storage.patience import Patience

if TYPE_CHECKING:
    from obstore import GetResult, ObjectMeta

T = TypeVar("T")

S3_PART_BYTES: Final = 16 << 20
"""The size of the parts in which a full backup is uploaded."""

MAX_S3_PARTS: Final = 10_000
"""The most parts that S3 accepts for one object.  obstore does not check this."""

S3_STALL_SECONDS: Final = 60
"""How long a server may send nothing, unless the request is a large upload."""

S3_LARGE_UPLOAD_BYTES: Final = 256 << 10
"""The size above which an upload may take `S3_LARGE_UPLOAD_SECONDS`."""

S3_LARGE_UPLOAD_SECONDS: Final = 1200
"""
How long one large upload request may take.  obstore does not see the progress of a
request's body, so this must suffice for a whole part on a slow uplink.
"""

_PARTS_IN_FLIGHT: Final = 2
_REPEATABLE_BYTES: Final = (_PARTS_IN_FLIGHT + 2) * S3_PART_BYTES
_READ_BYTES: Final = 256 << 10
_DELETES_AT_ONCE: Final = 1000

_FAILURES: Final = (BaseError, OSError, ValueError)
"""The exceptions with which obstore reports a failed request."""

_NO_THREADS: Final = re.compile("can't spawn worker thread|PoisonError")
"""Matches the panics of obstore at a failed start of its threads, and ever after."""

_SECRETS: Final = {
    "AWS_ACCESS_KEY_ID": "access_key_id",
    "AWS_SECRET_ACCESS_KEY": "secret_access_key",
    "AWS_SESSION_TOKEN": "session_token",
}
_SETTINGS: Final = {
    **_SECRETS,
    "AWS_REGION": "region",
    "AWS_DEFAULT_REGION": "default_region",
}
_ENDPOINTS: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")

_ASKS_FOR_CHECKSUM: Final = re.compile(
    r"(InvalidRequest|InvalidArgument|Missing\w+): .*(checksum|content-md5)", re.I
)

_BUSY: Final = re.compile(r"status code: (408|429|500|502|503|504)\b")
_NO_RESPONSE: Final = re.compile(r"error sending request")

_CAUSES: Final = {
    "UnknownIssuer|CaUsedAsEndEntity|BadSignature": (
        "the server's certificate is not from a trusted CA: name the certificate of"
        " its CA in AWS_CA_BUNDLE"
    ),
    "NotValidForName": "the server's certificate is for another host name",
    "InvalidCertificate.*(Expired|NotValidYet)": (
        "the server's certificate has expired, or is not valid yet by this clock"
    ),
    "InvalidCertificate": "the server's certificate is invalid",
    "InvalidContentType": "the server does not speak TLS: check AWS_ENDPOINT_URL",
    "dns error": "the server's host name cannot be resolved",
    "TimedOut": "the request has timed out",
    "IncompleteMessage": "the server closed the connection without a complete response",
}
"""Describes failures without a response, by patterns in obstore's details."""


def start_threads() -> None:
    """
    Have obstore start its threads now, without any request.  It tries that only once in
    a process, so a member must not leave it to a moment when memory may be short.  A
    failure is reported by each later request.  Call this after a daemon's fork.
    """
    try:
        obstore.put(MemoryStore(), "start", b"")
    except BaseException as error:
        if not _lacks_threads(error):
            raise


def _lacks_threads(error: BaseException) -> bool:
    """Whether `error` says that obstore has failed to start its threads."""
    # The class of a panic in Rust cannot be imported.
    is_panic = type(error).__name__ == "PanicException"
    return is_panic and _NO_THREADS.search(str(error)) is not None


class S3Storage:
    """
    Implements `Storage` on the objects under `prefix` in `bucket`.

    @param environ: the credentials, region, endpoint and CA, as AWS_* variables.
        obstore reads any others, such as those for roles, from the process's
        environment.
    @param patience: repeats the reads that are refused for the moment.
    @raise StorageError: a variable is invalid.
    """

    def __init__(
        self,
        bucket: str,
        prefix: str,
        environ: Mapping[str, str],
        patience: Patience | None = None,
    ) -> None:
        self._patience, self._has_read = patience, False
        self.url = f"s3://{bucket}/{prefix}".rstrip("/")
        self._secrets = [environ[name] for name in _SECRETS if environ.get(name)]
        config: Any = {
            key: environ[name] for name, key in _SETTINGS.items() if environ.get(name)
        }
        _check_variables(environ)
        if endpoint := _endpoint(environ):
            config["endpoint"] = config["aws_endpoint_url_s3"] = endpoint

        options: Any = {
            "allow_http": endpoint.startswith("http://"),
            # This timeout covers a whole response, and a full backup may take hours.
            "timeout": timedelta(days=7),
        }
        if bundle := environ.get("AWS_CA_BUNDLE"):
            options["root_certificate"] = _read_certificates(bundle)

        @cache
        def connect(*, is_large: bool = False, **settings: object) -> S3Store:
            seconds = S3_LARGE_UPLOAD_SECONDS if is_large else S3_STALL_SECONDS
            return S3Store(
                bucket,
                prefix=prefix or None,
                config=config | settings,
                client_options=options | {"read_timeout": timedelta(seconds=seconds)},
                # By default obstore retries for 3 minutes.  A member retries by itself,
                # and should report the failure meanwhile.  But the time includes the
                # failed request, and one lost part would end a whole full backup.
                retry_config={
                    "max_retries": 4,
                    "retry_timeout": timedelta(seconds=300 if is_large else 15),
                },
            )

        self._connect = connect
        self._has_uploaded = self._sends_checksums = self._deletes_singly = False
        with self._errors("opened"):
            self._store = connect()

    def put(self, name: str, data: bytes) -> None:
        self._upload(
            lambda store: obstore.put(store, name, data, use_multipart=False),
            is_large=len(data) > S3_LARGE_UPLOAD_BYTES,
        )

    def put_stream(self, name: str, pieces: Iterable[bytes]) -> None:
        source = _UploadSource(iter(pieces), kept=None if self._has_uploaded else [])
        try:
            self._upload(
                lambda store: obstore.put(
                    store,
                    name,
                    source.from_start(),
                    chunk_size=S3_PART_BYTES,
                    max_concurrency=_PARTS_IN_FLIGHT,
                ),
                is_large=True,
            )
        except StorageError:
            if source.error is not None:  # it has failed, not the storage
                raise source.error from None
            raise

    def _upload(self, send: Callable[[S3Store], object], *, is_large: bool) -> None:
        """Call `send`, and once more with checksums if the server asks for them."""
        if not self._sends_checksums:
            try:
                with self._errors("written"):
                    send(self._connect(is_large=True) if is_large else self._store)
            except StorageError as error:
                if not _ASKS_FOR_CHECKSUM.search(str(error)):
                    raise
            else:
                self._has_uploaded = True
                return
        self._sends_checksums = True
        with self._errors("written"):
            send(self._connect(is_large=is_large, checksum_algorithm="SHA256"))
        self._has_uploaded = True

    def get(self, name: str) -> bytes:
        with self._errors("read", name):
            response = self._request(name)
            check_whole_size(f"{self.url}/{name}", response.meta["size"])
            return b"".join(self._content(name, response))

    def stream(self, name: str) -> Iterator[bytes]:
        with self._errors("read", name):
            piece = bytearray()
            for data in self._content(name, self._request(name)):
                piece += data
                if len(piece) >= _READ_BYTES:
                    yield bytes(piece)
                    piece.clear()
            if piece:
                yield bytes(piece)

    def _request(self, name: str) -> GetResult:
        return self._read(lambda: obstore.get(self._store, name), name)

    def _read(self, request: Callable[[], T], name: str = "") -> T:
        """Make a `request` that reads the object `name`, or a list of objects."""

        def attempt() -> T:
            with self._errors("read", name):
                result = request()
            self._has_read = True
            return result

        return attempt() if self._patience is None else self._patience.repeat(attempt)

    def _content(self, name: str, response: GetResult) -> Iterator[bytes]:
        """
        Yield the content of the object `name`, of which `response` is the download.
        Whenever a response breaks after it has brought data, request the rest.

        obstore does that too, but only four times, and only in a request's first
        seconds.  Allowing it more would delay the failure at a dead server.
        """
        first, received = response.meta, 0
        while True:
            start = received
            try:
                # With larger chunks, obstore would drop the unfinished one at a break,
                # and a slow download would seem to have made no progress.
                for data in response.stream(min_chunk_size=1):
                    received += len(data)
                    yield data
                return
            except _FAILURES:
                # Only a strong ETag shows that the rest belongs to the same object.
                if received == start or (first["e_tag"] or "W/").startswith("W/"):
                    raise
            if received == first["size"]:
                return
            response = self._read(
                partial(self._request_rest, name, first, received), name
            )

    def _request_rest(self, name: str, first: ObjectMeta, start: int) -> GetResult:
        """
        Request the object `name` from the byte `start` on.

        @raise StorageError: it is no longer the object that `first` describes.
        """
        with suppress(PreconditionError):
            response = obstore.get(
                self._store,
                name,
                options={"range": {"offset": start}, "if_match": first["e_tag"]},
            )
            # Not every server honors If-Match.
            found = response.meta
            if (found["e_tag"], found["size"]) == (first["e_tag"], first["size"]):
                return response
        raise StorageError(
            f"{self.url}/{name} was replaced while it was downloaded: try again"
        )

    def list(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        pages: Iterator[Sequence[ObjectMeta]] | None = None
        seen: set[str] = set()

        def next_page() -> Sequence[ObjectMeta] | None:
            # A listing that has failed cannot go on, and not every server sorts its
            # names.  So the next attempt begins anew, and skips what has been seen.
            nonlocal pages
            current, pages = pages, None
            if current is None:
                current = iter(
                    obstore.list(
                        self._store, folder, offset=after or None, chunk_size=1000
                    )
                )
            for page in current:
                if new := [one for one in page if one["path"] not in seen]:
                    pages = current
                    return new
            return None

        while page := self._read(next_page):
            if self._patience is not None:
                seen.update(one["path"] for one in page)
            for one in page:
                if one["path"] > after:  # not every server honors the offset
                    yield one["path"], one["size"]

    def delete(self, names: Sequence[str]) -> None:
        for start in range(0, len(names), _DELETES_AT_ONCE):
            batch = names[start : start + _DELETES_AT_ONCE]
            if self._deletes_singly or not self._delete_in_bulk(batch):
                self._delete_singly(batch)

    def _delete_in_bulk(self, names: Sequence[str]) -> bool:
        """Delete objects with one request, and return whether that has worked."""
        try:
            with self._errors("written"):
                obstore.delete(self._store, names)
        except StorageError:
            # Servers refuse this request with many different codes.  If the cause is
            # another, the single deletions report it.
            return False
        return True

    def _delete_singly(self, names: Sequence[str]) -> None:
        with self._errors("written"):
            store = self._connect(disable_bulk_delete=True)
            try:
                obstore.delete(store, names)  # several requests at a time
            except FileNotFoundError:
                # Unlike S3, some servers report an object that does not exist.
                for name in names:
                    with suppress(FileNotFoundError):
                        obstore.delete(store, name)
        self._deletes_singly = True

    @contextmanager
    def _errors(self, action: str, name: str = "") -> Iterator[None]:
        # The original error is not chained, because it may quote credentials.
        try:
            yield
        except _FAILURES as error:
            text = str(error)
            is_missing = isinstance(error, FileNotFoundError)
            if name and is_missing and "NoSuchBucket" not in text:
                raise MissingObject(f"{self.url}/{name} is missing") from None
            # A server that has never responded is more likely a wrong endpoint.
            is_busy = _BUSY.search(text) or (
                self._has_read and _NO_RESPONSE.search(text)
            )
            for secret in self._secrets:
                text = text.replace(secret, "***")
            raise (BusyStorage if is_busy else StorageError)(
                f"{self.url} cannot be {action}: {_reason(text)}"
            ) from None
        except BaseException as error:
            if not _lacks_threads(error):
                raise
            raise StorageError(
                f"{self.url} cannot be {action}: the system has refused the threads"
                " for S3, for lack of memory or tasks.  Restart this process"
            ) from None


@define(slots=True, eq=False)
class _UploadSource:
    """
    The pieces of a multipart upload, which can begin again if it is refused at once.

    @ivar kept: the pieces that were read so far; None if they are not kept.
    @ivar error: the exception that reading the pieces has raised.
    """

    pieces: Iterator[bytes]
    kept: list[bytes] | None
    size: int = 0
    error: BaseException | None = None

    def from_start(self) -> Iterator[bytes]:
        """Return all pieces, including those that an earlier attempt has read."""
        if self.size and self.kept is None:
            raise StorageError(
                "the bucket has begun to require checksums: repeat the backup"
            )
        return chain(list(self.kept or ()), iter(self._read, None))

    def _read(self) -> bytes | None:
        try:
            piece = next(self.pieces, None)
            self.size += len(piece or b"")
            if self.size > S3_PART_BYTES * MAX_S3_PARTS:
                raise StorageError(
                    f"a full backup in S3 may have at most {MAX_S3_PARTS} parts"
                    f" of {S3_PART_BYTES >> 20} MiB: back up to a directory"
                )
        except BaseException as error:
            self.error = error
            raise
        if self.kept is not None and piece is not None:
            self.kept.append(piece)
            if self.size > _REPEATABLE_BYTES:  # so a part has been accepted
                self.kept = None
        return piece


def _read_certificates(path: str) -> bytes:
    """Return the content of the file that `AWS_CA_BUNDLE` names."""
    try:
        # obstore would silently ignore a file without certificates.
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(path)
        with open(path, "rb") as file:
            return file.read()
    except ssl.SSLError:
        raise StorageError(f"AWS_CA_BUNDLE: {path} has no PEM certificates") from None
    except OSError as error:
        raise StorageError(f"AWS_CA_BUNDLE: {path}: {error.strerror}") from None


def _check_variables(environ: Mapping[str, str]) -> None:
    """Refuse values that cannot be sent in a header, at which obstore would panic."""
    for name in _SETTINGS:
        if not re.fullmatch(r"[ -~]*", environ.get(name, "")):
            raise StorageError(
                f"{name} contains a line break, or another character that is not"
                " printable ASCII"
            )


def _endpoint(environ: Mapping[str, str]) -> str:
    """Return the custom endpoint that `environ` names; empty for AWS itself."""
    for name in _ENDPOINTS:
        if endpoint := environ.get(name):
            host = r"([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?"
            if not re.fullmatch(rf"https?://{host}(/[\w./-]*)?", endpoint, re.ASCII):
                raise StorageError(
                    f"{name} must have the form https://HOST[:PORT] or"
                    " http://HOST[:PORT], without credentials"
                )
            return endpoint.rstrip("/")
    return ""


def _reason(text: str) -> str:
    """
    Shorten an error of obstore to one line.  Of the server's response only the code and
    the message are kept, because other fields repeat the request's signature and token.
    """
    if code := re.search(r"<Code>(.*?)</Code>", text):
        message = re.search(r"<Message>(.*?)</Message>", text)
        return f"{code[1]}: {message[1]}"[:300] if message else code[1][:300]
    summary, _, details = text.partition("\n\nDebug source:")
    summary = re.sub(r"\?\S*", "", " ".join(summary.split()))
    summary = re.sub(r" in [\d.]+.?s(, after .*?)? +- ", ": ", summary)
    summary = summary.removeprefix("Generic S3 error: ")[:300]
    for pattern, cause in _CAUSES.items():
        if re.search(pattern, details, re.DOTALL):
            return f"{summary} ({cause})"
    causes = re.findall(r'(?:message|error): "([^"]{1,100})"', details)
    return f"{summary} ({causes[-1]})" if causes else summary
