"""
Reads the keys in a .env file, without expanding variables.

A value in single quotes is taken as it is written, as in a shell.  The quantifiers of
the patterns are possessive, so that matching a long value needs no memory.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import Final

from kvdb.common.saved_text import lookalike_hint
from kvdb.transfer.formats.entries import InvalidInput, Located, child_key, text_entry

_STATEMENT: Final = re.compile(
    r"""
    [^\S\n]*+
    (?:
        (?:export[^\S\n]++)?
        (?: '(?P<quoted_name>[^'\n]++)' | (?P<name>[^=\#\s'][^=\#\s]*+) )
        [^\S\n]*+ =
        (?: [^\S\n]*+ '(?P<literal>[^']*+)'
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


def read_env(text: str) -> Iterator[Located]:
    """Yield the key `/NAME` for each `NAME=VALUE`."""
    position, line = 0, 1
    while position < len(text):
        found = _STATEMENT.match(text, position)
        if found is None:
            written = text[position:].partition("\n")[0]
            hint = "; a backslash escapes nothing in single quotes"
            raise InvalidInput(
                f"line {line}: write NAME=VALUE, and close every quote"
                + (hint if "\\'" in written else lookalike_hint(written))
            )
        if name := found["name"] or found["quoted_name"]:
            yield text_entry(line, child_key("", name), _value_of(found))
        line += text.count("\n", position, found.end())
        position = found.end()


def _value_of(statement: re.Match[str]) -> str:
    if (literal := statement["literal"]) is not None:
        return literal
    if (escaped := statement["escaped"]) is not None:
        return _ESCAPE.sub(lambda one: codecs.decode(one[0], "unicode-escape"), escaped)
    # A comment begins only after a space, so COLOUR=#fff has a value.
    return re.split(r"\s#", statement["bare"], maxsplit=1)[0].strip()
