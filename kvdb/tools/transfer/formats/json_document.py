"""
Reads the keys in a JSON object, and in what `consul kv export` and `etcdctl get` print.

This module steps through the outer objects and arrays itself, and leaves all else to
`json`.  A list in an object is stored as it is written, with its escapes, and `json`
does not tell where a value stands.  And parsing a whole dump at once takes up to
twenty-five times its size in memory.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NoReturn

from attrs import define

from kvdb.common.json_fields import JSON_DECODER, MAX_SHOWN_NAME
from kvdb.common.saved_text import syntax_hint
from kvdb.tools.transfer.formats.entries import (
    InvalidInput,
    Located,
    check_nesting,
    child_key,
    from_base64,
    text_entry,
    utf8,
)
from kvdb.tools.transfer.key_source import SourceKey

_JSON_SPACE: Final = re.compile(r"[ \t\n]*")
_STRING_OR_SPACE: Final = re.compile(r'("(?:[^"\\]++|\\.)*+")|\s+')


@define(slots=True)
class _Cursor:
    """A position in a JSON document, with the number of its line."""

    text: str
    position: int = 0
    line: int = 1

    def peek(self) -> str:
        """Skip white space, and return the next character; empty at the end."""
        space = _JSON_SPACE.match(self.text, self.position)
        assert space is not None, "the pattern matches the empty string"
        self._move_to(space.end())
        return self.text[self.position : self.position + 1]

    def expect(self, character: str) -> None:
        """Move past `character`, which must come next."""
        if self.peek() != character:
            self.fail(f"Expecting '{character}'" if character else "Extra data")
        self._move_to(self.position + len(character))

    def items(self, opening: str, closing: str) -> Iterator[int]:
        """Yield the line of each item in brackets.  The caller reads the item."""
        self.expect(opening)
        if self.peek() != closing:
            yield self.line
            while self.peek() != closing:
                self.expect(",")
                self.peek()
                yield self.line
        self.expect(closing)

    def value(self) -> tuple[Any, str]:
        """Read the next value, and return it both parsed and as it is written."""
        self.peek()
        start = self.position
        try:
            value, end = JSON_DECODER.raw_decode(self.text, start)
        except json.JSONDecodeError as error:
            self._refuse(error)
        except (ValueError, RecursionError) as error:
            raise InvalidInput(f"line {self.line}: {error}") from None
        self._move_to(end)
        return value, self.text[start:end]

    def fail(self, message: str) -> NoReturn:
        """Report a syntax error at the current position."""
        self._refuse(json.JSONDecodeError(message, self.text, self.position))

    def _refuse(self, error: json.JSONDecodeError) -> NoReturn:
        place = f"line {error.lineno}, column {error.colno}"
        hint = syntax_hint(self.text, error)
        raise InvalidInput(f"{place}: {error.msg}{hint}") from None

    def _move_to(self, position: int) -> None:
        self.line += self.text.count("\n", self.position, position)
        self.position = position


def read_json_object(text: str) -> Iterator[Located]:
    """Yield a key for each value in a JSON object.  Nested objects become paths."""
    cursor = _Cursor(text)
    yield from _keys_of_object(cursor, "", 1)
    cursor.expect("")


def _keys_of_object(cursor: _Cursor, parent: str, depth: int) -> Iterator[Located]:
    check_nesting(cursor.line, depth)
    lines: dict[str, int] = {}
    for line in cursor.items("{", "}"):
        if cursor.peek() != '"':
            cursor.fail("Expecting a name in double quotes")
        name, written = cursor.value()
        if name in lines:
            raise InvalidInput(
                f"line {line}: the name {written[:MAX_SHOWN_NAME]} is also in line"
                f" {lines[name]}"
            )
        lines[name] = line
        cursor.expect(":")
        key = child_key(parent, name)
        if cursor.peek() == "{":
            yield from _keys_of_object(cursor, key, depth + 1)
            continue
        value, written = cursor.value()
        if isinstance(value, str):
            yield text_entry(line, key, value)
        elif value is not None:
            # The text is kept because parsing would turn the version 1.10 into 1.1.
            # Its spaces are not, so that reformatting the file changes no value.
            yield text_entry(line, key, _STRING_OR_SPACE.sub(r"\1", written))


def read_consul_export(text: str) -> Iterator[Located]:
    """
    Yield the keys in the output of `consul kv export`: an array of objects with `key`,
    `value` in Base64, and fields such as `flags` that kvdb has no use for.
    """
    cursor = _Cursor(text)
    for line in cursor.items("[", "]"):
        place = f"line {line}"
        item, _ = cursor.value()
        # Consul's HTTP API capitalizes the names, and has null for an empty value.
        pairs = item.items() if isinstance(item, dict) else ()
        fields = {name.lower(): value for name, value in pairs}
        if not isinstance(fields.get("key"), str) or "value" not in fields:
            raise InvalidInput(
                f'{place}: an array must have objects with "key" and "value", as'
                " consul kv export prints them"
            )
        key = utf8(place, child_key("", fields["key"]))
        encoded = "" if fields["value"] is None else fields["value"]
        yield Located(
            place, SourceKey(key, from_base64(place, "value", encoded), False)
        )
    cursor.expect("")


def read_etcdctl_dump(text: str) -> Iterator[Located]:
    """
    Yield the keys in the output of `etcdctl get -w json`, which is also the response of
    etcd's JSON gateway: an object whose `kvs` have a `key` and a `value` in Base64.
    """
    cursor = _Cursor(text)
    fields: dict[str, Any] = {}
    count, has_values = 0, False
    for line in cursor.items("{", "}"):
        name, _ = cursor.value()
        if name not in ("header", "kvs", "more", "count"):
            raise InvalidInput(
                f"line {line}: is not the output of etcdctl get -w json; to read it as"
                " settings, use --format json"
            )
        cursor.expect(":")
        if name != "kvs":
            fields[name], _ = cursor.value()
            continue
        for item_line in cursor.items("[", "]"):
            count += 1
            found = _etcd_key(f"line {item_line}, key {count}", cursor.value()[0])
            has_values = has_values or bool(found.entry.value)
            yield found
    cursor.expect("")
    if fields.get("more") or (not count and fields.get("count", 0) not in (0, "0")):
        raise InvalidInput(
            "has only a part of the keys: run etcdctl get without --limit or"
            " --count-only"
        )
    if count and not has_values:
        # etcd omits an empty value, so the two cases look the same.
        raise InvalidInput("has no values: run etcdctl get without --keys-only")


def _etcd_key(place: str, item: object) -> Located:
    if not isinstance(item, dict) or not item.get("key"):
        raise InvalidInput(f'{place}: "kvs" must have objects with a "key"')
    key = from_base64(place, "key", item["key"])
    value = from_base64(place, "value", item.get("value", ""))
    return Located(place, SourceKey(key, value, item.get("lease", 0) not in (0, "0")))
