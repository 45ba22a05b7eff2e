"""
Parses YAML as etcd's library for Go does, into dictionaries, lists, text and None.

PyYAML only parses.  Its loaders would turn `12:30` into 750 and fail on `2026-13-45`,
both of which are text to etcd.  Here every scalar stays text, and the type of its flag
decides what it means (`kvdb.server.etcd_command.yaml_file`).

Rules: errors never quote the file, which may hold a password.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Iterator
from typing import Any, Final

import yaml

_NULLS: Final = ("", "~", "null", "Null", "NULL")
_TAG_PREFIX: Final = "tag:yaml.org,2002:"

_PARSERS: Final = (getattr(yaml, "CBaseLoader", yaml.BaseLoader), yaml.BaseLoader)
"""
The parsers to try.  etcd's is a port of the first, libyaml, which allows tabs between
tokens.  The second accepts a few other files, with which members already run.
"""


def first_document(text: str, warn: Callable[[str], None]) -> Any:
    """
    Return the content of the first document in `text`; None if it is empty.

    @param warn: called if more follows, which etcd ignores without a word.
    @raise ValueError: the first document is invalid.
    """
    problems = []
    for parser in _PARSERS:
        try:
            return _read(yaml.parse(text, parser), warn)
        except yaml.MarkedYAMLError as error:
            line = 1 + (error.problem_mark.line if error.problem_mark else 0)
            problems.append(f"line {line}: invalid YAML: {error.problem}")
        except (yaml.YAMLError, ValueError, RecursionError):
            problems.append("invalid YAML")
    raise ValueError(problems[0])


def _read(events: Iterator[Any], warn: Callable[[str], None]) -> Any:
    root = next((one for one in events if isinstance(one, yaml.NodeEvent)), None)
    if root is None:
        return None
    content = _value(root, events, {})
    end = next(events)
    if _has_content(events):
        line = end.start_mark.line + 1
        warn(f"the first YAML document ends at line {line}, and the rest is ignored")
    return content


def _has_content(events: Iterator[Any]) -> bool:
    try:
        return any(isinstance(one, yaml.ScalarEvent) and one.value for one in events)
    except yaml.YAMLError:
        return True


def _value(event: Any, events: Iterator[Any], anchors: dict[str, Any]) -> Any:
    """Return the value that begins with `event`, and consume the rest of its events."""
    value: Any
    if isinstance(event, yaml.AliasEvent):
        if event.anchor not in anchors:
            raise _invalid(event, "an alias has no complete anchor before it")
        return anchors[event.anchor]
    if isinstance(event, yaml.ScalarEvent):
        value = _scalar(event)
    elif isinstance(event, yaml.SequenceStartEvent):
        value = [_value(item, events, anchors) for item in _until_end(events)]
    else:
        value = _mapping(events, anchors)
    if event.anchor:
        anchors[event.anchor] = value
    return value


def _until_end(events: Iterator[Any]) -> Iterator[Any]:
    while not isinstance(event := next(events), yaml.CollectionEndEvent):
        yield event


def _scalar(event: Any) -> str | None:
    is_plain = event.implicit[0]
    if (is_plain and event.value in _NULLS) or event.tag == f"{_TAG_PREFIX}null":
        return None
    if event.tag == f"{_TAG_PREFIX}binary":
        return b64decode(event.value).decode()
    return str(event.value)


def _mapping(events: Iterator[Any], anchors: dict[str, Any]) -> dict[str | None, Any]:
    mapping: dict[str | None, Any] = {}
    for event in _until_end(events):
        key = _value(event, events, anchors)
        value = _value(next(events), events, anchors)
        if isinstance(key, (dict, list)):
            raise _invalid(event, "a key is not text")
        if key != "<<":
            mapping[key] = value
            continue
        # In etcd, a merge replaces the keys above it, although YAML says otherwise.
        for merged in reversed(value) if isinstance(value, list) else [value]:
            if not isinstance(merged, dict):
                raise _invalid(event, "only mappings can be merged")
            mapping |= merged
    return mapping


def _invalid(event: Any, problem: str) -> Exception:
    error: Exception = yaml.MarkedYAMLError(None, None, problem, event.start_mark)
    return error
