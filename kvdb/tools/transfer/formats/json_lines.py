"""
The format that `export` writes: a JSON object per line.

::

    {"kvdb_export": 1, "prefix": "/app/"}
    {"key": "/app/name", "value": "shop"}
    {"key": "/app/icon", "value_base64": "/9j/"}
    {"key": "/app/owner", "value": "web1", "leased": true}
    {"end": true}

A header promises an end line, so a truncated export is refused, while a file that is
written by hand needs neither.  No line has a revision, a time or a count: equal keys
give an equal file, and a key can be added or removed by editing one line.
"""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

from kvdb.common.escaping import escaped, shell_word
from kvdb.common.json_fields import (
    MAX_SHOWN_NAME,
    encoded_field,
    parse_json,
    text_field,
)
from kvdb.common.saved_text import syntax_hint
from kvdb.tools.transfer.formats.entries import InvalidInput, Located, from_base64, utf8
from kvdb.tools.transfer.key_source import SourceKey

EXPORT_FIELD: Final = "kvdb_export"
"""The field that marks the header of an export, and holds the version of its format."""

EXPORT_FORMAT: Final = 1

END_FIELDS: Final = {"end": True}
"""The last line of an export."""

MAX_LINE_CHARACTERS: Final = 100_000_000
"""
The maximum length of a line of JSON Lines.  It suffices for the longest value that a
member can store, even if each byte takes six characters to escape.
"""

# The revisions are those that `kvdbctl list --json` prints.  They are ignored.
_KEY_FIELDS: Final = frozenset(
    ("key", "key_base64", "value", "value_base64", "leased", "lease")
) | frozenset(("revision", "create_revision", "mod_revision", "version"))


def header_fields(prefix: bytes) -> dict[str, Any]:
    """Return the first line of an export of the keys that begin with `prefix`."""
    return {EXPORT_FIELD: EXPORT_FORMAT, **text_field("prefix", prefix)}


def key_line(entry: SourceKey) -> bytes:
    """Return the line of an export for one key, with its line end."""
    key, value = encoded_field(b"key", entry.key), encoded_field(b"value", entry.value)
    return b"{%b, %b%b}\n" % (
        key,
        value,
        b', "leased": true' if entry.has_lease else b"",
    )


def describes_key(fields: dict[str, Any]) -> bool:
    """Whether a parsed line has the fields of a key and a value."""
    has_key = "key" in fields or "key_base64" in fields
    has_value = "value" in fields or "value_base64" in fields
    return has_key and has_value


def read_json_lines(file: BinaryIO, deleting: bytes | None) -> Iterator[Located]:
    """
    Yield the keys of a file of JSON Lines, which may be several exports in a row.

    @param deleting: the prefix under which the caller will delete the keys that the
        file lacks; None if it deletes nothing.
    @raise InvalidInput: a line is invalid, an export is truncated, or an export covers
        only a part of `deleting`.
    """
    awaits_end = False
    place = ""
    for number, line in _lines(file):
        place = f"line {number}"
        fields = _parse(place, line)
        if EXPORT_FIELD in fields:
            if awaits_end:
                raise InvalidInput(f"{place}: the export before this one is truncated")
            _check_header(place, fields, deleting)
            awaits_end = True
        elif fields == END_FIELDS:
            if not awaits_end:
                raise InvalidInput(f"{place}: ends an export whose start is missing")
            awaits_end = False
        else:
            yield Located(place, _key_of(place, fields))
    if awaits_end:
        raise InvalidInput(
            f"{place}: the export is truncated: its last line must be"
            f" {json.dumps(END_FIELDS)}"
        )


def _lines(file: BinaryIO) -> Iterator[tuple[int, str]]:
    """Yield the lines that are not blank, with their numbers, and close `file`."""
    encoding = json.detect_encoding(file.read(4)).upper()
    file.seek(0)
    # The decoder reads ahead, so its errors would name an earlier line.  It passes bad
    # characters on as surrogates instead, which `utf8` refuses in their own line.
    errors = "surrogateescape" if encoding.startswith("UTF-8") else "surrogatepass"
    number = 1
    with io.TextIOWrapper(file, encoding, errors) as text:
        try:
            while line := text.readline(MAX_LINE_CHARACTERS + 1):
                if len(line) > MAX_LINE_CHARACTERS:
                    raise InvalidInput(
                        f"line {number}: has more than {MAX_LINE_CHARACTERS} characters"
                    )
                # Files that were joined have a byte order mark each.
                if line := line.lstrip("\ufeff").strip():
                    yield number, line
                number += 1
        except UnicodeDecodeError:
            raise InvalidInput(f"line {number}: is not {encoding}") from None


def _parse(place: str, line: str) -> dict[str, Any]:
    try:
        fields = parse_json(line)
    except json.JSONDecodeError as error:
        if line == "[":
            raise InvalidInput(
                f"{place}: begins an array, but each line must be one object"
            ) from None
        hint = syntax_hint(line, error)
        raise InvalidInput(
            f"{place}, column {error.colno}: {error.msg}{hint}"
        ) from None
    except (ValueError, RecursionError) as error:
        raise InvalidInput(f"{place}: {error}") from None
    if not isinstance(fields, dict):
        raise InvalidInput(f'{place}: must be an object with "key" and "value"')
    return fields


def _check_header(place: str, fields: dict[str, Any], deleting: bytes | None) -> None:
    if fields[EXPORT_FIELD] != EXPORT_FORMAT:
        raise InvalidInput(f"{place}: has the format of a later release of kvdbctl")
    prefix = _bytes_of(place, fields, "prefix")
    if deleting is not None and prefix != deleting and prefix.startswith(deleting):
        raise InvalidInput(
            f"{place}: only {escaped(prefix)} was exported, so --delete would delete"
            f" all keys beside it: use --prefix {shell_word(prefix)}"
        )


def _key_of(place: str, fields: dict[str, Any]) -> SourceKey:
    if unknown := fields.keys() - _KEY_FIELDS:
        name = json.dumps(min(unknown)[:MAX_SHOWN_NAME])
        raise InvalidInput(f'{place}: unknown field {name}: write "key" and "value"')
    leased = fields.get("leased", bool(fields.get("lease")))
    if not isinstance(leased, bool):
        raise InvalidInput(f'{place}: "leased" must be true or false')
    key = _bytes_of(place, fields, "key")
    if not key:
        raise InvalidInput(f"{place}: the key is empty")
    return SourceKey(key, _bytes_of(place, fields, "value"), leased)


def _bytes_of(place: str, fields: dict[str, Any], name: str) -> bytes:
    encoded = f"{name}_base64"
    if (name in fields) == (encoded in fields):
        raise InvalidInput(f'{place}: requires either "{name}" or "{encoded}"')
    if encoded in fields:
        return from_base64(place, encoded, fields[encoded])
    if not isinstance(fields[name], str):
        raise InvalidInput(f'{place}: "{name}" must be a string, in quotes')
    return utf8(place, fields[name])
