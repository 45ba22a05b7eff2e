"""
The fields of JSON objects, as all of kvdb reads and writes them.

Rules:

* keys and values are text if they are UTF-8, otherwise Base64 under another name;
* an object that has a name twice is refused.  `json.loads` keeps only the last value,
  which would silently drop a transaction's condition or change a user's roles.
"""

from __future__ import annotations

import json
from base64 import b64encode
from typing import Any, Final

MAX_SHOWN_NAME: Final = 60
"""How many characters of a duplicate JSON name an error message quotes."""


class DuplicateName(ValueError):
    """A JSON object has a name twice; the message quotes the name."""


def parse_json(data: str | bytes) -> Any:
    """
    Parse a JSON document like `json.loads`, but refuse an object that has a name twice.

    @raise ValueError: it is not JSON; `DuplicateName` if an object has a name twice.
    @raise RecursionError: it is nested too deeply.
    """
    if isinstance(data, bytes):
        data = data.decode(json.detect_encoding(data), "surrogatepass")
    return JSON_DECODER.decode(data)


def _unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        seen = set()
        for name, _ in pairs:
            if name in seen:
                shown = json.dumps(name[:MAX_SHOWN_NAME])
                raise DuplicateName(f"the name {shown} occurs twice in one object")
            seen.add(name)
    return fields


JSON_DECODER: Final = json.JSONDecoder(object_pairs_hook=_unique_fields)
"""
The JSON decoder that refuses duplicate names.  Use it directly for text that has
several documents in a row.
"""


def text_field(name: str, data: bytes) -> dict[str, str]:
    """
    Return the JSON field for `data`: `{NAME: text}` if the data is UTF-8, and otherwise
    `{NAME_base64: encoded}`.
    """
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode("ascii")}


_quoted: Final = json.JSONEncoder(ensure_ascii=False).encode

_SHORT_ESCAPES: Final = {
    b"\\": rb"\\",  # first, since the others add backslashes
    b'"': rb"\"",
    b"\n": rb"\n",
    b"\r": rb"\r",
    b"\t": rb"\t",
    b"\b": rb"\b",
    b"\f": rb"\f",
}
_ESCAPED: Final = bytes(range(32)) + b'"\\'
_NOT_ESCAPED: Final = bytes(range(256)).translate(None, _ESCAPED)
_SHORTLY_ESCAPED: Final = b"".join(_SHORT_ESCAPES)

LONG_FIELD_BYTES: Final = 512
"""The length from which it pays to encode a value without the JSON encoder."""


def added_by_escapes(text: bytes) -> int:
    """Return by how many bytes JSON's escapes lengthen the UTF-8 `text`."""
    escaped = text.translate(None, _NOT_ESCAPED)
    # The other control characters take six bytes, as in \u0000.
    return len(escaped) + 4 * len(escaped.translate(None, _SHORTLY_ESCAPED))


def _long_string(data: bytes) -> bytes:
    """
    Return `data` as a JSON string, in less than half of the encoder's time.

    @raise UnicodeDecodeError: it is not UTF-8.
    """
    text = data.decode()
    escaped = data.translate(None, _NOT_ESCAPED)
    if escaped.translate(None, _SHORTLY_ESCAPED):
        return _quoted(text).encode()
    for character, escape in _SHORT_ESCAPES.items():
        if character in escaped:
            data = data.replace(character, escape)
    return b'"%b"' % data


def encoded_field(name: bytes, data: bytes) -> bytes:
    """Return the `text_field` for `data` as JSON, without the braces of an object."""
    try:
        if len(data) >= LONG_FIELD_BYTES:
            return b'"%b": %b' % (name, _long_string(data))
        return b'"%b": %b' % (name, _quoted(data.decode()).encode())
    except UnicodeDecodeError:
        # Base64 needs no escapes, and the JSON encoder's search for them would take
        # several times as long as the encoding itself.
        return b'"%b_base64": "%b"' % (name, b64encode(data))
