"""
Keeps the objects of a continuous backup in an S3 bucket, through `obstore`.

This is the only module that imports `obstore`, which is an optional dependency.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Final

import obstore
from obstore.exceptions import BaseError
from obstore.store import S3Store

from kvdb.backup.storage.interface import MissingObject, StorageError

S3_PART_BYTES: Final = 16 << 20
"""The size of the parts in which a full backup is uploaded."""

MAX_S3_PARTS: Final = 10_000
"""The most parts that S3 accepts for one object.  obstore does not check this."""

_PARTS_IN_FLIGHT: Final = 2
_READ_BYTES: Final = 256 << 10
_STALL: Final = timedelta(seconds=60)
_DELETES_AT_ONCE: Final = 1000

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


class S3Storage:
    """
    Implements `Storage` on the objects under `prefix` in `bucket`.

    @param environ: the credentials, region and endpoint, as AWS_* variables.  obstore
        reads any others, such as those for roles, from the process's environment.
    @raise StorageError: a variable is invalid.
    """

    def __init__(self, bucket: str, prefix: str, environ: Mapping[str, str]) -> None:
        self.url = f"s3://{bucket}/{prefix}".rstrip("/")
        self._secrets = [environ[name] for name in _SECRETS if environ.get(name)]
        config: Any = {
            key: environ[name] for name, key in _SETTINGS.items() if environ.get(name)
        }
        _check_variables(environ)
        if endpoint := _endpoint(environ):
            config["endpoint"] = config["aws_endpoint_url_s3"] = endpoint

        def connect(timeout: timedelta) -> S3Store:
            return S3Store(
                bucket,
                prefix=prefix or None,
                config=config,
                client_options={
                    "allow_http": endpoint.startswith("http://"),
                    "timeout": timeout,
                    "read_timeout": _STALL,
                },
                # By default obstore retries for 3 minutes.  A member retries by itself,
                # and should report the failure meanwhile.
                retry_config={"max_retries": 4, "retry_timeout": timedelta(seconds=15)},
            )

        with self._errors("opened"):
            self._store = connect(_STALL)
            # The timeout covers a whole response, and a full backup may take hours.
            self._downloads = connect(timedelta(days=7))

    def put(self, name: str, data: bytes) -> None:
        with self._errors("written"):
            obstore.put(self._store, name, data, use_multipart=False)

    def put_stream(self, name: str, pieces: Iterable[bytes]) -> None:
        raised: list[BaseException] = []

        def checked() -> Iterator[bytes]:
            size = 0
            try:
                for piece in pieces:
                    size += len(piece)
                    if size > S3_PART_BYTES * MAX_S3_PARTS:
                        raise StorageError(
                            f"a full backup in S3 may have at most {MAX_S3_PARTS} parts"
                            f" of {S3_PART_BYTES >> 20} MiB: back up to a directory"
                        )
                    yield piece
            except GeneratorExit:
                raise
            except BaseException as error:
                raised.append(error)
                raise

        try:
            with self._errors("written"):
                obstore.put(
                    self._store,
                    name,
                    checked(),
                    chunk_size=S3_PART_BYTES,
                    max_concurrency=_PARTS_IN_FLIGHT,
                )
        except StorageError:
            if raised:  # the source of the pieces has failed, not the storage
                raise raised[0] from None
            raise

    def get(self, name: str) -> bytes:
        with self._errors("read", name):
            return bytes(obstore.get(self._store, name).bytes())

    def stream(self, name: str) -> Iterator[bytes]:
        with self._errors("read", name):
            yield from obstore.get(self._downloads, name).stream(_READ_BYTES)

    def list(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        with self._errors("read"):
            pages = obstore.list(
                self._store, folder, offset=after or None, chunk_size=1000
            )
            for page in pages:
                for one in page:
                    if one["path"] > after:  # not every server honors the offset
                        yield one["path"], one["size"]

    def delete(self, names: Sequence[str]) -> None:
        with self._errors("written"):
            for start in range(0, len(names), _DELETES_AT_ONCE):
                obstore.delete(self._store, names[start : start + _DELETES_AT_ONCE])

    @contextmanager
    def _errors(self, action: str, name: str = "") -> Iterator[None]:
        # The original error is not chained, because it may quote credentials.
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            text = str(error)
            is_missing = isinstance(error, FileNotFoundError)
            if name and is_missing and "NoSuchBucket" not in text:
                raise MissingObject(f"{self.url}/{name} is missing") from None
            for secret in self._secrets:
                text = text.replace(secret, "***")
            raise StorageError(
                f"{self.url} cannot be {action}: {_reason(text)}"
            ) from None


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
    causes = re.findall(r'(?:message|error): "([^"]{1,100})"', details)
    return f"{summary} ({causes[-1]})" if causes else summary
