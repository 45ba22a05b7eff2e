"""
Reads the keys in a .env file, without expanding variables.

A value in single quotes is taken as it is written, as in a shell.  But if it contains
an escaped quote, which no shell allows, its quotes and backslashes are unescaped as by
python-dotenv.  The quantifiers of the patterns are possessive, so that matching a long
value needs no memory.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Iterator
from typing import Final

from kvdb.common.saved_text import lookalike_hint
from kvdb.tools.transfer.formats.entries import (
    InvalidInput,
    Located,
    child_key,
    text_entry,
)

_STATEMENT: Final = re.compile(
    r"""
    [^\S\n]*+
    (?:
        (?:export[^\S\n]++)?
        (?: '(?P<quoted_name>[^'\n]++)' | (?P<name>[^=\#\s'][^=\#\s]*+) )
        [^\S\n]*+ =
        # As python-dotenv writes it: each backslash escapes, and no comment follows.
        # The quote that opens a later line's value does not close this one.
        (?: [^\S\n]*+ (?!'[^']*+(?<=\\)'[^\S\n]*+\n[^']*+(?<==)')
            '(?P<paired>(?:[^'\\]++|\\.)*+)' (?=[^\S\n]*+(?:\n|\Z))
          # Otherwise a quote after a backslash closes the value if it ends the line.
          | [^\S\n]*+ '(?P<single>(?:[^'\\]++|\\'(?=[^\S\n]*+[^\#\s])|\\)*+)'
          | [^\S\n]*+ "(?P<escaped>(?:[^"\\]++|\\.)*+)"
          | (?![^\S\n]*+['"]) (?P<bare>[^\n]*+)
        )
    )?
    [^\S\n]*+ (?:\#[^\n]*+)? (?:\n|\Z)
    """,
    re.VERBOSE | re.DOTALL,
)
"""Matches an assignment, a comment or an empty line, up to the start of the next."""

_ESCAPE: Final = re.compile(r"""\\[\\'"abfnrtv]""")


_SINGLE_QUOTE_ESCAPE: Final = re.compile(r"\\([\\'])")

_VARIABLE: Final = re.compile(r"\$\{\w")

_SHELL_NOTATIONS: Final = {
    "$NAME": re.compile(r"(?<!\\)\$[A-Za-z_]"),
    "$(COMMAND)": re.compile(r"(?<!\\)\$\("),
    "a backtick": re.compile("`"),
}
"""What a shell would replace outside single quotes, by its name in messages."""


def read_env(
    text: str, kept: Callable[[str, int], None] = lambda what, line: None
) -> Iterator[Located]:
    """
    Yield the key `/NAME` for each `NAME=VALUE`, with the last value of a repeated name.

    @param kept: called with a notation that other readers of such files may replace,
        and the number of the line whose value keeps it as it is written.
    """
    # Reading twice needs far less memory than holding all entries.
    last_lines = {name: line for line, name, _ in _assignments(text)}
    for line, name, found in _assignments(text):
        if line != last_lines[name]:
            continue
        value, keeps_backslash = _value_of(found)
        if keeps_backslash:
            kept("a backslash", line)
        if _VARIABLE.search(value):
            kept("${NAME}", line)
        for notation in _shell_notations(found):
            kept(notation, line)
        yield text_entry(line, child_key("", name), value)


def _assignments(text: str) -> Iterator[tuple[int, str, re.Match[str]]]:
    """Yield the line number, the name and the match of each assignment."""
    position, line = 0, 1
    while position < len(text):
        found = _STATEMENT.match(text, position)
        if found is None:
            written = text[position:].partition("\n")[0]
            raise InvalidInput(
                f"line {line}: write NAME=VALUE, and close every quote"
                + lookalike_hint(written)
            )
        if name := found["name"] or found["quoted_name"]:
            yield line, name, found
        line += text.count("\n", position, found.end())
        position = found.end()


def _shell_notations(statement: re.Match[str]) -> list[str]:
    """Name the `_SHELL_NOTATIONS` in the value of an assignment."""
    bare = re.split(r"(?<=\s)#", statement["bare"] or "", maxsplit=1)[0]
    # An escaped backslash escapes nothing itself.
    written = (statement["escaped"] or bare).replace("\\\\", "/")
    return [name for name, one in _SHELL_NOTATIONS.items() if one.search(written)]


def _value_of(statement: re.Match[str]) -> tuple[str, bool]:
    """Return an assignment's value, and whether a backslash in it escapes nothing."""
    if (escaped := statement["escaped"]) is not None:
        return _ESCAPE.sub(_unescaped, escaped), "\\" in _ESCAPE.sub("", escaped)
    if (bare := statement["bare"]) is not None:
        # A comment begins only after a space, so COLOUR=#fff has a value.
        value = re.split(r"\s#", bare, maxsplit=1)[0].strip()
        return value, "\\" in value
    quoted = statement["paired"] or statement["single"] or ""
    if "'" in quoted:
        rest = _SINGLE_QUOTE_ESCAPE.sub("", quoted)
        return _SINGLE_QUOTE_ESCAPE.sub(r"\1", quoted), "\\" in rest
    return quoted, "\\" in quoted


def _unescaped(escape: re.Match[str]) -> str:
    return codecs.decode(escape[0], "unicode-escape")
