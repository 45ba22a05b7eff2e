"""Opens the storage that the URL of a continuous backup names."""

from __future__ import annotations

import importlib.util
import os
import re
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import unquote

from kvdb.core.backup.encryption import Identities
from kvdb.core.backup.names import FULLS, OWNER, parse_name, split_selector
from kvdb.core.backup.storage.directory import DirectoryStorage
from kvdb.core.backup.storage.encrypted import EncryptedStorage
from kvdb.core.backup.storage.interface import Storage, StorageError
from kvdb.core.backup.storage.patience import Patience

_SCHEME: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")
_S3: Final = re.compile(r"s3://([\w.-]+)((?:/(?!\.\.?(?:/|$))[\w.=+-]+)*)/?", re.ASCII)
_FILE: Final = re.compile(r"file://(?:localhost)?(/.*)")


def is_url(text: str) -> bool:
    """Whether `text` begins with a scheme, such as `s3://`, and so is not a path."""
    return _SCHEME.match(text) is not None


def is_continuous(text: str) -> bool:
    """Whether `text` is a URL, or the path of a directory with a continuous backup."""
    text, _ = split_selector(text)
    if is_url(text) or os.path.isfile(os.path.join(text, OWNER)):
        return True
    # A backup that has lost the file with its owner can still be restored.
    names = (f"{FULLS}/{name}" for name in _names_in(os.path.join(text, FULLS)))
    return any(map(parse_name, names))


def check_url(url: str) -> None:
    """
    Check, without I/O, that `url` is a path, `file:///PATH` or `s3://BUCKET/PREFIX`.

    @raise StorageError: it is not, or S3 support is not installed.  The message does
        not repeat the URL, which may contain credentials.
    """
    if url.startswith("s3://"):
        if not _S3.fullmatch(url):
            raise StorageError(
                "an S3 URL has the form s3://BUCKET/PREFIX, with letters, digits and"
                " . _ - = + in its parts.  Credentials and the endpoint belong in"
                " AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL"
            )
        if importlib.util.find_spec("obstore") is None:
            raise StorageError(
                "backups in S3 need the package obstore: run 'pip install obstore' in"
                " the environment of kvdb"
            )
    elif not url or "\0" in unquote(url) or (is_url(url) and not _FILE.fullmatch(url)):
        raise StorageError(
            "the URL of a backup must be the path of a directory, file:///PATH or"
            " s3://BUCKET/PREFIX"
        )


def open_storage(
    url: str,
    environ: Mapping[str, str],
    recipients: Sequence[str] = (),
    patience: Patience | None = None,
) -> Storage:
    """
    Return the storage at `url`, without contacting it.

    @param environ: the environment, for the AWS_* variables and the private keys.
    @param recipients: the public keys to which new backups are encrypted, if any.
    @param patience: with this, reads wait for a busy storage.
    @raise StorageError: the URL or a variable is invalid.
    """
    check_url(url)
    inner: Storage
    if found := _S3.fullmatch(url):
        from kvdb.core.backup.storage.s3 import S3Storage

        inner = S3Storage(found[1], found[2].lstrip("/"), environ, patience)
    else:
        found = _FILE.fullmatch(url)
        inner = DirectoryStorage(os.path.abspath(unquote(found[1]) if found else url))
    # Also without keys, so that an encrypted object is never taken for a damaged one.
    return EncryptedStorage(inner, Identities.of(environ), recipients)


def _names_in(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except (OSError, ValueError):
        return []
