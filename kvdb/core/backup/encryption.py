"""
Encrypts and decrypts backups in the format of age (https://age-encryption.org/v1).

Data is encrypted to *recipients*, which are public keys, and is decrypted with an
*identity*, which is a private key.  This is the only module that imports `pyrage`,
which is an optional dependency.

Rules:

* the result is an ordinary age file, which the program `age` can decrypt;
* the memory does not depend on the size of the data;
* no message repeats a key, or text that was given in place of one.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, BinaryIO, Final

from attrs import define, field

from kvdb.common.saved_text import decode_text, unquoted
from kvdb.core.backup.pieces import PieceFile, pieces_of
from kvdb.core.backup.storage.interface import DamagedObject, MissingKey, StorageError

AGE_MAGIC: Final = b"age-encryption.org/v1\n"

IDENTITY_VARIABLE: Final = "KVDB_BACKUP_IDENTITY_FILE"
"""The environment variable that names the file with the private keys."""

MAX_RECIPIENTS: Final = 64
"""The most public keys to which a backup is encrypted."""

MAX_AGE_TEXT_BYTES: Final = 256 << 10
"""The longest file of private keys, and the longest header of an encrypted backup."""


def parse_recipients(text: str) -> tuple[str, ...]:
    """
    Parse public keys of age, separated by commas.

    @raise ValueError: a key is invalid, or `pyrage` is not installed.
    """
    recipients = tuple(one.strip() for one in text.split(","))
    if "AGE-SECRET-KEY-" in text.upper():
        raise ValueError("this is a private key: `age-keygen -y` prints its public key")
    if len(recipients) > MAX_RECIPIENTS:
        raise ValueError(f"at most {MAX_RECIPIENTS} public keys are allowed")
    try:
        age = _pyrage()
    except MissingKey as error:
        raise ValueError(str(error)) from None
    try:
        for one in recipients:
            age.x25519.Recipient.from_str(one)
    except age.RecipientError:
        raise ValueError(
            "expected public keys from age-keygen (age1...), separated by commas"
        ) from None
    return recipients


def encrypt(pieces: Iterable[bytes], recipients: Sequence[str], out: BinaryIO) -> None:
    """Write `pieces` to `out`, encrypted.  Exceptions of either are passed on."""
    age = _pyrage()
    keys = [age.x25519.Recipient.from_str(one) for one in recipients]
    if error := _run(age.encrypt_io, pieces, out, keys):
        raise StorageError(f"the backup cannot be encrypted: {error}")


@define(slots=True, eq=False)
class Identities:
    """The private keys in the file that `IDENTITY_VARIABLE` names, read on demand."""

    path: str
    _keys: list[Any] = field(factory=list, init=False, repr=False)

    @classmethod
    def of(cls, environ: Mapping[str, str]) -> Identities:
        """Return the keys that the environment names, which may be none."""
        return cls(environ.get(IDENTITY_VARIABLE, ""))

    def decrypt(self, name: str, pieces: Iterable[bytes], out: BinaryIO) -> None:
        """
        Write the decrypted `pieces` to `out`.  Exceptions of either are passed on.

        @param name: what messages call the data.
        @raise MissingKey: none of the keys opens the data.
        @raise DamagedObject: the data was changed or truncated; discard the output.
        """
        if not self.path:
            raise MissingKey(
                f"{name} is encrypted: set {IDENTITY_VARIABLE} to the file with its"
                " private key"
            )
        keys = self._keys = self._keys or self._read()
        file = io.BufferedReader(PieceFile(pieces))
        start = file.read(MAX_AGE_TEXT_BYTES)
        if b"\n--- " not in start:  # age would read a header of any length
            raise DamagedObject("the header of its encryption has no end")
        error = _run(_pyrage().decrypt_io, chain([start], pieces_of(file)), out, keys)
        if "no matching keys" in error.lower():
            raise MissingKey(
                f"{name} is encrypted for another key than those in {self.path}: add"
                " its private key to that file"
            )
        if error:
            raise DamagedObject(f"its encrypted data is damaged or truncated: {error}")

    def _read(self) -> list[Any]:
        age = _pyrage()
        try:
            with open(self.path, "rb") as file:
                data = file.read(MAX_AGE_TEXT_BYTES + 1)
        except OSError as error:
            raise MissingKey(
                f"the file in {IDENTITY_VARIABLE} cannot be read: {error.strerror}"
            ) from None
        try:
            lines = decode_text(data).splitlines()
        except ValueError:  # a comment may have any encoding
            lines = data.decode(errors="replace").splitlines()
        lines = [unquoted(one) for one in lines]
        texts = [one for one in lines if one and not one.startswith("#")]
        try:
            keys = [age.x25519.Identity.from_str(one) for one in texts]
        except age.IdentityError:
            keys = []
        if not keys or len(data) > MAX_AGE_TEXT_BYTES:
            raise MissingKey(
                f"{IDENTITY_VARIABLE}: {self.path} is not a file of private keys"
                " (AGE-SECRET-KEY-1...) as age-keygen writes it, of at most"
                f" {MAX_AGE_TEXT_BYTES >> 10} KiB"
            )
        return keys


@define(slots=True, eq=False)
class _Output:
    """A file for `pyrage` that records its error, which `pyrage` may drop."""

    _file: BinaryIO
    error: BaseException | None = None

    def write(self, data: bytes) -> int:
        try:
            self._file.write(data)
        except BaseException as error:
            self.error = error
            raise
        return len(data)

    def flush(self) -> None:
        """Do nothing: the owner of the file flushes it."""


def _run(function: Any, pieces: Iterable[bytes], out: BinaryIO, keys: list[Any]) -> str:
    """Call a streaming function of `pyrage`, and return its own error, if any."""
    # Both files are Python code, so other threads get the interpreter's lock between
    # two blocks.  `pyrage` itself would hold it to the end, and stall the reactor.
    source, output, problem = PieceFile(pieces), _Output(out), ""
    try:
        function(source, output, keys)
    except Exception as error:
        problem = str(error) or type(error).__name__
    if (failure := source.error or output.error) is not None:
        raise failure
    return problem


def _pyrage() -> Any:
    try:
        import pyrage
    except ImportError:
        raise MissingKey(
            "encrypted backups need the package pyrage: run 'pip install pyrage' in the"
            " environment of kvdb"
        ) from None
    return pyrage
