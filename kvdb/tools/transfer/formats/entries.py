"""What the readers of all file formats yield and raise, and how names become keys."""

from __future__ import annotations

from base64 import b64decode
from typing import BinaryIO, Final

from attrs import frozen

from kvdb.common.saved_text import decode_text
from kvdb.tools.transfer.key_source import SourceKey

MAX_DOCUMENT_BYTES: Final = 32 << 20
"""The maximum size of a text file that is parsed whole: any but JSON Lines."""

MAX_NESTING: Final = 100
"""How deeply the objects of a JSON, TOML or YAML document may be nested."""


class InvalidInput(ValueError):
    """A file cannot be imported; the message begins with the place of the mistake."""


@frozen(slots=True)
class Located:
    """
    A key of a file, with the place where the file has it.

    @ivar place: for messages, such as `line 3`.
    """

    place: str
    entry: SourceKey


def text_entry(line: int, key: str, value: str) -> Located:
    """Return the key that a document defines in `line`, encoded as UTF-8."""
    place = f"line {line}"
    return Located(place, SourceKey(utf8(place, key), utf8(place, value), False))


def child_key(parent: str, name: str) -> str:
    """
    Return the key for `name` in the object whose key is `parent`, which is empty at the
    top of a document.  The key begins with a slash, as the keys of the HTTP API do.
    """
    return f"{parent.removesuffix('/')}/{name.removeprefix('/')}"


def check_nesting(line: int, depth: int) -> None:
    """Refuse an object in `line` if its `depth` exceeds `MAX_NESTING`."""
    if depth > MAX_NESTING:
        raise InvalidInput(f"line {line}: more than {MAX_NESTING} objects are nested")


def utf8(place: str, text: str) -> bytes:
    """Encode text from JSON, whose escapes can spell characters that do not exist."""
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise InvalidInput(
            f"{place}: has half of a surrogate pair, or bytes that are not UTF-8: save"
            " the file as UTF-8"
        ) from None


def from_base64(place: str, name: str, encoded: object) -> bytes:
    """Decode the content of the JSON field `name` as Base64."""
    try:
        if isinstance(encoded, str):
            return b64decode(encoded, validate=True)
    except ValueError:
        pass
    raise InvalidInput(f'{place}: "{name}" is not valid Base64')


def read_document(file: BinaryIO) -> str:
    """Read a whole text file, in any encoding and with any line ends of an editor."""
    data = file.read(MAX_DOCUMENT_BYTES + 1)
    if len(data) > MAX_DOCUMENT_BYTES:
        raise InvalidInput(
            f"has more than {MAX_DOCUMENT_BYTES >> 20} MiB, the limit for this format:"
            " split it, or convert it to JSON Lines"
        )
    try:
        return decode_text(data)
    except ValueError as error:
        raise InvalidInput(str(error)) from None
