"""
Reads the keys in a YAML document.  Mappings become paths.

PyYAML only parses.  Its loaders follow YAML 1.1, which turns `no` into false, `12:30`
into 750 and `010` into 8, and they bound neither aliases nor nesting.

Rules:

* A scalar is stored as it is written.  A list becomes JSON, with the booleans and nulls
  of YAML 1.2.
* The limits apply to the document with its aliases expanded, and are checked without
  expanding them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final

from attrs import define, field, frozen

from kvdb.common.json_fields import MAX_SHOWN_NAME
from kvdb.common.saved_text import lookalike_hint
from kvdb.tools.transfer.formats.entries import (
    MAX_DOCUMENT_BYTES,
    InvalidInput,
    Located,
    check_nesting,
    child_key,
    text_entry,
)

MAX_YAML_NODES: Final = 1_000_000
"""The most names, values, lists and mappings in a YAML file with expanded aliases."""

_WITHOUT_LIBYAML: Final = (
    "; if this is valid YAML, replace its tabs with spaces and quote the values"
    " within { } and [ ], or use a full installation of kvdb, whose parser reads more"
)
"""The remedy for what only PyYAML's own parser refuses, as in the one-file kvdbctl."""

_NULLS: Final = ("", "~", "null", "Null", "NULL")
_BOOLEANS: Final = ("true", "True", "TRUE", "false", "False", "FALSE")
_JSON_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_HARMLESS_TAGS: Final = (
    None,
    "!",
    *(f"tag:yaml.org,2002:{name}" for name in ("str", "seq", "map")),
)


@frozen(slots=True)
class _Node:
    """
    A scalar, a list or a mapping.

    @ivar is_plain: whether it is a scalar without quotes or a tag.
    @ivar height: how many lists and mappings are nested in it, including itself.
    """

    line: int
    content: str | list[_Node] | dict[str, _Node]
    is_plain: bool = False
    height: int = 0

    @property
    def is_null(self) -> bool:
        return self.is_plain and self.content in _NULLS


@define(slots=True)
class _Composer:
    """
    Builds nodes from the events of PyYAML's parser.

    @ivar _anchors: each finished node that has an anchor, with its numbers of nodes and
        characters.
    """

    _parser: Any
    _anchors: dict[str, tuple[_Node, int, int]] = field(factory=dict)
    _nodes: int = 0
    _characters: int = 0

    def documents(self) -> Iterator[_Node]:
        """Yield the root of each document in the file."""
        self._parser.get_event()
        while not self._ends("StreamEndEvent"):
            self._parser.get_event()
            yield self._node(1)
            self._parser.get_event()

    def _ends(self, kind: str) -> bool:
        """Move past the next event if it is of this `kind`, and say whether it is."""
        is_end = type(self._parser.peek_event()).__name__ == kind
        if is_end:
            self._parser.get_event()
        return is_end

    def _node(self, depth: int) -> _Node:
        event = self._parser.get_event()
        kind, line = type(event).__name__, event.start_mark.line + 1
        if kind == "AliasEvent":
            return self._aliased(event.anchor, line, depth)
        if event.tag not in _HARMLESS_TAGS:
            raise InvalidInput(
                f"line {line}: tags are not supported: quote a value that begins with !"
            )
        self._anchors.pop(event.anchor, None)
        nodes, characters = self._nodes, self._characters
        if kind == "ScalarEvent":
            self._count(line, 1, len(event.value))
            node = _Node(line, event.value, not event.style and event.tag is None)
        else:
            check_nesting(line, depth)
            self._count(line, 1, 0)
            is_list = kind == "SequenceStartEvent"
            content = self._items(depth) if is_list else self._fields(depth)
            children = content.values() if isinstance(content, dict) else content
            height = 1 + max((one.height for one in children), default=0)
            node = _Node(line, content, height=height)
        if event.anchor is not None:
            size = self._nodes - nodes, self._characters - characters
            self._anchors[event.anchor] = node, *size
        return node

    def _aliased(self, anchor: str, line: int, depth: int) -> _Node:
        if anchor not in self._anchors:
            raise InvalidInput(
                f"line {line}: the alias has no anchor that ends before it: quote a"
                " value that begins with *"
            )
        node, nodes, characters = self._anchors[anchor]
        check_nesting(line, depth + node.height - 1)
        self._count(line, nodes, characters)
        return node

    def _items(self, depth: int) -> list[_Node]:
        items = []
        while not self._ends("SequenceEndEvent"):
            items.append(self._node(depth + 1))
        return items

    def _fields(self, depth: int) -> dict[str, _Node]:
        fields: dict[str, _Node] = {}
        lines: dict[str, int] = {}
        while not self._ends("MappingEndEvent"):
            name, value = self._node(depth + 1), self._node(depth + 1)
            if not isinstance(name.content, str):
                raise InvalidInput(
                    f"line {name.line}: a name must be text: quote a value that begins"
                    " with {{"
                )
            if name.content in lines:
                raise InvalidInput(
                    f"line {name.line}: the name"
                    f" {json.dumps(name.content[:MAX_SHOWN_NAME])} is also in line"
                    f" {lines[name.content]}"
                )
            lines[name.content] = name.line
            if name.is_plain and name.content == "<<":
                _merge(fields, value, name.line)
            else:
                fields[name.content] = value
        return fields

    def _count(self, line: int, nodes: int, characters: int) -> None:
        self._nodes += nodes
        self._characters += characters
        if self._nodes > MAX_YAML_NODES or self._characters > MAX_DOCUMENT_BYTES:
            raise InvalidInput(
                f"line {line}: with its aliases expanded, the file has more than"
                f" {MAX_YAML_NODES} names and values or {MAX_DOCUMENT_BYTES >> 20} MiB,"
                " the limits for YAML"
            )


def _merge(fields: dict[str, _Node], merged: _Node, line: int) -> None:
    """Add those fields of the mappings after `<<` that `fields` does not have yet."""
    for one in merged.content if isinstance(merged.content, list) else [merged]:
        if not isinstance(one.content, dict):
            raise InvalidInput(f"line {line}: << requires a mapping, or a list of them")
        for name, value in one.content.items():
            fields.setdefault(name, value)


def read_yaml_document(text: str) -> Iterator[Located]:
    """Yield a key for each value in a YAML mapping."""
    import yaml  # slow to import

    try:
        parser = getattr(yaml, "CBaseLoader", yaml.BaseLoader)(text)
        roots = [one for one in _Composer(parser).documents() if not one.is_null]
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        place = f"line {mark.line + 1}, column {mark.column + 1}"
        hint = _hint(text, mark.line)
        if not (hint or hasattr(yaml, "CBaseLoader")):
            hint = _WITHOUT_LIBYAML
        raise InvalidInput(f"{place}: {error.problem}{hint}") from None
    except yaml.reader.ReaderError as error:
        line = text.partition(chr(error.character))[0].count("\n") + 1
        raise InvalidInput(f"line {line}: has a control character") from None
    except OverflowError:  # from the parser without libyaml
        raise InvalidInput("has an escape that is no character") from None
    if len(roots) > 1:
        raise InvalidInput(
            f"line {roots[1].line}: begins a second document: import one at a time"
        )
    for root in roots:
        if not isinstance(root.content, dict):
            raise InvalidInput(f"line {root.line}: write NAME: VALUE")
        yield from _keys_of(root, "")


def _hint(text: str, index: int) -> str:
    """The likely cause of a syntax error in the line that has `index`, from 0."""
    line = "".join(text.split("\n", index + 1)[index : index + 1])
    if re.match(r" *\t", line):
        return "; indent with spaces, not tabs"
    if line.startswith("```"):
        return "; delete the lines with ```"
    return lookalike_hint(line)


def _keys_of(node: _Node, key: str) -> Iterator[Located]:
    if isinstance(node.content, dict):
        for name, child in node.content.items():
            yield from _keys_of(child, child_key(key, name))
    elif isinstance(node.content, list):
        yield text_entry(node.line, key, _json_of(node))
    elif not node.is_null:
        yield text_entry(node.line, key, node.content)


def _json_of(node: _Node) -> str:
    content = node.content
    if isinstance(content, list):
        return f"[{','.join(map(_json_of, content))}]"
    if isinstance(content, dict):
        fields = (f"{_quoted(name)}:{_json_of(one)}" for name, one in content.items())
        return f"{{{','.join(fields)}}}"
    if node.is_null:
        return "null"
    if node.is_plain and content in _BOOLEANS:
        return content.lower()
    is_number = node.is_plain and _JSON_NUMBER.fullmatch(content)
    return content if is_number else _quoted(content)


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
